//! The calling side.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use http::Uri;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioIo;
use roost_raft::network::{Dial, Wire, connect_tcp};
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
use super::{Authorities, HTTP1, HTTP2, Stream, TlsError, wording};
use crate::config::{LinkSettings, PemFile, TlsMode};

/// The kernel of a node that hangs still accepts connections. Keep-alives take as long to notice such a node.
const PEER_HANDSHAKE_WAIT: Duration = Duration::from_secs(2);

/// Opens connections for hyper and tonic.
pub type ConnectService = BoxCloneSyncService<Uri, TokioIo<Stream>, io::Error>;

/// Opens connections of one kind. By default they are plain.
#[derive(Clone, Default)]
pub struct Connector(Option<Client>);

#[derive(Clone)]
struct Client {
    is_required: bool,
    authorities: Arc<Authorities>,
    /// For servers that ask for a certificate.
    identity: Option<Arc<Identity>>,
    /// `None`: the called host.
    server_name: Option<ServerName<'static>>,
    protocol: &'static [u8],
    is_for_raft: bool,
}

impl Connector {
    /// Requires TLS. `identity` is the caller's certificate and its key.
    pub fn new(authority: PemFile, identity: Option<[PemFile; 2]>, name: Option<&str>) -> Result<Self, TlsError> {
        Ok(Connector(Some(Client {
            is_required: true,
            authorities: Authorities::of_file(authority)?,
            identity: identity.map(identity::load).transpose()?,
            server_name: name.map(server_name).transpose()?,
            protocol: HTTP2,
            is_for_raft: false,
        })))
    }

    /// Requires TLS, and shows no certificate.
    pub fn trusting(authorities: Arc<Authorities>) -> Self {
        Connector(Some(Client {
            is_required: true,
            authorities,
            identity: None,
            server_name: None,
            protocol: HTTP2,
            is_for_raft: false,
        }))
    }

    pub(super) fn of(
        settings: &LinkSettings,
        identity: Option<Arc<Identity>>,
        authorities: Option<Arc<Authorities>>,
    ) -> Result<Self, TlsError> {
        if !settings.calls_with_tls() {
            return Ok(Connector(None));
        }
        Ok(Connector(Some(Client {
            is_required: settings.mode == TlsMode::Require,
            authorities: authorities.ok_or(TlsError::Unset("tls.authority"))?,
            identity,
            server_name: settings.server_name.as_deref().map(server_name).transpose()?,
            protocol: HTTP2,
            is_for_raft: false,
        })))
    }

    pub fn is_plain(&self) -> bool {
        self.0.is_none()
    }

    /// Asks servers for HTTP/1.1 in place of HTTP/2.
    pub fn for_http1(&self) -> Self {
        Connector(self.0.clone().map(|client| Client { protocol: HTTP1, ..client }))
    }

    /// Connects to `address` (`host:port`) on a socket from `open`. Only a server without TLS is called again without
    /// it, and never one with a wrong certificate.
    pub async fn connect<F>(&self, address: &str, wait: Duration, open: impl Fn(String) -> F) -> io::Result<Stream>
    where
        F: Future<Output = io::Result<TcpStream>>,
    {
        let connecting = async {
            let socket = open(address.to_owned()).await?;
            let Some(client) = &self.0 else { return Ok(Stream::Plain(socket)) };
            let mut shaken = client.handshake(address, socket).await;
            if !client.is_required && shaken.as_ref().is_err_and(has_hung_up) {
                // A server with TLS hangs up too while it starts or stops, and the connection may last for weeks.
                shaken = client.handshake(address, open(address.to_owned()).await?).await;
            }
            match shaken {
                Ok(stream) => Ok(stream),
                Err(error) if !lacks_tls(&error) => Err(failed(&client.explain(&error))),
                Err(_) if client.is_required => Err(failed("the server does not answer with TLS")),
                Err(_) => open(address.to_owned()).await.map(Stream::Plain),
            }
        };
        let late = |_| io::Error::new(io::ErrorKind::TimedOut, "no answer in time");
        tokio::time::timeout(wait, connecting).await.map_err(late)?
    }

    /// Returns [`Connector::connect`] as a service.
    pub fn service<O, F>(&self, wait: Duration, open: O) -> ConnectService
    where
        O: Fn(String) -> F + Copy + Send + Sync + 'static,
        F: Future<Output = io::Result<TcpStream>> + Send + 'static,
    {
        let connector = self.clone();
        BoxCloneSyncService::new(tower::service_fn(move |uri: Uri| {
            let connector = connector.clone();
            let address = uri.authority().map(ToString::to_string).unwrap_or_default();
            async move { connector.connect(&address, wait, open).await.map(TokioIo::new) }
        }))
    }

    /// Returns a service whose connections notice a dead Roost node quickly.
    pub fn peer_service(&self) -> ConnectService {
        self.service(PEER_HANDSHAKE_WAIT, connect_tcp)
    }

    /// Returns the same for Raft.
    pub fn dial(&self) -> Dial {
        let connector = Connector(self.0.clone().map(|client| Client { is_for_raft: true, ..client }));
        Arc::new(move |address| {
            let connector = connector.clone();
            Box::pin(async move {
                let stream = connector.connect(&address, PEER_HANDSHAKE_WAIT, connect_tcp).await?;
                Ok(Box::new(stream) as Wire)
            })
        })
    }

    /// Checks the caller's own certificate, as a client's and as that of a server at `address`.
    pub fn check_own(&self, address: &str) -> Result<(), tower::BoxError> {
        let Some(client @ Client { identity: Some(identity), .. }) = &self.0 else { return Ok(()) };
        let (own, name, now) = (identity.current(), client.name_of(address)?, UnixTime::now());
        let (leaf, intermediates) = own.cert.split_first().ok_or("there is no certificate")?;
        let explain = |error: rustls::Error| client.explain(&error);
        client.authorities.verify_server_cert(leaf, intermediates, &name, &[], now).map_err(explain)?;
        self.own_fault().map_or(Ok(()), |fault| Err(fault.into()))
    }

    /// Returns why a server with the same authorities would refuse the caller's certificate.
    pub fn own_fault(&self) -> Option<String> {
        let client = self.0.as_ref()?;
        let chain = identity::chain_of(client.identity.as_deref()?)?;
        let error =
            client.authorities.current().verify(&chain, webpki::KeyUsage::client_auth(), UnixTime::now()).err()?;
        Some(client.explain(&error))
    }
}

impl Client {
    fn explain(&self, error: &(dyn std::error::Error + 'static)) -> String {
        self.authorities.explain(error).unwrap_or_else(|| error.to_string())
    }

    async fn handshake(&self, address: &str, socket: TcpStream) -> io::Result<Stream> {
        let name = self.name_of(address).map_err(io::Error::other)?;
        let config = self.config().map_err(io::Error::other)?;
        let handshake = TlsConnector::from(Arc::new(config)).connect(name, socket);
        let stream = if self.is_for_raft { super::threads::OF_RAFT.run(handshake).await } else { handshake.await }?;
        Ok(Stream::Tls(Box::new(stream.into())))
    }

    fn name_of(&self, address: &str) -> Result<ServerName<'static>, TlsError> {
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
        self.server_name.clone().map_or_else(|| server_name(host.trim_matches(['[', ']'])), Ok)
    }

    fn config(&self) -> Result<ClientConfig, rustls::Error> {
        let builder = self.authorities.client_builder()?;
        let mut config = match &self.identity {
            Some(own) => builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(own.current()))),
            None => builder.with_no_client_auth(),
        };
        config.alpn_protocols = vec![self.protocol.to_vec()];
        config.resumption = Resumption::disabled();
        Ok(config)
    }
}

/// Opens a socket that sends without delay. A host with both families of addresses is tried at both.
pub async fn open_socket(address: String) -> io::Result<TcpStream> {
    let mut connector = HttpConnector::new();
    connector.set_nodelay(true);
    let uri: Uri = format!("http://{address}").parse().map_err(io::Error::other)?;
    connector.oneshot(uri).await.map(TokioIo::into_inner).map_err(io::Error::other)
}

/// A plain server answers a handshake in its own protocol, or hangs up.
fn lacks_tls(error: &io::Error) -> bool {
    matches!(wording::cause(error), Some(rustls::Error::InvalidMessage(_))) || has_hung_up(error)
}

fn has_hung_up(error: &io::Error) -> bool {
    use io::ErrorKind::{BrokenPipe, ConnectionReset, UnexpectedEof};
    matches!(error.kind(), BrokenPipe | ConnectionReset | UnexpectedEof)
}

fn failed(why: &str) -> io::Error {
    io::Error::other(format!("the TLS handshake has failed: {why}"))
}
