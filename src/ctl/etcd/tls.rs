//! TLS to an etcd, with a client's certificate if the etcd asks for one.

use std::fmt::Display;
use std::io;
use std::path::Path;
use std::sync::Arc;

use http::Uri;
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::crypto::ring;
use tokio_rustls::rustls::pki_types::pem::{self, PemObject};
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use tokio_rustls::rustls::{ClientConfig, RootCertStore};
use tonic::transport::{self, Channel};

use crate::exit::Failure;

#[derive(Clone)]
pub struct Tls(TlsConnector);

impl Tls {
    /// Reads PEM files: the trusted authorities, and the client's certificate and key.
    #[allow(deprecated, reason = "the library with post-quantum key exchange takes minutes of C to build")]
    pub fn load(authorities: &Path, client: Option<(&Path, &Path)>) -> Result<Self, Failure> {
        let mut roots = RootCertStore::empty();
        for certificate in certificates(authorities)? {
            roots.add(certificate).map_err(|error| unusable(authorities, error))?;
        }
        let builder = ClientConfig::builder_with_provider(Arc::new(ring::default_provider()))
            .with_safe_default_protocol_versions()
            .map_err(|error| unusable(authorities, error))?
            .with_root_certificates(roots);
        let mut config = match client {
            Some((certificate, key)) => builder
                .with_client_auth_cert(certificates(certificate)?, private_key(key)?)
                .map_err(|error| unusable(key, error))?,
            None => builder.with_no_client_auth(),
        };
        config.alpn_protocols = vec![b"h2".to_vec()];
        Ok(Tls(TlsConnector::from(Arc::new(config))))
    }

    pub async fn connect(&self, endpoint: &transport::Endpoint) -> Result<Channel, transport::Error> {
        let connector = self.0.clone();
        endpoint.connect_with_connector(tower::service_fn(move |uri| handshake(connector.clone(), uri))).await
    }
}

async fn handshake(connector: TlsConnector, uri: Uri) -> io::Result<TokioIo<TlsStream<TcpStream>>> {
    let host = uri.host().unwrap_or_default().trim_matches(['[', ']']).to_owned();
    let stream = TcpStream::connect((host.as_str(), uri.port_u16().unwrap_or_default())).await?;
    stream.set_nodelay(true)?;
    let name = ServerName::try_from(host).map_err(io::Error::other)?;
    let failed = |error| io::Error::other(format!("the TLS handshake has failed: {error}"));
    connector.connect(name, stream).await.map(TokioIo::new).map_err(failed)
}

fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, Failure> {
    match CertificateDer::pem_file_iter(path).and_then(Iterator::collect::<Result<Vec<_>, _>>) {
        Ok(chain) if !chain.is_empty() => Ok(chain),
        Err(pem::Error::Io(error)) => Err(unusable(path, error)),
        _ => Err(unusable(path, "it holds no certificate in PEM format")),
    }
}

/// The parser's own messages may quote a line of the key.
fn private_key(path: &Path) -> Result<PrivateKeyDer<'static>, Failure> {
    PrivateKeyDer::from_pem_file(path).map_err(|error| match error {
        pem::Error::Io(error) => unusable(path, error),
        _ => unusable(path, "it holds no private key in PEM format and without a passphrase"),
    })
}

fn unusable(path: &Path, why: impl Display) -> Failure {
    Failure::Failed(format!("{}: {why}", path.display()))
}
