//! `roostctl cert`: the files for TLS, in one folder for each holder. It calls no node.

mod authority;

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::PathBuf;
use std::str::FromStr;

use clap::Subcommand;
use roost_core::config::MILVUS_SERVER_NAME;
use serde::Serialize;

use crate::Context;
use crate::exit::Failure;
use crate::output::{self, Report};
use authority::Authority;

/// Only the nodes' certificates hold this name, for `tls.peer.allowed_names`.
const NODE_NAME: &str = "roost-node";
/// For Milvus' shipped settings, and for roostctl's default endpoint.
const OF_ALL_SERVERS: [&str; 2] = [MILVUS_SERVER_NAME, "127.0.0.1"];
const MILVUS: &str = "milvus";

const HELP: &str = "\
The authority is ca.crt and ca.key in --dir. It is made if it is not there, and lasts 20 years. Run the command again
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
    nodes: Vec<Names>,
    /// The folder of the authority and the certificates
    #[arg(long, default_value = "certs")]
    dir: PathBuf,
    /// Make Milvus' certificate anew, with these further names; without this option only a missing one is made
    #[arg(long, value_name = "NAMES", num_args = 0..=1, require_equals = true, default_missing_value = MILVUS)]
    milvus: Option<Names>,
    /// Also make a certificate for this client; repeat the option for several
    #[arg(long, value_name = "NAME")]
    client: Vec<Names>,
    /// How long the certificates last
    #[arg(long, default_value_t = 730, value_parser = clap::value_parser!(u32).range(1..=3650))]
    days: u32,
}

/// At least one host name or IP address.
#[derive(Clone, Debug)]
struct Names(Vec<String>);

impl FromStr for Names {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let names: Vec<String> = text.split(',').map(|name| name.trim().to_ascii_lowercase()).collect();
        match names.iter().find(|name| !is_name(name)) {
            Some(name) => Err(format!("'{name}' is not a host name or an IP address, without a port")),
            None => Ok(Names(names)),
        }
    }
}

fn is_name(name: &str) -> bool {
    let is_letter = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
    let is_label = |label: &str| (1..=63).contains(&label.len()) && label.bytes().all(is_letter);
    name.parse::<IpAddr>().is_ok() || name.strip_prefix("*.").unwrap_or(name).split('.').all(is_label)
}

/// A certificate to make.
#[derive(Serialize)]
struct Holder {
    certificate: PathBuf,
    key: PathBuf,
    names: Vec<String>,
    #[serde(skip)]
    is_server: bool,
}

impl CreateArgs {
    fn holders(&self) -> Vec<Holder> {
        let node = |names: &Names| self.holder("node", [&names.0[..], &[NODE_NAME.to_owned()]].concat(), true);
        let mut holders: Vec<Holder> = self.nodes.iter().map(node).collect();
        let further = self.milvus.iter().flat_map(|names| names.0.clone());
        let milvus = self.holder(MILVUS, std::iter::once(MILVUS.to_owned()).chain(further).collect(), true);
        if self.milvus.is_some() || !Authority::is_in(&self.dir) || !milvus.certificate.exists() {
            holders.push(milvus);
        }
        holders.extend(self.client.iter().map(|names| self.holder("client", names.0.clone(), false)));
        holders
    }

    fn holder(&self, stem: &str, mut names: Vec<String>, is_server: bool) -> Holder {
        let file = self.dir.join(names[0].trim_start_matches("*.")).join(stem);
        if is_server {
            names.extend(OF_ALL_SERVERS.map(str::to_owned));
        }
        let mut seen = BTreeSet::new();
        names.retain(|name| seen.insert(name.clone()));
        Holder { certificate: file.with_extension("crt"), key: file.with_extension("key"), names, is_server }
    }
}

#[derive(Serialize)]
struct Created {
    authority: PathBuf,
    authority_is_new: bool,
    days: u32,
    certificates: Vec<Holder>,
}

impl Report for Created {
    fn table(&self) -> String {
        let row = |holder: &Holder| vec![holder.certificate.display().to_string(), holder.names.join(",")];
        let table = output::table(&["CERTIFICATE", "NAMES"], self.certificates.iter().map(row));
        let age = if self.authority_is_new { "new" } else { "existing" };
        format!("{table}\nThe {age} CA {} has signed them for {} days.", self.authority.display(), self.days)
    }
}

pub fn run(context: &Context, Command::Create(args): Command) -> Result<(), Failure> {
    let certificates = args.holders();
    let mut folders = BTreeSet::new();
    if let Some(twice) = certificates.iter().find(|holder| !folders.insert(holder.certificate.parent())) {
        return Err(Failure::Usage(format!("{} is the first name of two certificates", twice.names[0])));
    }
    let authority = Authority::open(&args.dir)?;
    certificates.iter().try_for_each(|holder| authority.issue(holder, args.days))?;
    let Authority { file, is_new, .. } = authority;
    context.output.print(&Created { authority: file, authority_is_new: is_new, days: args.days, certificates })
}
