//! The server side of TLS. TLS and plaintext connections share a port, and the first byte tells them apart.

use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use prometheus_client::metrics::gauge::Gauge;
use roost_config::{LinkKind, LinkSettings, TlsMode};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName};
use tokio_rustls::rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use tokio_rustls::rustls::sign::SingleCertAndKey;
use tokio_rustls::rustls::{self, ServerConfig};

use super::chain::CertChain;
use super::identity::Identity;
use super::verifier::server_name;
use super::{CaBundle, HTTP1, HTTP2, ListenerGauges, MaybeTlsStream, PROVIDER, TlsError, diagnostics, threads};
use crate::process::throttle::LogThrottle;

/// The first byte of a TLS handshake. Neither HTTP nor a Raft frame starts with it.
const TLS_HANDSHAKE_BYTE: u8 = 0x16;
const TLS_REQUIRED_RESPONSE: &[u8] = b"HTTP/1.0 400 Bad Request\r\nContent-Length: 24\r\n\r\nThis port requires TLS.\n";
/// Maximum number of clients whose handshake failures are logged per period, once each.
const LOGGED_FAILURES_MAX: u32 = 20;
const FAILURE_LOG_PERIOD: Duration = Duration::from_secs(60);

/// Accepts the TLS and, if allowed, plaintext connections of one listener.
pub struct MaybeTlsAcceptor {
    kind: LinkKind,
    is_required: AtomicBool,
    identity: Arc<Identity>,
    /// `None` if clients need no certificate.
    client_cas: Option<Arc<CaBundle>>,
    allowed_names: Vec<ServerName<'static>>,
    log_throttle: LogThrottle<IpAddr>,
    plain_connections: Gauge,
}

/// Counts a plaintext connection until dropped. The mode `require` would reject these connections.
pub struct PlainConnectionGuard(Gauge);

impl Drop for PlainConnectionGuard {
    fn drop(&mut self) {
        self.0.dec();
    }
}

impl MaybeTlsAcceptor {
    pub(super) fn from_settings(
        settings: &LinkSettings,
        identity: Option<Arc<Identity>>,
        ca_bundle: Option<Arc<CaBundle>>,
        plain: &ListenerGauges,
    ) -> Result<Option<Arc<Self>>, TlsError> {
        if !settings.accepts_tls() {
            return Ok(None);
        }
        let ca_bundle = ca_bundle.ok_or(TlsError::Unset("tls.authority"));
        Ok(Some(Arc::new(MaybeTlsAcceptor {
            kind: settings.kind,
            is_required: AtomicBool::new(settings.mode == TlsMode::Require),
            identity: identity.ok_or(TlsError::Unset("tls.certificate"))?,
            client_cas: settings.verify_clients.then_some(ca_bundle).transpose()?,
            allowed_names: settings.allowed_names.iter().map(|name| server_name(name)).collect::<Result<_, _>>()?,
            log_throttle: LogThrottle::new(FAILURE_LOG_PERIOD, 1, LOGGED_FAILURES_MAX),
            plain_connections: plain.get_or_create_owned(&[("listener", settings.kind.name())]),
        })))
    }

    pub(super) fn set_required(&self, is_required: bool) {
        self.is_required.store(is_required, Ordering::Relaxed);
    }

    /// Performs the handshake if the client starts one, and logs a rejection. The caller must apply a timeout.
    pub async fn accept(&self, socket: TcpStream) -> io::Result<MaybeTlsStream> {
        let caller = socket.peer_addr()?.ip();
        let result = self.negotiate(socket).await;
        if let Err(error) = &result
            && error.kind() == io::ErrorKind::InvalidData
            && self.log_throttle.allow(caller, Instant::now()).is_some()
        {
            tracing::warn!(listener = self.kind.name(), %caller, %error, "TLS handshake failed");
        }
        result
    }

    pub fn count_if_plain(&self, stream: &MaybeTlsStream) -> Option<PlainConnectionGuard> {
        matches!(stream, MaybeTlsStream::Plain(_)).then(|| {
            self.plain_connections.inc();
            PlainConnectionGuard(self.plain_connections.clone())
        })
    }

    async fn negotiate(&self, mut socket: TcpStream) -> io::Result<MaybeTlsStream> {
        let mut first = [0];
        if socket.peek(&mut first).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        if first == [TLS_HANDSHAKE_BYTE] {
            return self.handshake(socket).await;
        }
        if !self.is_required.load(Ordering::Relaxed) {
            return Ok(MaybeTlsStream::Plain(socket));
        }
        // Unread bytes would turn the close into a TCP reset, which may overtake the response.
        socket.read_buf(&mut Vec::with_capacity(4096)).await?;
        socket.write_all(TLS_REQUIRED_RESPONSE).await?;
        Err(handshake_error("the caller uses no TLS, and the mode is require"))
    }

    async fn handshake(&self, socket: TcpStream) -> io::Result<MaybeTlsStream> {
        let config = self.config().map_err(io::Error::other)?;
        let handshake = TlsAcceptor::from(Arc::new(config)).accept(socket);
        let stream =
            threads::for_listener(self.kind).run(handshake).await.map_err(|error| self.explain_tls_error(error))?;
        self.check_names(stream.get_ref().1.peer_certificates().unwrap_or_default())?;
        Ok(MaybeTlsStream::Tls(Box::new(stream.into())))
    }

    fn explain_tls_error(&self, error: io::Error) -> io::Error {
        let reason = match &self.client_cas {
            Some(ca_bundle) => ca_bundle.explain(&error),
            None => diagnostics::find_tls_error(&error).map(diagnostics::explain_protocol),
        };
        reason.map_or(error, |reason| handshake_error(&reason))
    }

    /// Checks that the listener's own certificate has one of the names that it requires of clients.
    pub(super) fn check_own_certificate(&self) -> io::Result<()> {
        self.check_names(&self.identity.current().cert)
    }

    fn check_names(&self, chain: &[CertificateDer<'_>]) -> io::Result<()> {
        let has_name =
            |name| chain.first().is_some_and(|leaf| CertChain::parse(leaf, &[]).is_ok_and(|leaf| leaf.has_name(name)));
        if self.allowed_names.is_empty() || self.allowed_names.iter().any(has_name) {
            return Ok(());
        }
        Err(handshake_error("the certificate holds none of the allowed_names"))
    }

    fn config(&self) -> Result<ServerConfig, rustls::Error> {
        let verifier = self.client_cas.as_ref().map(|ca_bundle| ca_bundle.current() as _);
        let mut config = ServerConfig::builder_with_provider(PROVIDER.clone())
            .with_safe_default_protocol_versions()?
            .with_client_cert_verifier(verifier.unwrap_or_else(WebPkiClientVerifier::no_client_auth))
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

/// Uses the same `ErrorKind` as rustls' own errors.
fn handshake_error(reason: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, reason)
}
