//! TLS of a node's connections. An [`Acceptor`] serves a listener, and a [`Connector`] a kind of outgoing call.
//!
//! Each handshake uses the files as they were last read. Sessions are never resumed, so that a removed authority
//! vouches for no new connection. Open connections stay.

mod acceptor;
mod authorities;
mod certificate;
mod chain;
mod connector;
mod files;
mod identity;
mod stream;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
mod threads;
mod trust;
mod verifier;
mod wording;

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use tokio_rustls::rustls::crypto::{CryptoProvider, ring};
use tokio_rustls::rustls::pki_types::CertificateDer;

pub use acceptor::{Acceptor, PlainCount};
pub use authorities::Authorities;
pub use connector::{ConnectService, Connector, open_socket};
pub use files::TlsError;
pub use stream::Stream;

use crate::config::{LinkKind, LinkSettings, PemFile, Tls};
use crate::process::series::{Series, on_scrape};
use certificate::Certificate;
use identity::Identity;

/// The names of protocols in a handshake (ALPN).
const HTTP2: &[u8] = b"h2";
const HTTP1: &[u8] = b"http/1.1";
/// Between looks at the files.
const WATCH_PERIOD: Duration = Duration::from_secs(1);

#[allow(deprecated, reason = "the library with post-quantum key exchange takes minutes of C to build")]
pub(crate) static PROVIDER: LazyLock<Arc<CryptoProvider>> = LazyLock::new(|| Arc::new(ring::default_provider()));

type ByListener = Family<[(&'static str, &'static str); 1], Gauge>;

/// Both ends of one kind of connection.
#[derive(Clone, Default)]
pub struct Link {
    /// `None`: the listener has no TLS.
    pub acceptor: Option<Arc<Acceptor>>,
    pub connector: Connector,
}

/// All connections of a node. By default they are plain.
#[derive(Clone, Default)]
pub struct Links {
    pub client: Link,
    pub internal: Link,
    pub peer: Link,
    pub http: Link,
    pub milvus: Connector,
    pub proxy: Connector,
    files: Files,
    plain_connections: ByListener,
}

impl Links {
    /// Reads the files that the modes need.
    pub fn load(settings: &Tls) -> Result<Self, TlsError> {
        let mut files = Files::default();
        let plain_connections = ByListener::default();
        let mut link = |kind| files.link(&settings.of(kind), &plain_connections);
        Ok(Links {
            client: link(LinkKind::Client)?,
            internal: link(LinkKind::Internal)?,
            peer: link(LinkKind::Peer)?,
            http: link(LinkKind::Http)?,
            milvus: link(LinkKind::Milvus)?.connector,
            proxy: link(LinkKind::Proxy)?.connector,
            files,
            plain_connections,
        })
    }

    pub fn register(&self, registry: &mut Registry) {
        let help = "Open connections without TLS on listeners that offer it";
        registry.register("tls_plain_connections", help, self.plain_connections.clone());
        let files = self.files.clone();
        on_scrape(registry, move || {
            let help = "Unix time at which the certificate in force ends, by the setting that names its file";
            vec![Series::by("tls_certificate_expiry_timestamp_seconds", help, "setting", files.ends())]
        });
    }

    /// Returns the setting of the certificate that ends first, and that Unix time.
    pub fn first_end(&self) -> Option<(String, u64)> {
        let ends = self.files.ends().into_iter().map(|(setting, end)| (setting.to_string(), end as u64));
        ends.min_by_key(|(_, end)| *end)
    }

    /// Puts changed files in force. A slow file system must not delay handshakes, so these read none.
    pub async fn follow(self) {
        while !self.files.identities.is_empty() || !self.files.authorities.is_empty() {
            tokio::time::sleep(WATCH_PERIOD).await;
            let files = self.files.clone();
            // A panic has been printed, and the next round tries again.
            let _ = tokio::task::spawn_blocking(move || files.refresh()).await;
        }
    }

    /// Warns when peers would refuse this node. Open connections would hide that until the next restart.
    pub async fn warn_of_refusal(self, own_peer_address: String) {
        let Link { acceptor: Some(acceptor), connector } = self.peer else { return };
        let mut was_sound = true;
        loop {
            let checked = connector.check_own(&own_peer_address).and_then(|()| Ok(acceptor.check_own()?));
            if let (true, Err(error)) = (was_sound, &checked) {
                tracing::warn!(%error, "the other nodes will refuse this node's certificate in new connections");
            }
            was_sound = checked.is_ok();
            tokio::time::sleep(WATCH_PERIOD).await;
        }
    }
}

/// Links share their files, so that a change is logged once.
#[derive(Clone, Default)]
struct Files {
    identities: BTreeMap<[PemFile; 2], Arc<Identity>>,
    authorities: BTreeMap<PemFile, Arc<Authorities>>,
}

impl Files {
    fn refresh(&self) {
        self.authorities.values().for_each(|authorities| authorities.refresh());
        self.identities.values().for_each(|identity| identity.refresh());
    }

    /// A chain ends with its first certificate. A list of authorities ends with the issuer of this node.
    fn ends(&self) -> BTreeMap<&str, f64> {
        let end = |certificate: &CertificateDer<'_>| Certificate::parse(certificate)?.validity().map(|[_, end]| end);
        let chains =
            self.identities.iter().map(|([file, _], one)| (file, one.current().cert.iter().filter_map(end).min()));
        let own = Vec::from_iter(self.identities.values().filter_map(|one| identity::chain_of(one)));
        let lists = self.authorities.iter().map(|(file, one)| (file, one.current().end(&own)));
        chains.chain(lists).filter_map(|(file, end)| Some((file.setting.as_str(), end? as f64))).collect()
    }

    fn link(&mut self, settings: &LinkSettings, plain: &ByListener) -> Result<Link, TlsError> {
        if !settings.accepts_tls() && !settings.calls_with_tls() {
            return Ok(Link::default());
        }
        let identity = shared(&mut self.identities, &settings.identity, identity::load)?;
        let authorities = shared(&mut self.authorities, &settings.authority, Authorities::of_file)?;
        Ok(Link {
            acceptor: Acceptor::of(settings, identity.clone(), authorities.clone(), plain)?,
            connector: Connector::of(settings, identity, authorities)?,
        })
    }
}

fn shared<K: Ord + Clone, V>(
    known: &mut BTreeMap<K, Arc<V>>,
    files: &Option<K>,
    load: fn(K) -> Result<Arc<V>, TlsError>,
) -> Result<Option<Arc<V>>, TlsError> {
    let Some(files) = files else { return Ok(None) };
    Ok(Some(match known.entry(files.clone()) {
        Entry::Occupied(entry) => entry.get().clone(),
        Entry::Vacant(entry) => entry.insert(load(files.clone())?).clone(),
    }))
}

#[cfg(test)]
mod tests;
