//! The options that lead to Milvus' etcd: its addresses, TLS and the account.

use std::fs::File;
use std::io::BufReader;
use std::path::PathBuf;

use roost_core::config::unquoted;
use roost_core::pb::etcd::api::{RangeRequest, ResponseHeader};

use crate::Context;
use crate::connect::Endpoint;
use crate::etcd::store::{Credentials, Store};
use crate::exit::Failure;
use crate::output::warn;
use crate::tls::EtcdTlsArgs;
use crate::user::{first_line, warn_about_password};

const PASSWORD_VARIABLE: &str = "ROOSTCTL_ETCD_PASSWORD";
const LOGIN_HINT: &str = "--etcd-user, and --etcd-password-file or ROOSTCTL_ETCD_PASSWORD";

/// The command has the option `--etcd` with the addresses.
#[derive(clap::Args, Debug)]
// clap leaves the group of a struct empty if that flattens another.
#[group(args = ["etcd_user", "etcd_password_file", "etcd_cacert", "etcd_cert", "etcd_key"])]
pub struct Login {
    /// User name for the etcd; its password is in ROOSTCTL_ETCD_PASSWORD or --etcd-password-file
    #[arg(long, value_name = "NAME")]
    etcd_user: Option<String>,
    /// Read the password from the first line of this file
    #[arg(long, value_name = "FILE", requires = "etcd_user")]
    etcd_password_file: Option<PathBuf>,
    #[command(flatten)]
    tls: EtcdTlsArgs,
}

impl Login {
    /// Reads the files. The store connects with its first call.
    pub fn store(&self, context: &Context, endpoints: Vec<Endpoint>) -> Result<Store, Failure> {
        let tls = self.tls.connector(&endpoints)?;
        Ok(Store::new("etcd", LOGIN_HINT, endpoints, self.credentials()?, context.dialer.timeout).with_tls(tls))
    }

    fn credentials(&self) -> Result<Option<Credentials>, Failure> {
        let password = match &self.etcd_password_file {
            Some(path) => File::open(path)
                .and_then(|file| first_line(BufReader::new(file)))
                .map_err(|error| Failure::io(format_args!("the password in {}", path.display()), &error))?,
            None => unquoted(&std::env::var(PASSWORD_VARIABLE).unwrap_or_default()).to_owned(),
        };
        warn_about_password(&password);
        let Some(name) = self.etcd_user.clone() else {
            if !password.is_empty() {
                warn("the password for the etcd has no effect without --etcd-user");
            }
            return Ok(None);
        };
        if password.is_empty() {
            let text = format!("--etcd-user needs a password in --etcd-password-file or {PASSWORD_VARIABLE}");
            return Err(Failure::Usage(text));
        }
        Ok(Some(Credentials { name, password }))
    }
}

/// Returns the etcd's id and its current revision. It reads a key below the root path, as an account may be limited.
pub async fn header(store: &mut Store, root_path: &str) -> Result<ResponseHeader, Failure> {
    let request = RangeRequest { key: format!("{root_path}/").into(), count_only: true, ..RangeRequest::default() };
    let answer = store.range(request).await.map_err(|denied| match denied.into() {
        Failure::Unreachable(why) => Failure::Unreachable(format!(
            "{why} (an etcd with TLS needs --etcd-cacert, and may need --etcd-cert and --etcd-key)"
        )),
        failure => failure,
    })?;
    answer.header.ok_or_else(|| Failure::Failed(format!("{} sent no header", store.describe())))
}
