//! The options for connecting to Milvus' etcd: TLS and credentials.

use std::path::PathBuf;

use roost_config::{read_password, unquote};
use roost_state_machine::pb::etcd::api::{RangeRequest, ResponseHeader};
use roost_state_machine::pb::migration::OldEtcd;

use crate::connect::Endpoint;
use crate::context::Context;
use crate::etcd::client::{EtcdClient, EtcdCredentials};
use crate::exit::CtlError;
use crate::login::warn_about_password;
use crate::output::warn;
use crate::tls::EtcdTlsArgs;

const PASSWORD_VARIABLE: &str = "ROOSTCTL_ETCD_PASSWORD";
const LOGIN_HINT: &str = "--etcd-user, and --etcd-password-file or ROOSTCTL_ETCD_PASSWORD";

/// The command has the option `--etcd` with the addresses.
#[derive(clap::Args, Debug)]
// clap leaves a struct's implicit argument group empty if the struct flattens another, so list the arguments here.
#[group(args = ["etcd_user", "etcd_password_file", "etcd_cacert", "etcd_cert", "etcd_key"])]
pub struct EtcdLoginArgs {
    /// User name for the etcd; its password is in ROOSTCTL_ETCD_PASSWORD or --etcd-password-file
    #[arg(long, value_name = "NAME")]
    etcd_user: Option<String>,
    /// Read the password from this file
    #[arg(long, value_name = "FILE", requires = "etcd_user")]
    etcd_password_file: Option<PathBuf>,
    #[command(flatten)]
    tls: EtcdTlsArgs,
}

impl EtcdLoginArgs {
    /// Reads the TLS and password files. The client connects lazily, on its first call.
    pub fn client(&self, ctx: &Context, endpoints: Vec<Endpoint>) -> Result<EtcdClient, CtlError> {
        let tls = self.tls.connector(&endpoints)?;
        Ok(EtcdClient::new("etcd", LOGIN_HINT, endpoints, self.credentials()?, tls, ctx.dialer.timeout))
    }

    /// Returns what Roost's nodes need to connect as `client` does.
    pub fn for_nodes(&self, client: &EtcdClient) -> Result<OldEtcd, CtlError> {
        let [ca_file, cert_file, key_file] = self.tls.absolute_paths()?;
        let (user, password) =
            client.credentials().map_or_default(|login| (login.name.clone(), login.password.clone()));
        Ok(OldEtcd { endpoints: client.addresses(), user, password, ca_file, cert_file, key_file, cluster_id: 0 })
    }

    fn credentials(&self) -> Result<Option<EtcdCredentials>, CtlError> {
        let password = match &self.etcd_password_file {
            Some(path) => read_password(path).map_err(CtlError::Usage)?.expose().to_owned(),
            None => unquote(&std::env::var(PASSWORD_VARIABLE).unwrap_or_default()).to_owned(),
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
            return Err(CtlError::Usage(text));
        }
        Ok(Some(EtcdCredentials { name, password }))
    }
}

/// Returns etcd's cluster id and revision. Reads under the root path, because the account may be restricted to it.
pub async fn fetch_header(client: &mut EtcdClient, root_path: &str) -> Result<ResponseHeader, CtlError> {
    let request = RangeRequest { key: format!("{root_path}/").into(), count_only: true, ..RangeRequest::default() };
    let response = client.range(request).await.map_err(|err| match err.into() {
        CtlError::Unreachable(reason) => CtlError::Unreachable(format!(
            "{reason} (an etcd with TLS needs --etcd-cacert, and may need --etcd-cert and --etcd-key)"
        )),
        failure => failure,
    })?;
    response.header.ok_or_else(|| CtlError::Failed(format!("{} sent no header", client.describe())))
}
