//! Lets nodes compare their settings without showing a secret.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};

use super::{Config, Scope};

const CONTEXT: &str = "roost 2026 fingerprint of a store's key v1";

/// The settings that only a node's own files set, and that must still be equal on all nodes.
const SHARED: [&str; 6] = [
    "etcd.root_path",
    "object_storage.bucket",
    "object_storage.root_path",
    "security.authorization_enabled",
    "security.super_users",
    "streaming.wal",
];

impl Config {
    /// Returns four digits for each key of the object store that is set. They are too few to confirm a guess. Only the
    /// leader visits the store, so a wrong key on a follower would show at the next election.
    pub fn store_fingerprints(&self) -> BTreeMap<&'static str, String> {
        let storage = &self.object_storage;
        let keys = [
            ("object_storage.access_key_id", &storage.access_key_id),
            ("object_storage.secret_access_key", &storage.secret_access_key),
            ("object_storage.gcp_credential", &storage.gcp_credential),
        ];
        let digits = |secret: &str| {
            let [first, second, ..] = blake3::derive_key(CONTEXT, secret.as_bytes());
            format!("{first:02x}{second:02x}")
        };
        let set = keys.into_iter().filter(|(_, secret)| !secret.expose().is_empty());
        set.map(|(key, secret)| (key, digits(secret.expose()))).collect()
    }

    /// Returns a hash of all that should be equal on all nodes. Only hashes of one version can be compared.
    pub fn shared_hash(&self) -> String {
        let mut settings = self.settings();
        settings.retain(|key, _| {
            let is_of_cluster = Scope::of(key) != Some(Scope::Node) && !key.starts_with("log.");
            is_of_cluster || SHARED.contains(&key.as_str())
        });
        let mut hasher = DefaultHasher::new();
        (settings, self.store_fingerprints()).hash(&mut hasher);
        format!("{:016x}", hasher.finish())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_hash_ignores_what_is_a_nodes_own() {
        let usual = Config::default();
        assert_eq!(SHARED.map(|key| usual.settings().contains_key(key)), [true; SHARED.len()]);
        let differs = |change: fn(&mut Config)| {
            let mut config = Config::default();
            change(&mut config);
            Config::shared_hash(&config) != Config::shared_hash(&usual)
        };
        assert!(!differs(|config| config.node.data_dir = "/other".into()));
        assert!(!differs(|config| config.log.level = "trace".into()));
        assert!(differs(|config| config.limits.max_partitions = 7));
        assert!(differs(|config| config.object_storage.bucket = "other".into()));
    }
}
