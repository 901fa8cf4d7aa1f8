//! The TLS options of `roostctl`, and the code that opens gRPC connections with them.

use std::path::PathBuf;

use roost_config::PemFile;
use roost_platform::tls::{Connector, TlsError, open_socket};
use tonic::transport::Channel;

use crate::connect::Endpoint;
use crate::exit::{self, CtlError};
use crate::limits;

/// TLS to Roost's nodes.
#[derive(clap::Args, Clone, Debug, Default)]
pub struct TlsArgs {
    /// Use TLS, and trust the CAs in this PEM file
    #[arg(long, value_name = "FILE", global = true, env = "ROOSTCTL_CACERT")]
    cacert: Option<PathBuf>,
    /// A client's certificate as PEM, for nodes that verify their callers
    #[arg(long, value_name = "FILE", global = true, env = "ROOSTCTL_CERT")]
    cert: Option<PathBuf>,
    /// The key of --cert, as PEM
    #[arg(long = "key", value_name = "FILE", global = true, env = "ROOSTCTL_KEY")]
    cert_key: Option<PathBuf>,
    /// The name in the nodes' certificates, if it is not the endpoint's host
    #[arg(long, value_name = "NAME", global = true, env = "ROOSTCTL_SERVER_NAME")]
    server_name: Option<String>,
}

impl TlsArgs {
    pub fn connector(&self, endpoints: &[Endpoint]) -> Result<Connector, CtlError> {
        connector("--", [&self.cacert, &self.cert, &self.cert_key], self.server_name.as_deref(), endpoints)
    }
}

/// TLS to an etcd.
#[derive(clap::Args, Debug)]
pub struct EtcdTlsArgs {
    /// Use TLS to the etcd, and trust the CAs in this PEM file
    #[arg(long, value_name = "FILE")]
    etcd_cacert: Option<PathBuf>,
    /// The client's certificate for the etcd, as PEM
    #[arg(long, value_name = "FILE", requires_all = ["etcd_key", "etcd_cacert"])]
    etcd_cert: Option<PathBuf>,
    /// The key of --etcd-cert, as PEM
    #[arg(long, value_name = "FILE", requires = "etcd_cert")]
    etcd_key: Option<PathBuf>,
}

impl EtcdTlsArgs {
    pub fn connector(&self, endpoints: &[Endpoint]) -> Result<Connector, CtlError> {
        connector("--etcd-", [&self.etcd_cacert, &self.etcd_cert, &self.etcd_key], None, endpoints)
    }

    /// Returns the files of the CA, the certificate and the key. One that is not given is empty.
    pub fn absolute_paths(&self) -> Result<[String; 3], CtlError> {
        let absolute = |path: &Option<PathBuf>| {
            let Some(path) = path else { return Ok(String::new()) };
            let absolute = std::path::absolute(path).map_err(|error| CtlError::io(path.display(), &error))?;
            Ok::<_, CtlError>(absolute.to_string_lossy().into_owned())
        };
        Ok([absolute(&self.etcd_cacert)?, absolute(&self.etcd_cert)?, absolute(&self.etcd_key)?])
    }
}

/// Builds a connector from the PEM files. `prefix` is the prefix of the option names, for error messages.
fn connector(
    prefix: &str,
    [ca, certificate, key]: [&Option<PathBuf>; 3],
    server_name: Option<&str>,
    endpoints: &[Endpoint],
) -> Result<Connector, CtlError> {
    if certificate.is_some() != key.is_some() {
        return Err(CtlError::Usage(format!("{prefix}cert and {prefix}key need each other")));
    }
    let file = |path: &Option<PathBuf>, name| Some(PemFile { path: path.clone()?, setting: format!("{prefix}{name}") });
    let identity = file(certificate, "cert").zip(file(key, "key")).map(<[PemFile; 2]>::from);
    let missing_ca = |what| Err(CtlError::Usage(format!("{what} needs {prefix}cacert")));
    match file(ca, "cacert") {
        Some(ca) => Ok(Connector::new(ca, identity, server_name)?),
        None if endpoints.iter().any(|endpoint| endpoint.needs_tls) => missing_ca("an address with https://"),
        None if identity.is_some() || server_name.is_some() => missing_ca("TLS"),
        None => Ok(Connector::default()),
    }
}

impl From<TlsError> for CtlError {
    fn from(error: TlsError) -> Self {
        CtlError::Failed(error.to_string())
    }
}

/// Opens a connection, or returns the root cause of the failure.
pub async fn open(connector: &Connector, endpoint: &Endpoint) -> Result<Channel, String> {
    Channel::from_shared(format!("http://{endpoint}"))
        .map_err(|error| error.to_string())?
        .http2_keep_alive_interval(limits::CTL_KEEP_ALIVE_INTERVAL)
        .keep_alive_timeout(limits::CTL_KEEP_ALIVE_TIMEOUT)
        .connect_with_connector(connector.service(limits::CTL_PROBE_TIMEOUT, open_socket))
        .await
        .map_err(|error| exit::root_cause(&error))
}
