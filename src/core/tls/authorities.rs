//! The authorities of one kind of connection: those of a file, of the system, or both.

use std::error::Error;
use std::sync::Arc;

use tokio_rustls::rustls::client::{Resumption, WantsClientCert};
use tokio_rustls::rustls::{self, ClientConfig, ConfigBuilder};

use super::files::{Pem, Watched};
use super::trust::TrustStore;
use super::{PROVIDER, TlsError, WATCH_PERIOD, wording};
use crate::config::PemFile;

pub struct Authorities {
    /// Where a user can name another authority.
    setting: String,
    source: TrustSource,
}

enum TrustSource {
    File(Arc<Watched<TrustStore, 1>>),
    System(Arc<TrustStore>),
}

impl Authorities {
    pub fn of_file(file: PemFile) -> Result<Arc<Self>, TlsError> {
        Self::watching(file, |[pem]| listed_in(pem))
    }

    pub fn of_system(setting: &str) -> Arc<Self> {
        let source = TrustSource::System(Arc::new(TrustStore::new(&[]).with_system()));
        Arc::new(Authorities { setting: setting.to_owned(), source })
    }

    /// The file may be empty, because charts mount one for a value that is not set.
    pub fn of_system_and_file(file: PemFile) -> Result<Arc<Self>, TlsError> {
        Self::watching(file, |[pem]| {
            let own = if pem.is_blank() { TrustStore::new(&[]) } else { listed_in(pem)? };
            Ok(own.with_system())
        })
    }

    fn watching(file: PemFile, parse: fn(&[Pem; 1]) -> Result<TrustStore, TlsError>) -> Result<Arc<Self>, TlsError> {
        let setting = file.setting.clone();
        Ok(Arc::new(Authorities { setting, source: TrustSource::File(Watched::load("authority", [file], parse)?) }))
    }

    pub(super) fn current(&self) -> Arc<TrustStore> {
        match &self.source {
            TrustSource::File(file) => file.current(),
            TrustSource::System(trusted) => trusted.clone(),
        }
    }

    /// Reads the file again. Blocks.
    pub(super) fn refresh(&self) {
        if let TrustSource::File(file) = &self.source {
            file.refresh();
        }
    }

    /// Follows the file for as long as these authorities are in use.
    pub fn follow(self: &Arc<Self>) -> impl Future<Output = ()> + use<> {
        let in_use = Arc::downgrade(self);
        async move {
            loop {
                tokio::time::sleep(WATCH_PERIOD).await;
                let Some(authorities) = in_use.upgrade().filter(|one| matches!(one.source, TrustSource::File(_)))
                else {
                    return;
                };
                // A panic has been printed, and the next round tries again.
                let _ = tokio::task::spawn_blocking(move || authorities.refresh()).await;
            }
        }
    }

    /// Returns the settings for a client of another library. Its handshakes use the file as it was last read.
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

    /// Says in plain words why a connection has failed, if TLS is the cause.
    pub fn explain(&self, error: &(dyn Error + 'static)) -> Option<String> {
        Some(match wording::cause(error)? {
            rustls::Error::InvalidCertificate(fault) => wording::of_certificate(fault, &self.setting),
            other => wording::of_protocol(other),
        })
    }
}

impl std::fmt::Debug for Authorities {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str(&self.setting)
    }
}

fn listed_in(pem: &Pem) -> Result<TrustStore, TlsError> {
    let listed = TrustStore::new(&pem.certificates()?);
    if listed.is_empty() { Err(pem.fault(wording::DAMAGED)) } else { Ok(listed) }
}
