//! Gives each request the access key that is in force at that moment.

use std::fmt::Debug;
use std::sync::Arc;

use object_store::aws::{AwsCredential, AwsCredentialProvider};
use object_store::azure::{AzureAccessKey, AzureCredential, AzureCredentialProvider};
use object_store::{CredentialProvider, Error, Result};

use crate::config::{ObjectStorage, StoreKeys};

#[derive(Debug)]
struct KeyInForce<C> {
    settings: ObjectStorage,
    convert: fn(StoreKeys) -> Result<C>,
}

#[tonic::async_trait]
impl<C: Debug + Send + Sync> CredentialProvider for KeyInForce<C> {
    type Credential = C;

    async fn get_credential(&self) -> Result<Arc<C>> {
        (self.convert)(self.settings.keys()).map(Arc::new)
    }
}

pub(super) fn of_s3(settings: &ObjectStorage) -> AwsCredentialProvider {
    Arc::new(KeyInForce { settings: settings.clone(), convert: for_s3 })
}

pub(super) fn of_azure(settings: &ObjectStorage) -> AzureCredentialProvider {
    Arc::new(KeyInForce { settings: settings.clone(), convert: for_azure })
}

fn for_s3(keys: StoreKeys) -> Result<AwsCredential> {
    let [key_id, secret_key] = [keys.access_key_id, keys.secret_access_key].map(|key| key.expose().to_owned());
    Ok(AwsCredential { key_id, secret_key, token: None })
}

fn for_azure(keys: StoreKeys) -> Result<AzureCredential> {
    let unusable =
        |_| Error::Generic { store: "Azure", source: "object_storage.secret_access_key is no Base64".into() };
    AzureAccessKey::try_new(keys.secret_access_key.expose()).map(AzureCredential::AccessKey).map_err(unusable)
}
