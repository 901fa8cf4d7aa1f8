//! The keys of the object store, which can be replaced while a node runs.

use std::sync::Arc;

use arc_swap::ArcSwapOption;

use super::{CloudProvider, ObjectStorage, Secret};

/// They change as one, so that no request has the id of one key and the secret of another.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoreKeys {
    pub access_key_id: Secret,
    pub secret_access_key: Secret,
    pub gcp_credential: Secret,
}

impl StoreKeys {
    fn into_array(self) -> [Secret; 3] {
        [self.secret_access_key, self.access_key_id, self.gcp_credential]
    }
}

/// The keys before and after the last change. All clones of the settings share it, so none is left with an old key.
#[derive(Clone, Debug, Default)]
pub struct KeyRotation(Arc<ArcSwapOption<[StoreKeys; 2]>>);

/// It is no setting.
impl PartialEq for KeyRotation {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for KeyRotation {}

impl ObjectStorage {
    /// Returns the keys in force. Ask again for each request.
    pub fn keys(&self) -> StoreKeys {
        self.rotation.0.load().as_deref().map_or_else(|| self.written_keys(), |[_, after]| after.clone())
    }

    /// Returns the keys that a request under way may have.
    pub(crate) fn recent_secrets(&self) -> Vec<Secret> {
        let recent = self.rotation.0.load().as_deref().map_or_else(|| vec![self.written_keys()], |both| both.to_vec());
        recent.into_iter().flat_map(StoreKeys::into_array).collect()
    }

    fn written_keys(&self) -> StoreKeys {
        StoreKeys {
            access_key_id: self.access_key_id.clone(),
            secret_access_key: self.secret_access_key.clone(),
            gcp_credential: self.gcp_credential.clone(),
        }
    }

    /// Gives these settings' keys to all clones of the `running` ones.
    pub(super) fn succeed(&mut self, running: &ObjectStorage) {
        let (before, after) = (running.keys(), self.written_keys());
        self.rotation = running.rotation.clone();
        if before != after {
            self.rotation.0.store(Some(Arc::new([before, after])));
        }
    }

    /// Takes the keys and their files, unless they are for another store. That one is used only after a restart.
    pub(super) fn take_keys_of(&mut self, wanted: &ObjectStorage) {
        let place = |one: &ObjectStorage| {
            let account = (one.provider() == Some(CloudProvider::Azure)).then(|| one.access_key_id.clone());
            (one.provider(), one.address.clone(), one.bucket.clone(), one.iam, account)
        };
        if place(self) != place(wanted) {
            return;
        }
        self.access_key_id.clone_from(&wanted.access_key_id);
        self.access_key_id_file.clone_from(&wanted.access_key_id_file);
        self.secret_access_key.clone_from(&wanted.secret_access_key);
        self.secret_access_key_file.clone_from(&wanted.secret_access_key_file);
        self.gcp_credential.clone_from(&wanted.gcp_credential);
        self.gcp_credential_file.clone_from(&wanted.gcp_credential_file);
    }

    pub fn has_key_files(&self) -> bool {
        self.access_key_id_file.is_some() || self.secret_access_key_file.is_some() || self.gcp_credential_file.is_some()
    }

    /// Returns these settings with the keys that their files hold now. Blocks.
    pub fn reread_keys(&self) -> Result<ObjectStorage, String> {
        let mut read = self.clone();
        if let Some(problem) = read.read_files().first() {
            return Err(problem.to_string());
        }
        let mut pairs = self.written_keys().into_array().into_iter().zip(read.written_keys().into_array());
        if pairs.any(|(old, new)| new.expose().is_empty() && old != new) {
            return Err("the file of a key has become empty".to_owned());
        }
        Ok(read)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{Config, LiveConfig, Settling};

    #[test]
    fn an_old_copy_gives_tasks_the_new_key_but_not_that_of_another_store() {
        let at_start = Config::default();
        let live = LiveConfig::new(at_start.clone());
        for (bucket, key, sent) in [("a-bucket", "one", "one"), ("a-bucket", "two", "two"), ("other", "three", "two")] {
            let (mut next, mut wanted) = (Config::clone(&live.get()), Config::default());
            (wanted.object_storage.bucket, wanted.object_storage.secret_access_key) = (bucket.into(), Secret::new(key));
            next.take_secrets_of(&wanted);
            live.replace(next);
            assert_eq!(at_start.object_storage.to_wire().secret_access_key, sent);
        }
    }

    #[test]
    fn a_swap_between_two_files_and_an_emptied_file_give_no_keys() {
        let folder = tempfile::tempdir().unwrap();
        let files = ["id", "secret"].map(|name| folder.path().join(name));
        let [access_key_id_file, secret_access_key_file] = files.clone().map(Some);
        let settings = ObjectStorage { access_key_id_file, secret_access_key_file, ..ObjectStorage::default() };
        let mut readings = Settling::default();
        let mut taken = Vec::new();
        for pair in [["a", "A"], ["a", "A"], ["a", "B"], ["b", "B"], ["b", "B\n"], ["b", ""], ["b", ""]] {
            files.iter().zip(pair).for_each(|(file, text)| std::fs::write(file, text).unwrap());
            if let Some(Ok(read)) = readings.settled(settings.reread_keys()) {
                taken.push([read.access_key_id.expose(), read.secret_access_key.expose()].concat());
            }
        }
        assert_eq!(taken, ["aA", "bB"]);
    }
}
