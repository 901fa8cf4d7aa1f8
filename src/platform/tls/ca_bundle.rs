//! The CA certificates that one kind of connection trusts: from a file, from the system, or both.

use std::error::Error;
use std::sync::Arc;

use roost_config::PemFile;
use tokio_rustls::rustls::client::{Resumption, WantsClientCert};
use tokio_rustls::rustls::{self, ClientConfig, ConfigBuilder};

use super::files::{Pem, Reloadable};
use super::trust::TrustStore;
use super::{PROVIDER, RELOAD_INTERVAL, TlsError, diagnostics};

pub struct CaBundle {
    /// The name of the setting that configures the CA file, for error messages.
    setting: String,
    source: TrustSource,
}

enum TrustSource {
    File(Arc<Reloadable<TrustStore, 1>>),
    System(Arc<TrustStore>),
}

impl CaBundle {
    pub fn from_file(file: PemFile) -> Result<Arc<Self>, TlsError> {
        Self::load_watched(file, |[pem]| parse_trust_store(pem))
    }

    pub fn from_system(setting: &str) -> Arc<Self> {
        let source = TrustSource::System(Arc::new(TrustStore::new(&[]).with_system()));
        Arc::new(CaBundle { setting: setting.to_owned(), source })
    }

    /// The file may be empty, because Helm charts mount an empty file for an unset value.
    pub fn from_system_and_file(file: PemFile) -> Result<Arc<Self>, TlsError> {
        Self::load_watched(file, |[pem]| {
            let store = if pem.is_blank() { TrustStore::new(&[]) } else { parse_trust_store(pem)? };
            Ok(store.with_system())
        })
    }

    fn load_watched(
        file: PemFile,
        parse: fn(&[Pem; 1]) -> Result<TrustStore, TlsError>,
    ) -> Result<Arc<Self>, TlsError> {
        let setting = file.setting.clone();
        Ok(Self::from_store(&setting, Reloadable::load("CA", [file], parse)?))
    }

    pub(super) fn from_store(setting: &str, store: Arc<Reloadable<TrustStore, 1>>) -> Arc<Self> {
        Arc::new(CaBundle { setting: setting.to_owned(), source: TrustSource::File(store) })
    }

    pub(super) fn current(&self) -> Arc<TrustStore> {
        match &self.source {
            TrustSource::File(file) => file.current(),
            TrustSource::System(store) => store.clone(),
        }
    }

    /// Reads the file again. Blocks.
    pub(super) fn refresh(&self) {
        if let TrustSource::File(file) = &self.source {
            file.refresh();
        }
    }

    /// Reloads the file periodically until this bundle is dropped.
    pub fn watch(self: &Arc<Self>) -> impl Future<Output = ()> + use<> {
        let weak = Arc::downgrade(self);
        async move {
            loop {
                tokio::time::sleep(RELOAD_INTERVAL).await;
                let Some(ca_bundle) = weak.upgrade().filter(|bundle| matches!(bundle.source, TrustSource::File(_)))
                else {
                    return;
                };
                // A panic has already been printed, and the next iteration retries.
                let _ = tokio::task::spawn_blocking(move || ca_bundle.refresh()).await;
            }
        }
    }

    /// Returns a rustls configuration for a third-party client. Each handshake uses the most recently loaded CAs.
    pub fn client_config(self: &Arc<Self>) -> Result<ClientConfig, rustls::Error> {
        let mut config = self.client_builder()?.with_no_client_auth();
        config.resumption = Resumption::disabled();
        Ok(config)
    }

    pub(super) fn client_builder(
        self: &Arc<Self>,
    ) -> Result<ConfigBuilder<ClientConfig, WantsClientCert>, rustls::Error> {
        let builder = ClientConfig::builder_with_provider(PROVIDER.clone()).with_safe_default_protocol_versions()?;
        Ok(builder.dangerous().with_custom_certificate_verifier(self.clone()))
    }

    /// Returns a readable explanation of a connection error, if TLS is the cause.
    pub fn explain(&self, error: &(dyn Error + 'static)) -> Option<String> {
        Some(match diagnostics::find_tls_error(error)? {
            rustls::Error::InvalidCertificate(fault) => diagnostics::explain_certificate(fault, &self.setting),
            other => diagnostics::explain_protocol(other),
        })
    }
}

impl std::fmt::Debug for CaBundle {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str(&self.setting)
    }
}

fn parse_trust_store(pem: &Pem) -> Result<TrustStore, TlsError> {
    let store = TrustStore::new(&pem.certificates()?);
    if store.is_empty() { Err(pem.error(diagnostics::DAMAGED_CERT)) } else { Ok(store) }
}
