//! TLS for a node's connections. Each listener has a [`MaybeTlsAcceptor`], and each kind of call a [`Connector`].
//!
//! Each handshake uses the most recently loaded files. Sessions are never resumed, so a removed CA is not trusted for
//! any new connection. Established connections stay open.

mod acceptor;
mod ca_bundle;
mod certificate;
mod chain;
mod connector;
mod diagnostics;
mod files;
mod from_secret;
mod identity;
mod stream;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
mod threads;
mod trust;
mod verifier;

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use tokio_rustls::rustls::crypto::{CryptoProvider, ring};
use tokio_rustls::rustls::pki_types::CertificateDer;

pub use acceptor::{MaybeTlsAcceptor, PlainConnectionGuard};
pub use ca_bundle::CaBundle;
pub use connector::{ConnectService, Connector, open_socket};
pub use files::TlsError;
pub use stream::MaybeTlsStream;

use certificate::Certificate;
use from_secret::SecretCertificates;
use identity::Identity;
use roost_config::{LinkKind, LinkSettings, PemFile, Secret, TlsConfig};

use crate::process::series::{Series, on_scrape};

/// ALPN protocol ids.
const HTTP2: &[u8] = b"h2";
const HTTP1: &[u8] = b"http/1.1";
const RELOAD_INTERVAL: Duration = Duration::from_secs(1);

#[allow(deprecated, reason = "the library with post-quantum key exchange takes minutes of C to build")]
pub(crate) static PROVIDER: LazyLock<Arc<CryptoProvider>> = LazyLock::new(|| Arc::new(ring::default_provider()));

type ListenerGauges = Family<[(&'static str, &'static str); 1], Gauge>;

/// The server and client TLS configuration for one kind of connection.
#[derive(Clone, Default)]
pub struct TlsLink {
    /// `None`: the listener has no TLS.
    pub acceptor: Option<Arc<MaybeTlsAcceptor>>,
    pub connector: Connector,
}

impl TlsLink {
    /// Switches between the modes `require` and `prefer`, for new connections.
    pub fn set_required(&self, is_required: bool) {
        if let Some(acceptor) = &self.acceptor {
            acceptor.set_required(is_required);
        }
        self.connector.set_required(is_required);
    }
}

/// The TLS configuration of all of a node's connections. The default is plaintext.
#[derive(Clone, Default)]
pub struct TlsLinks {
    pub client: TlsLink,
    pub internal: TlsLink,
    pub peer: TlsLink,
    pub http: TlsLink,
    pub milvus: Connector,
    pub proxy: Connector,
    files: LoadedFiles,
    plain_connections: ListenerGauges,
}

impl TlsLinks {
    /// Loads the files that the configured TLS modes need.
    pub fn load(settings: &TlsConfig) -> Result<Self, TlsError> {
        Self::load_with_secrets(settings, &[])
    }

    /// Like [`TlsLinks::load`], for a node whose peer link may take its certificate from the cluster's `secrets`.
    pub fn load_with_secrets(settings: &TlsConfig, secrets: &[Secret]) -> Result<Self, TlsError> {
        let mut files = LoadedFiles::default();
        let plain_connections = ListenerGauges::default();
        let mut link = |kind| files.link(&settings.link_settings(kind), secrets, &plain_connections);
        Ok(TlsLinks {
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

    /// Derives the certificates of the peer link again, if they come from the cluster's secrets. Blocks.
    pub fn update_secrets(&self, secrets: &[Secret]) -> Result<(), TlsError> {
        self.files.from_secret.as_ref().map_or(Ok(()), |certificates| certificates.replace(secrets))
    }

    pub fn register(&self, registry: &mut Registry) {
        let help = "Open connections without TLS on listeners that offer it";
        registry.register("tls_plain_connections", help, self.plain_connections.clone());
        let files = self.files.clone();
        on_scrape(registry, move || {
            let help = "Unix time at which the current certificate expires, by the setting that names its file";
            vec![Series::by_label("tls_certificate_expiry_timestamp_seconds", help, "setting", files.expiries())]
        });
    }

    /// Returns the setting name and Unix expiry time of the certificate that expires first.
    pub fn earliest_expiry(&self) -> Option<(String, u64)> {
        let expiries = self.files.expiries().into_iter().map(|(setting, expiry)| (setting.to_string(), expiry as u64));
        expiries.min_by_key(|(_, expiry)| *expiry)
    }

    /// Reloads changed files in the background, so that a slow file system never delays a handshake.
    pub async fn watch(self) {
        while !self.files.identities.is_empty() || !self.files.ca_bundles.is_empty() {
            tokio::time::sleep(RELOAD_INTERVAL).await;
            let files = self.files.clone();
            // A panic has already been printed, and the next iteration retries.
            let _ = tokio::task::spawn_blocking(move || files.refresh()).await;
        }
    }

    /// Warns when peers would reject this node's certificate. Open connections would hide that until the next restart.
    pub async fn monitor_own_certificate(self, own_peer_address: String) {
        let TlsLink { acceptor: Some(acceptor), connector } = self.peer else { return };
        let mut was_valid = true;
        loop {
            let result = connector.check_own(&own_peer_address).and_then(|()| Ok(acceptor.check_own_certificate()?));
            if was_valid && let Err(error) = &result {
                tracing::warn!(%error, "the other nodes will refuse this node's certificate in new connections");
            }
            was_valid = result.is_ok();
            tokio::time::sleep(RELOAD_INTERVAL).await;
        }
    }
}

/// The files loaded so far. Links that name the same file share one copy, so that a reload is logged once.
#[derive(Clone, Default)]
struct LoadedFiles {
    identities: BTreeMap<[PemFile; 2], Arc<Identity>>,
    ca_bundles: BTreeMap<PemFile, Arc<CaBundle>>,
    from_secret: Option<SecretCertificates>,
}

impl LoadedFiles {
    fn refresh(&self) {
        for ca_bundle in self.ca_bundles.values() {
            ca_bundle.refresh();
        }
        for identity in self.identities.values() {
            identity.refresh();
        }
    }

    /// Expiry times by setting: of a chain's first certificate to expire, and of the CA that issued this node's chain.
    fn expiries(&self) -> BTreeMap<&str, f64> {
        let expiry =
            |certificate: &CertificateDer<'_>| Certificate::parse(certificate)?.validity().map(|[_, expiry]| expiry);
        let chains =
            self.identities.iter().map(|([file, _], item)| (file, item.current().cert.iter().filter_map(expiry).min()));
        let own_chains = Vec::from_iter(self.identities.values().filter_map(|item| identity::chain_of(item)));
        let bundles = self.ca_bundles.iter().map(|(file, item)| (file, item.current().expiry(&own_chains)));
        chains.chain(bundles).filter_map(|(file, expiry)| Some((file.setting.as_str(), expiry? as f64))).collect()
    }

    fn link(
        &mut self,
        settings: &LinkSettings,
        secrets: &[Secret],
        plain: &ListenerGauges,
    ) -> Result<TlsLink, TlsError> {
        if !settings.accepts_tls() && !settings.dials_with_tls() {
            return Ok(TlsLink::default());
        }
        let mut identity = get_or_load(&mut self.identities, &settings.identity, identity::load)?;
        let mut ca_bundle = get_or_load(&mut self.ca_bundles, &settings.ca, CaBundle::from_file)?;
        if settings.from_secret {
            let certificates = self.from_secret.insert(SecretCertificates::new(secrets)?);
            identity = Some(certificates.identity.clone());
            ca_bundle = Some(certificates.ca_bundle());
        }
        Ok(TlsLink {
            acceptor: MaybeTlsAcceptor::from_settings(settings, identity.clone(), ca_bundle.clone(), plain)?,
            connector: Connector::from_settings(settings, identity, ca_bundle)?,
        })
    }
}

fn get_or_load<K: Ord + Clone, V>(
    cache: &mut BTreeMap<K, Arc<V>>,
    files: &Option<K>,
    load: fn(K) -> Result<Arc<V>, TlsError>,
) -> Result<Option<Arc<V>>, TlsError> {
    let Some(files) = files else { return Ok(None) };
    Ok(Some(match cache.entry(files.clone()) {
        Entry::Occupied(entry) => entry.get().clone(),
        Entry::Vacant(entry) => entry.insert(load(files.clone())?).clone(),
    }))
}

#[cfg(test)]
mod tests;
