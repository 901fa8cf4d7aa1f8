//! Object store credentials, which can be rotated while a node runs.

use std::sync::Arc;

use arc_swap::ArcSwapOption;

use super::{CloudProvider, ObjectStoreConfig, Secret};

/// Credentials are replaced atomically, so that no request mixes the id of one access key with the secret of another.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoreCredentials {
    pub access_key_id: Secret,
    pub secret_access_key: Secret,
    pub gcp_credential: Secret,
}

impl StoreCredentials {
    fn into_array(self) -> [Secret; 3] {
        [self.secret_access_key, self.access_key_id, self.gcp_credential]
    }
}

/// The `[previous, current]` credentials. Shared by all clones of the configuration, so that no clone goes stale.
#[derive(Clone, Debug, Default)]
pub struct KeyRotation(Arc<ArcSwapOption<[StoreCredentials; 2]>>);

/// Rotation state is not a setting, so comparisons of configurations ignore it.
impl PartialEq for KeyRotation {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for KeyRotation {}

impl ObjectStoreConfig {
    /// Returns the current credentials. Call this for each request instead of caching the result.
    pub fn keys(&self) -> StoreCredentials {
        self.rotation.0.load().as_deref().map_or_else(|| self.configured_keys(), |[_, after]| after.clone())
    }

    /// Returns the current and previous credentials, either of which an in-flight request may be using.
    pub fn recent_secrets(&self) -> Vec<Secret> {
        let recent =
            self.rotation.0.load().as_deref().map_or_else(|| vec![self.configured_keys()], |keys| keys.to_vec());
        recent.into_iter().flat_map(StoreCredentials::into_array).collect()
    }

    fn configured_keys(&self) -> StoreCredentials {
        StoreCredentials {
            access_key_id: self.access_key_id.clone(),
            secret_access_key: self.secret_access_key.clone(),
            gcp_credential: self.gcp_credential.clone(),
        }
    }

    /// Adopts the rotation state of `running`, and publishes this configuration's credentials to all its clones.
    pub(super) fn rotate_from(&mut self, running: &ObjectStoreConfig) {
        let before = running.keys();
        let after = self.configured_keys();
        self.rotation = running.rotation.clone();
        if before != after {
            self.rotation.0.store(Some(Arc::new([before, after])));
        }
    }

    /// Copies the credentials and their file paths, unless `new` refers to another store, which requires a restart.
    pub(super) fn update_keys(&mut self, new: &ObjectStoreConfig) {
        let identity = |store: &ObjectStoreConfig| {
            let account = (store.provider() == Some(CloudProvider::Azure)).then(|| store.access_key_id.clone());
            (store.provider(), store.address.clone(), store.bucket.clone(), store.iam, account)
        };
        if identity(self) != identity(new) {
            return;
        }
        self.access_key_id.clone_from(&new.access_key_id);
        self.access_key_id_file.clone_from(&new.access_key_id_file);
        self.secret_access_key.clone_from(&new.secret_access_key);
        self.secret_access_key_file.clone_from(&new.secret_access_key_file);
        self.gcp_credential.clone_from(&new.gcp_credential);
        self.gcp_credential_file.clone_from(&new.gcp_credential_file);
    }

    pub fn has_key_files(&self) -> bool {
        self.access_key_id_file.is_some() || self.secret_access_key_file.is_some() || self.gcp_credential_file.is_some()
    }

    /// Returns a copy with the credentials reloaded from their files. Blocks on file I/O.
    pub fn reread_keys(&self) -> Result<ObjectStoreConfig, String> {
        let mut reloaded = self.clone();
        if let Some(problem) = reloaded.read_key_files().first() {
            return Err(problem.to_string());
        }
        let mut pairs = self.configured_keys().into_array().into_iter().zip(reloaded.configured_keys().into_array());
        if pairs.any(|(old, new)| new.expose().is_empty() && old != new) {
            return Err("the file of a key has become empty".to_owned());
        }
        Ok(reloaded)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Config, Debouncer, LiveConfig};

    #[test]
    fn old_clones_see_rotated_keys_unless_the_store_changed() {
        let at_start = Config::default();
        let live = LiveConfig::new(at_start.clone());
        for (bucket, key, sent) in [("a-bucket", "one", "one"), ("a-bucket", "two", "two"), ("other", "three", "two")] {
            let mut next = Config::clone(&live.get());
            let mut new = Config::default();
            (new.object_storage.bucket, new.object_storage.secret_access_key) = (bucket.into(), Secret::new(key));
            next.update_secrets(&new);
            live.replace(next);
            assert_eq!(at_start.object_storage.to_proto().secret_access_key, sent);
        }
    }

    #[test]
    fn half_updated_or_empty_key_files_are_ignored() {
        let dir = tempfile::tempdir().unwrap();
        let files = ["id", "secret"].map(|name| dir.path().join(name));
        let [access_key_id_file, secret_access_key_file] = files.clone().map(Some);
        let settings = ObjectStoreConfig { access_key_id_file, secret_access_key_file, ..ObjectStoreConfig::default() };
        let mut debouncer = Debouncer::default();
        let mut accepted = Vec::new();
        for pair in [["a", "A"], ["a", "A"], ["a", "B"], ["b", "B"], ["b", "B\n"], ["b", ""], ["b", ""]] {
            for (file, text) in files.iter().zip(pair) {
                std::fs::write(file, text).unwrap();
            }
            if let Some(Ok(reloaded)) = debouncer.observe(settings.reread_keys()) {
                accepted.push([reloaded.access_key_id.expose(), reloaded.secret_access_key.expose()].concat());
            }
        }
        assert_eq!(accepted, ["aA", "bB"]);
    }
}
