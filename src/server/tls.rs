//! TLS beside plain connections on one port; the first byte distinguishes them. Milvus' processes and clients use one
//! or the other, and a cluster can switch node by node.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use parking_lot::Mutex;
use roost_core::config::Tls;
use tokio::net::TcpStream;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::rustls::crypto::ring;
use tokio_rustls::rustls::pki_types::pem::{self, PemObject};
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};

use super::wire::Wire;

/// The first byte of a TLS handshake. Neither HTTP/1 nor HTTP/2 begins with it.
const HANDSHAKE: u8 = 0x16;
/// The protocols that gRPC requests in the handshake, and that etcd's tools may request.
const PROTOCOLS: [&[u8]; 2] = [b"h2", b"http/1.1"];

/// Pause before files that could not be loaded are tried again. They may be half written.
const RELOAD_RETRY: Duration = Duration::from_secs(1);

/// Why TLS cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("{} (tls.{key}): {why}", path.display())]
pub struct TlsError {
    key: &'static str,
    path: PathBuf,
    why: String,
}

/// The server's certificate. Its files may be replaced while the node runs.
pub struct Certificate {
    certificate: PathBuf,
    key: PathBuf,
    current: Mutex<Loaded>,
}

struct Loaded {
    /// The times at which the two files were last changed.
    written: [Option<SystemTime>; 2],
    acceptor: TlsAcceptor,
    /// When the new files may be tried again, if they could not be loaded.
    retry: Option<Instant>,
}

impl Certificate {
    /// Returns `None` if no certificate is configured.
    pub fn of(settings: &Tls) -> Result<Option<Arc<Self>>, TlsError> {
        let Some((certificate, key)) = settings.files() else { return Ok(None) };
        let loaded = Loaded { written: written(&certificate, &key), acceptor: load(&certificate, &key)?, retry: None };
        Ok(Some(Arc::new(Certificate { certificate, key, current: Mutex::new(loaded) })))
    }

    /// Returns an acceptor for the current files. If they cannot be used, the old certificate stays in place.
    fn acceptor(&self) -> TlsAcceptor {
        let mut current = self.current.lock();
        let written = written(&self.certificate, &self.key);
        if written != current.written || current.retry.is_some_and(|at| at <= Instant::now()) {
            current.written = written;
            current.retry = None;
            match load(&self.certificate, &self.key) {
                Ok(acceptor) => {
                    tracing::info!(certificate = %self.certificate.display(), "certificate reloaded");
                    current.acceptor = acceptor;
                }
                Err(error) => {
                    tracing::error!(%error, "cannot load the new certificate; keeping the old one");
                    current.retry = Some(Instant::now() + RELOAD_RETRY);
                }
            }
        }
        current.acceptor.clone()
    }

    /// Performs the TLS handshake if the caller begins one.
    pub(super) async fn handshake(&self, stream: TcpStream) -> io::Result<Wire> {
        let mut first = [0];
        match stream.peek(&mut first).await? {
            1 if first[0] == HANDSHAKE => Ok(Wire::Tls(Box::new(self.acceptor().accept(stream).await?))),
            _ => Ok(Wire::Plain(stream)),
        }
    }
}

fn written(certificate: &Path, key: &Path) -> [Option<SystemTime>; 2] {
    [certificate, key].map(|path| std::fs::metadata(path).and_then(|file| file.modified()).ok())
}

#[allow(deprecated, reason = "the library with post-quantum key exchange takes minutes of C to build")]
fn load(certificate: &Path, key: &Path) -> Result<TlsAcceptor, TlsError> {
    let wrong = |name, path: &Path, why: String| TlsError { key: name, path: path.to_owned(), why };
    let of_certificate = |why: String| wrong("certificate", certificate, why);
    let chain = CertificateDer::pem_file_iter(certificate)
        .and_then(Iterator::collect::<Result<Vec<_>, _>>)
        .map_err(|error| of_certificate(error.to_string()))?;
    if chain.is_empty() {
        return Err(of_certificate("holds no certificate".to_owned()));
    }
    let private = PrivateKeyDer::from_pem_file(key).map_err(|error| wrong("key", key, why_no_key(key, &error)))?;
    let mut config = ServerConfig::builder_with_provider(Arc::new(ring::default_provider()))
        .with_safe_default_protocol_versions()
        .and_then(|builder| builder.with_no_client_auth().with_single_cert(chain, private))
        .map_err(|error| of_certificate(error.to_string()))?;
    config.alpn_protocols = PROTOCOLS.map(<[u8]>::to_vec).into();
    Ok(TlsAcceptor::from(Arc::new(config)))
}

/// The parser's own messages may quote a line of the key.
fn why_no_key(path: &Path, error: &pem::Error) -> String {
    let text = std::fs::read_to_string(path).unwrap_or_default();
    let is_encrypted = ["BEGIN ENCRYPTED PRIVATE KEY", "Proc-Type: 4,ENCRYPTED"].iter().any(|mark| text.contains(mark));
    match error {
        pem::Error::Io(error) => error.to_string(),
        _ if is_encrypted => "is encrypted; write it without a passphrase: openssl pkey -in OLD -out NEW".to_owned(),
        pem::Error::NoItemsFound => "holds no private key in PEM format".to_owned(),
        _ => "is not valid PEM; it may have lost its line ends".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use rcgen::{CertifiedKey, generate_simple_self_signed};
    use tempfile::TempDir;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio_rustls::TlsConnector;
    use tokio_rustls::rustls::pki_types::ServerName;
    use tokio_rustls::rustls::{ClientConfig, RootCertStore};
    use tokio_stream::StreamExt;

    use super::super::Listener;
    use super::*;

    fn renew(dir: &TempDir) -> CertificateDer<'static> {
        let CertifiedKey { cert, signing_key } = generate_simple_self_signed(["roost.test".to_owned()]).unwrap();
        fs::write(dir.path().join("key.pem"), signing_key.serialize_pem()).unwrap();
        fs::write(dir.path().join("cert.pem"), cert.pem()).unwrap();
        cert.der().clone()
    }

    fn settings(dir: &TempDir) -> Tls {
        Tls { certificate: Some(dir.path().join("cert.pem")), key: Some(dir.path().join("key.pem")) }
    }

    #[allow(deprecated, reason = "as the server's")]
    async fn say(known: &CertificateDer<'static>, address: std::net::SocketAddr) -> io::Result<()> {
        let mut roots = RootCertStore::empty();
        roots.add(known.clone()).unwrap();
        let config = ClientConfig::builder_with_provider(Arc::new(ring::default_provider()))
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(roots)
            .with_no_client_auth();
        let stream = TcpStream::connect(address).await?;
        let name = ServerName::try_from("roost.test").unwrap();
        let mut stream = TlsConnector::from(Arc::new(config)).connect(name, stream).await?;
        stream.write_all(b"secretly").await?;
        stream.flush().await
    }

    #[tokio::test]
    async fn one_port_takes_both_kinds_and_shows_a_renewed_certificate() {
        let dir = tempfile::tempdir().unwrap();
        let old = renew(&dir);
        let certificate = Certificate::of(&settings(&dir)).unwrap();
        let listener = Listener::bind(([127, 0, 0, 1], 0).into()).await.unwrap().offering(certificate);
        let address = listener.address().unwrap();
        let mut incoming = std::pin::pin!(listener.incoming());
        let mut heard = async || {
            let mut connection = incoming.next().await.unwrap().unwrap();
            let mut said = [0; 8];
            connection.read_exact(&mut said).await.unwrap();
            String::from_utf8(said.to_vec()).unwrap()
        };
        // A caller that sends nothing delays no other.
        let _silent = TcpStream::connect(address).await.unwrap();
        let (said, done) = tokio::join!(heard(), say(&old, address));
        done.unwrap();
        assert_eq!(said, "secretly");
        let mut plain = TcpStream::connect(address).await.unwrap();
        plain.write_all(b"in plain").await.unwrap();
        assert_eq!(heard().await, "in plain");

        let new = renew(&dir);
        let later = SystemTime::now() + std::time::Duration::from_secs(5);
        fs::File::options().append(true).open(dir.path().join("cert.pem")).unwrap().set_modified(later).unwrap();
        let (said, done) = tokio::join!(heard(), say(&new, address));
        done.unwrap();
        assert_eq!(said, "secretly");
    }

    #[test]
    fn files_that_hold_no_certificate_are_refused_by_name() {
        let dir = tempfile::tempdir().unwrap();
        renew(&dir);
        fs::write(dir.path().join("cert.pem"), "no certificate\n").unwrap();
        let refused = Certificate::of(&settings(&dir)).err().unwrap().to_string();
        assert!(refused.contains("tls.certificate") && refused.contains("cert.pem"), "{refused}");
        renew(&dir);
        fs::remove_file(dir.path().join("key.pem")).unwrap();
        let refused = Certificate::of(&settings(&dir)).err().unwrap().to_string();
        assert!(refused.contains("tls.key"), "{refused}");
        assert!(Certificate::of(&Tls::default()).unwrap().is_none());
    }

    #[test]
    fn a_key_that_cannot_be_used_is_refused_with_the_cause() {
        let dir = tempfile::tempdir().unwrap();
        renew(&dir);
        let pem = |label: &str, body: &str| format!("-----BEGIN {label}-----\n{body}\n-----END {label}-----\n");
        let traditional = "Proc-Type: 4,ENCRYPTED\nDEK-Info: AES-128-CBC,00\n\nAAAA";
        for (key, cause) in [
            (pem("ENCRYPTED PRIVATE KEY", "AAAA"), "(tls.key): is encrypted"),
            (pem("RSA PRIVATE KEY", traditional), "(tls.key): is encrypted"),
            (pem("CERTIFICATE", "AAAA"), "(tls.key): holds no private key"),
            ("-----BEGIN PRIVATE KEY----- AAAA".to_owned(), "(tls.key): is not valid PEM"),
        ] {
            fs::write(dir.path().join("key.pem"), key).unwrap();
            let refused = Certificate::of(&settings(&dir)).err().unwrap().to_string();
            assert!(refused.contains(cause), "{refused}");
        }
    }
}
