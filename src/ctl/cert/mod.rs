//! `roostctl cert`: generates TLS certificates and keys offline, with one directory per certificate.

mod ca;

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::PathBuf;
use std::str::FromStr;

use ca::CertAuthority;
use clap::Subcommand;
use roost_config::{MILVUS_SERVER_NAME, NODE_SERVER_NAME};
use serde::Serialize;

use crate::context::Context;
use crate::exit::CtlError;
use crate::output::{self, Report};

/// Every server certificate has these names, to match Milvus' default settings and roostctl's default endpoint.
const DEFAULT_SERVER_NAMES: [&str; 2] = [MILVUS_SERVER_NAME, "127.0.0.1"];
const MILVUS: &str = "milvus";

const HELP: &str = "\
The CA is ca.crt and ca.key in --dir. It is created if it is missing, and lasts 20 years. Run the command again
to add or renew certificates. Each holder gets a folder to copy to its machine; ca.key belongs on none of them.
JSON: {\"authority\", \"authority_is_new\", \"days\", \"certificates\": [{\"certificate\", \"key\", \"names\"}]}";

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Make certificates for the nodes, for Milvus' processes and for clients
    #[command(after_help = HELP)]
    Create(CreateArgs),
}

#[derive(clap::Args, Debug)]
pub struct CreateArgs {
    /// The host names and IP addresses of one node, such as roost-1,10.0.0.1; the first names its folder
    #[arg(value_name = "NAMES", required_unless_present_any = ["milvus", "client"])]
    nodes: Vec<HostNames>,
    /// Directory for the CA and the certificates
    #[arg(long, default_value = "certs")]
    dir: PathBuf,
    /// Make Milvus' certificate anew, with these further names; without this option only a missing one is made
    #[arg(long, value_name = "NAMES", num_args = 0..=1, require_equals = true, default_missing_value = MILVUS)]
    milvus: Option<HostNames>,
    /// Also make a certificate for this client; repeat the option for several
    #[arg(long, value_name = "NAME")]
    client: Vec<HostNames>,
    /// How long the certificates last
    #[arg(long, default_value_t = 730, value_parser = clap::value_parser!(u32).range(1..=3650))]
    days: u32,
}

/// At least one host name or IP address.
#[derive(Clone, Debug)]
struct HostNames(Vec<String>);

impl FromStr for HostNames {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let names: Vec<String> = text.split(',').map(|name| name.trim().to_ascii_lowercase()).collect();
        match names.iter().find(|name| !is_valid_host(name)) {
            Some(name) => Err(format!("'{name}' is not a host name or an IP address, without a port")),
            None => Ok(HostNames(names)),
        }
    }
}

fn is_valid_host(name: &str) -> bool {
    let is_label_char = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
    let is_label = |label: &str| (1..=63).contains(&label.len()) && label.bytes().all(is_label_char);
    name.parse::<IpAddr>().is_ok() || name.strip_prefix("*.").unwrap_or(name).split('.').all(is_label)
}

#[derive(Serialize)]
struct CertSpec {
    certificate: PathBuf,
    key: PathBuf,
    names: Vec<String>,
    #[serde(skip)]
    is_server: bool,
}

impl CreateArgs {
    fn specs(&self) -> Vec<CertSpec> {
        let node = |names: &HostNames| self.spec("node", [&names.0[..], &[NODE_SERVER_NAME.to_owned()]].concat(), true);
        let mut specs: Vec<CertSpec> = self.nodes.iter().map(node).collect();
        let extra_names = self.milvus.iter().flat_map(|names| names.0.clone());
        let milvus = self.spec(MILVUS, std::iter::once(MILVUS.to_owned()).chain(extra_names).collect(), true);
        if self.milvus.is_some() || !CertAuthority::exists_in(&self.dir) || !milvus.certificate.exists() {
            specs.push(milvus);
        }
        specs.extend(self.client.iter().map(|names| self.spec("client", names.0.clone(), false)));
        specs
    }

    fn spec(&self, stem: &str, mut names: Vec<String>, is_server: bool) -> CertSpec {
        let file = self.dir.join(names[0].trim_start_matches("*.")).join(stem);
        if is_server {
            names.extend(DEFAULT_SERVER_NAMES.map(str::to_owned));
        }
        let mut seen = BTreeSet::new();
        names.retain(|name| seen.insert(name.clone()));
        CertSpec { certificate: file.with_extension("crt"), key: file.with_extension("key"), names, is_server }
    }
}

#[derive(Serialize)]
struct CertReport {
    authority: PathBuf,
    authority_is_new: bool,
    days: u32,
    certificates: Vec<CertSpec>,
}

impl Report for CertReport {
    fn table(&self) -> String {
        let row = |spec: &CertSpec| vec![spec.certificate.display().to_string(), spec.names.join(",")];
        let table = output::table(&["CERTIFICATE", "NAMES"], self.certificates.iter().map(row));
        let age = if self.authority_is_new { "new" } else { "existing" };
        format!("{table}\nThe {age} CA {} has signed them for {} days.", self.authority.display(), self.days)
    }
}

pub fn run(ctx: &Context, Command::Create(args): Command) -> Result<(), CtlError> {
    let certificates = args.specs();
    let mut dirs = BTreeSet::new();
    if let Some(duplicate) = certificates.iter().find(|spec| !dirs.insert(spec.certificate.parent())) {
        return Err(CtlError::Usage(format!("{} is the first name of two certificates", duplicate.names[0])));
    }
    let ca = CertAuthority::open(&args.dir)?;
    certificates.iter().try_for_each(|spec| ca.issue(spec, args.days))?;
    let CertAuthority { file, is_new, .. } = ca;
    ctx.output.print(&CertReport { authority: file, authority_is_new: is_new, days: args.days, certificates })
}
