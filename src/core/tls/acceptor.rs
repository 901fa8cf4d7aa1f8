//! The called side. TLS and plain connections share a port, and the first byte tells them apart.

use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use prometheus_client::metrics::gauge::Gauge;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName};
use tokio_rustls::rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use tokio_rustls::rustls::sign::SingleCertAndKey;
use tokio_rustls::rustls::{self, ServerConfig};

use super::chain::Chain;
use super::identity::Identity;
use super::verifier::server_name;
use super::{Authorities, ByListener, HTTP1, HTTP2, PROVIDER, Stream, TlsError, threads, wording};
use crate::config::{LinkKind, LinkSettings, TlsMode};
use crate::process::throttle::Throttle;

/// The first byte of a TLS handshake. Neither HTTP nor a frame of Raft begins with it.
const HANDSHAKE: u8 = 0x16;
const NEEDS_TLS: &[u8] = b"HTTP/1.0 400 Bad Request\r\nContent-Length: 24\r\n\r\nThis port requires TLS.\n";
/// So many refused callers are logged in this time, each once.
const REFUSALS_LOGGED: (u32, Duration) = (20, Duration::from_secs(60));

/// The TLS of one listener.
pub struct Acceptor {
    kind: LinkKind,
    is_required: bool,
    identity: Arc<Identity>,
    /// `None`: callers need no certificate.
    client_authorities: Option<Arc<Authorities>>,
    allowed_names: Vec<ServerName<'static>>,
    refusals: Throttle<IpAddr>,
    plain_connections: Gauge,
}

/// Counts a plain connection until it is dropped. The mode `require` would refuse its caller.
pub struct PlainCount(Gauge);

impl Drop for PlainCount {
    fn drop(&mut self) {
        self.0.dec();
    }
}

impl Acceptor {
    pub(super) fn of(
        settings: &LinkSettings,
        identity: Option<Arc<Identity>>,
        authorities: Option<Arc<Authorities>>,
        plain: &ByListener,
    ) -> Result<Option<Arc<Self>>, TlsError> {
        if !settings.accepts_tls() {
            return Ok(None);
        }
        let authorities = authorities.ok_or(TlsError::Unset("tls.authority"));
        Ok(Some(Arc::new(Acceptor {
            kind: settings.kind,
            is_required: settings.mode == TlsMode::Require,
            identity: identity.ok_or(TlsError::Unset("tls.certificate"))?,
            client_authorities: settings.verify_clients.then_some(authorities).transpose()?,
            allowed_names: settings.allowed_names.iter().map(|name| server_name(name)).collect::<Result<_, _>>()?,
            refusals: Throttle::new(REFUSALS_LOGGED.1, 1, REFUSALS_LOGGED.0),
            plain_connections: plain.get_or_create_owned(&[("listener", settings.kind.name())]),
        })))
    }

    /// Performs the handshake if the caller begins one, and logs a refusal. The caller of this limits the time.
    pub async fn accept(&self, socket: TcpStream) -> io::Result<Stream> {
        let caller = socket.peer_addr()?.ip();
        let accepted = self.negotiate(socket).await;
        if let Err(error) = &accepted
            && error.kind() == io::ErrorKind::InvalidData
            && self.refusals.allow(caller, Instant::now()).is_some()
        {
            tracing::warn!(listener = self.kind.name(), %caller, %error, "TLS handshake failed");
        }
        accepted
    }

    pub fn count_if_plain(&self, stream: &Stream) -> Option<PlainCount> {
        matches!(stream, Stream::Plain(_)).then(|| {
            self.plain_connections.inc();
            PlainCount(self.plain_connections.clone())
        })
    }

    async fn negotiate(&self, mut socket: TcpStream) -> io::Result<Stream> {
        let mut first = [0];
        if socket.peek(&mut first).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        if first == [HANDSHAKE] {
            return self.handshake(socket).await;
        }
        if !self.is_required {
            return Ok(Stream::Plain(socket));
        }
        // Unread bytes would turn the close into a reset, which may overtake the answer.
        socket.read_buf(&mut Vec::with_capacity(4096)).await?;
        socket.write_all(NEEDS_TLS).await?;
        Err(refusal("the caller uses no TLS, and the mode is require"))
    }

    async fn handshake(&self, socket: TcpStream) -> io::Result<Stream> {
        let config = self.config().map_err(io::Error::other)?;
        let handshake = TlsAcceptor::from(Arc::new(config)).accept(socket);
        let stream = threads::of_listener(self.kind).run(handshake).await.map_err(|error| self.reword(error))?;
        self.check_names(stream.get_ref().1.peer_certificates().unwrap_or_default())?;
        Ok(Stream::Tls(Box::new(stream.into())))
    }

    fn reword(&self, error: io::Error) -> io::Error {
        let why = match &self.client_authorities {
            Some(authorities) => authorities.explain(&error),
            None => wording::cause(&error).map(wording::of_protocol),
        };
        why.map_or(error, |why| refusal(&why))
    }

    /// Checks that the listener's own certificate has one of the names that it demands of others.
    pub(super) fn check_own(&self) -> io::Result<()> {
        self.check_names(&self.identity.current().cert)
    }

    fn check_names(&self, chain: &[CertificateDer<'_>]) -> io::Result<()> {
        let holds =
            |name| chain.first().is_some_and(|leaf| Chain::parse(leaf, &[]).is_ok_and(|leaf| leaf.has_name(name)));
        if self.allowed_names.is_empty() || self.allowed_names.iter().any(holds) {
            return Ok(());
        }
        Err(refusal("the certificate holds none of the allowed_names"))
    }

    fn config(&self) -> Result<ServerConfig, rustls::Error> {
        let clients = self.client_authorities.as_ref().map(|authorities| authorities.current() as _);
        let mut config = ServerConfig::builder_with_provider(PROVIDER.clone())
            .with_safe_default_protocol_versions()?
            .with_client_cert_verifier(clients.unwrap_or_else(WebPkiClientVerifier::no_client_auth))
            .with_cert_resolver(Arc::new(SingleCertAndKey::from(self.identity.current())));
        config.alpn_protocols = match self.kind {
            LinkKind::Http => vec![HTTP1.to_vec()],
            _ => vec![HTTP2.to_vec(), HTTP1.to_vec()],
        };
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        Ok(config)
    }
}

/// Has the kind of rustls' own errors.
fn refusal(why: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why)
}
