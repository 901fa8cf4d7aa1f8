//! The client side of TLS: opens outgoing connections, falling back to plaintext if the mode allows it.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use http::Uri;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioIo;
use roost_config::{LinkSettings, PemFile, TlsMode};
use roost_raft::network::{BoxedIo, Dialer, connect_tcp};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::client::Resumption;
use tokio_rustls::rustls::client::danger::ServerCertVerifier;
use tokio_rustls::rustls::pki_types::{ServerName, UnixTime};
use tokio_rustls::rustls::sign::SingleCertAndKey;
use tokio_rustls::rustls::{self, ClientConfig};
use tower::ServiceExt;
use tower::util::BoxCloneSyncService;

use super::identity::{self, Identity};
use super::verifier::server_name;
use super::{CaBundle, HTTP1, HTTP2, MaybeTlsStream, TlsError, diagnostics};

/// A TCP connection to a hung process still succeeds, because the OS accepts it, so the handshake needs a timeout. The
/// value matches the time that keep-alives need to detect a hang.
const PEER_HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(2);

/// Opens connections for hyper and tonic.
pub type ConnectService = BoxCloneSyncService<Uri, TokioIo<MaybeTlsStream>, io::Error>;

/// Opens outgoing connections of one kind. The default connector uses plaintext.
#[derive(Clone, Default)]
pub struct Connector(Option<TlsClient>);

#[derive(Clone)]
struct TlsClient {
    /// Shared by all clones.
    is_required: Arc<AtomicBool>,
    ca_bundle: Arc<CaBundle>,
    /// The client certificate, for servers that request one.
    identity: Option<Arc<Identity>>,
    /// The name expected in the server's certificate. `None` uses the dialed host.
    server_name: Option<ServerName<'static>>,
    protocol: &'static [u8],
    is_for_raft: bool,
}

impl Connector {
    /// Requires TLS. `identity` is the caller's certificate and its key.
    pub fn new(ca_file: PemFile, identity: Option<[PemFile; 2]>, name: Option<&str>) -> Result<Self, TlsError> {
        Ok(Connector(Some(TlsClient {
            is_required: Arc::new(true.into()),
            ca_bundle: CaBundle::from_file(ca_file)?,
            identity: identity.map(identity::load).transpose()?,
            server_name: name.map(server_name).transpose()?,
            protocol: HTTP2,
            is_for_raft: false,
        })))
    }

    /// Requires TLS, and presents no client certificate.
    pub fn trusting(ca_bundle: Arc<CaBundle>) -> Self {
        Connector(Some(TlsClient {
            is_required: Arc::new(true.into()),
            ca_bundle,
            identity: None,
            server_name: None,
            protocol: HTTP2,
            is_for_raft: false,
        }))
    }

    pub(super) fn from_settings(
        settings: &LinkSettings,
        identity: Option<Arc<Identity>>,
        ca_bundle: Option<Arc<CaBundle>>,
    ) -> Result<Self, TlsError> {
        if !settings.dials_with_tls() {
            return Ok(Connector(None));
        }
        Ok(Connector(Some(TlsClient {
            is_required: Arc::new(AtomicBool::new(settings.mode == TlsMode::Require)),
            ca_bundle: ca_bundle.ok_or(TlsError::Unset("tls.authority"))?,
            identity,
            server_name: settings.server_name.as_deref().map(server_name).transpose()?,
            protocol: HTTP2,
            is_for_raft: false,
        })))
    }

    pub(super) fn set_required(&self, is_required: bool) {
        if let Some(client) = &self.0 {
            client.is_required.store(is_required, Ordering::Relaxed);
        }
    }

    pub fn is_plain(&self) -> bool {
        self.0.is_none()
    }

    /// Negotiates HTTP/1.1 instead of HTTP/2.
    pub fn for_http1(&self) -> Self {
        Connector(self.0.clone().map(|client| TlsClient { protocol: HTTP1, ..client }))
    }

    /// Connects to `address` (`host:port`) on a socket from `open`. Falls back to plaintext only if TLS is optional and
    /// the server does not speak it, never because of an invalid certificate.
    pub async fn connect<F>(
        &self,
        address: &str,
        timeout: Duration,
        open: impl Fn(String) -> F,
    ) -> io::Result<MaybeTlsStream>
    where
        F: Future<Output = io::Result<TcpStream>>,
    {
        let connecting = async {
            let socket = open(address.to_owned()).await?;
            let Some(client) = &self.0 else { return Ok(MaybeTlsStream::Plain(socket)) };
            let is_required = client.is_required.load(Ordering::Relaxed);
            let mut result = client.handshake(address, socket).await;
            if !is_required && result.as_ref().is_err_and(is_disconnect) {
                // Retry before falling back: a TLS server also disconnects while it starts or stops, and a plaintext
                // connection could then last for weeks.
                result = client.handshake(address, open(address.to_owned()).await?).await;
            }
            match result {
                Ok(stream) => Ok(stream),
                Err(error) if !is_plaintext_server(&error) => Err(handshake_error(&client.explain(&error))),
                Err(_) if is_required => Err(handshake_error("the server does not answer with TLS")),
                Err(_) => open(address.to_owned()).await.map(MaybeTlsStream::Plain),
            }
        };
        let timed_out = |_| io::Error::new(io::ErrorKind::TimedOut, "no answer in time");
        tokio::time::timeout(timeout, connecting).await.map_err(timed_out)?
    }

    /// Returns [`Connector::connect`] as a service.
    pub fn service<O, F>(&self, timeout: Duration, open: O) -> ConnectService
    where
        O: Fn(String) -> F + Copy + Send + Sync + 'static,
        F: Future<Output = io::Result<TcpStream>> + Send + 'static,
    {
        let connector = self.clone();
        BoxCloneSyncService::new(tower::service_fn(move |uri: Uri| {
            let connector = connector.clone();
            let address = uri.authority().map(ToString::to_string).unwrap_or_default();
            async move { connector.connect(&address, timeout, open).await.map(TokioIo::new) }
        }))
    }

    /// Returns a service whose connections notice a dead Roost node quickly.
    pub fn peer_service(&self) -> ConnectService {
        self.service(PEER_HANDSHAKE_TIMEOUT, connect_tcp)
    }

    /// Like [`Connector::peer_service`], for the Raft transport.
    pub fn raft_dialer(&self) -> Dialer {
        let connector = Connector(self.0.clone().map(|client| TlsClient { is_for_raft: true, ..client }));
        Arc::new(move |address| {
            let connector = connector.clone();
            Box::pin(async move {
                let stream = connector.connect(&address, PEER_HANDSHAKE_TIMEOUT, connect_tcp).await?;
                Ok(Box::new(stream) as BoxedIo)
            })
        })
    }

    /// Verifies this side's own certificate, both as a client certificate and as a server certificate for `address`.
    pub fn check_own(&self, address: &str) -> Result<(), tower::BoxError> {
        let Some(client @ TlsClient { identity: Some(identity), .. }) = &self.0 else { return Ok(()) };
        let identity_key = identity.current();
        let name = client.server_name_for(address)?;
        let now = UnixTime::now();
        let (leaf, intermediates) = identity_key.cert.split_first().ok_or("there is no certificate")?;
        let explain = |error: rustls::Error| client.explain(&error);
        client.ca_bundle.verify_server_cert(leaf, intermediates, &name, &[], now).map_err(explain)?;
        self.own_cert_error().map_or(Ok(()), |error| Err(error.into()))
    }

    /// Returns why a server that trusts the same CAs would reject this side's certificate, if it would.
    pub fn own_cert_error(&self) -> Option<String> {
        let client = self.0.as_ref()?;
        let chain = identity::chain_of(client.identity.as_deref()?)?;
        let error =
            client.ca_bundle.current().verify(&chain, webpki::KeyUsage::client_auth(), UnixTime::now()).err()?;
        Some(client.explain(&error))
    }
}

impl TlsClient {
    fn explain(&self, error: &(dyn std::error::Error + 'static)) -> String {
        self.ca_bundle.explain(error).unwrap_or_else(|| error.to_string())
    }

    async fn handshake(&self, address: &str, socket: TcpStream) -> io::Result<MaybeTlsStream> {
        let name = self.server_name_for(address).map_err(io::Error::other)?;
        let config = self.config().map_err(io::Error::other)?;
        let handshake = TlsConnector::from(Arc::new(config)).connect(name, socket);
        let stream = if self.is_for_raft { super::threads::RAFT_THREAD.run(handshake).await } else { handshake.await }?;
        Ok(MaybeTlsStream::Tls(Box::new(stream.into())))
    }

    fn server_name_for(&self, address: &str) -> Result<ServerName<'static>, TlsError> {
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
        self.server_name.clone().map_or_else(|| server_name(host.trim_matches(['[', ']'])), Ok)
    }

    fn config(&self) -> Result<ClientConfig, rustls::Error> {
        let builder = self.ca_bundle.client_builder()?;
        let mut config = match &self.identity {
            Some(identity) => builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(identity.current()))),
            None => builder.with_no_client_auth(),
        };
        config.alpn_protocols = vec![self.protocol.to_vec()];
        config.resumption = Resumption::disabled();
        Ok(config)
    }
}

/// Opens a socket with TCP_NODELAY. For a dual-stack host, both IPv4 and IPv6 are tried.
pub async fn open_socket(address: String) -> io::Result<TcpStream> {
    let mut connector = HttpConnector::new();
    connector.set_nodelay(true);
    let uri: Uri = format!("http://{address}").parse().map_err(io::Error::other)?;
    connector.oneshot(uri).await.map(TokioIo::into_inner).map_err(io::Error::other)
}

/// A plaintext server answers a TLS handshake in its own protocol, or disconnects.
fn is_plaintext_server(error: &io::Error) -> bool {
    matches!(diagnostics::find_tls_error(error), Some(rustls::Error::InvalidMessage(_))) || is_disconnect(error)
}

fn is_disconnect(error: &io::Error) -> bool {
    use io::ErrorKind::{BrokenPipe, ConnectionReset, UnexpectedEof};
    matches!(error.kind(), BrokenPipe | ConnectionReset | UnexpectedEof)
}

fn handshake_error(reason: &str) -> io::Error {
    io::Error::other(format!("the TLS handshake has failed: {reason}"))
}
