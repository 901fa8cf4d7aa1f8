//! Hashes that let nodes detect configuration drift between them without revealing secrets.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};

use super::{Config, SettingScope};

const KDF_CONTEXT: &str = "roost 2026 fingerprint of a store's key v1";

/// Settings that each node configures locally, but that must be equal on all nodes.
const MUST_MATCH_KEYS: [&str; 6] = [
    "etcd.root_path",
    "object_storage.bucket",
    "object_storage.root_path",
    "security.authorization_enabled",
    "security.super_users",
    "streaming.wal",
];

impl Config {
    /// Returns four hex digits per configured object store credential, too few to confirm a guessed secret. Only the
    /// leader accesses the store, so a follower's wrong credential would otherwise go unnoticed until it is elected.
    pub fn store_fingerprints(&self) -> BTreeMap<&'static str, String> {
        let storage = &self.object_storage;
        let keys = [
            ("object_storage.access_key_id", &storage.access_key_id),
            ("object_storage.secret_access_key", &storage.secret_access_key),
            ("object_storage.gcp_credential", &storage.gcp_credential),
        ];
        let fingerprint = |secret: &str| {
            let [first, second, ..] = blake3::derive_key(KDF_CONTEXT, secret.as_bytes());
            format!("{first:02x}{second:02x}")
        };
        let configured = keys.into_iter().filter(|(_, secret)| !secret.expose().is_empty());
        configured.map(|(key, secret)| (key, fingerprint(secret.expose()))).collect()
    }

    /// Hashes all settings that should be equal on all nodes. Hashes are comparable only within one Roost version.
    pub fn shared_hash(&self) -> String {
        let mut settings = self.settings();
        settings.retain(|key, _| {
            let is_cluster_wide = SettingScope::for_key(key) != Some(SettingScope::Node) && !key.starts_with("log.");
            is_cluster_wide || MUST_MATCH_KEYS.contains(&key.as_str())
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
    fn hash_ignores_node_local_settings() {
        let default = Config::default();
        assert_eq!(MUST_MATCH_KEYS.map(|key| default.settings().contains_key(key)), [true; MUST_MATCH_KEYS.len()]);
        let differs = |change: fn(&mut Config)| {
            let mut config = Config::default();
            change(&mut config);
            Config::shared_hash(&config) != Config::shared_hash(&default)
        };
        assert!(!differs(|config| config.node.data_dir = "/other".into()));
        assert!(!differs(|config| config.log.level = "trace".into()));
        assert!(differs(|config| config.limits.max_partitions = 7));
        assert!(differs(|config| config.object_storage.bucket = "other".into()));
    }
}
