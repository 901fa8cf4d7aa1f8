//! Credential providers that look up the current access key for each request, so that keys can be rotated.

use std::fmt::Debug;
use std::sync::Arc;

use object_store::aws::{AwsCredential, AwsCredentialProvider};
use object_store::azure::{AzureAccessKey, AzureCredential, AzureCredentialProvider};
use object_store::{CredentialProvider, Error, Result};
use roost_config::{ObjectStoreConfig, StoreCredentials};

#[derive(Debug)]
struct CurrentKeyProvider<C> {
    settings: ObjectStoreConfig,
    convert: fn(StoreCredentials) -> Result<C>,
}

#[tonic::async_trait]
impl<C: Debug + Send + Sync> CredentialProvider for CurrentKeyProvider<C> {
    type Credential = C;

    async fn get_credential(&self) -> Result<Arc<C>> {
        (self.convert)(self.settings.keys()).map(Arc::new)
    }
}

pub(super) fn s3_provider(settings: &ObjectStoreConfig) -> AwsCredentialProvider {
    Arc::new(CurrentKeyProvider { settings: settings.clone(), convert: s3_credential })
}

pub(super) fn azure_provider(settings: &ObjectStoreConfig) -> AzureCredentialProvider {
    Arc::new(CurrentKeyProvider { settings: settings.clone(), convert: azure_credential })
}

fn s3_credential(keys: StoreCredentials) -> Result<AwsCredential> {
    let [key_id, secret_key] = [keys.access_key_id, keys.secret_access_key].map(|key| key.expose().to_owned());
    Ok(AwsCredential { key_id, secret_key, token: None })
}

fn azure_credential(keys: StoreCredentials) -> Result<AzureCredential> {
    let unusable =
        |_| Error::Generic { store: "Azure", source: "object_storage.secret_access_key is not valid Base64".into() };
    AzureAccessKey::try_new(keys.secret_access_key.expose()).map(AzureCredential::AccessKey).map_err(unusable)
}
