//! Enumerates all configuration keys and values. They are derived from [`Config`], so a new field needs no entry here.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use serde_json::Value;

use super::reader::{self, KeyKind};
use super::tree::{Yaml, join_key};
use super::{Config, Secret};

type SecretGetter = fn(&Config) -> Option<&Secret>;

/// Accessors for the [`Secret`] settings, whose values cannot be obtained by serializing the configuration.
pub(super) const SECRETS: [(&str, SecretGetter); 7] = [
    ("cluster.secret", |config| config.cluster.secret.as_ref()),
    ("milvus.password", |config| config.milvus.password.as_ref()),
    ("object_storage.access_key_id", |config| Some(&config.object_storage.access_key_id)),
    ("object_storage.secret_access_key", |config| Some(&config.object_storage.secret_access_key)),
    ("object_storage.gcp_credential", |config| Some(&config.object_storage.gcp_credential)),
    ("security.default_root_password", |config| Some(&config.security.default_root_password)),
    ("trace.headers", |config| Some(&config.trace.headers)),
];

/// The kind of every section and setting. The root has the empty key.
static KINDS: LazyLock<BTreeMap<String, KeyKind>> = LazyLock::new(|| {
    let mut kinds = BTreeMap::new();
    let mut pending = vec![String::new()];
    while let Some(key) = pending.pop() {
        // Probe the key with an empty list: the resulting error says which kind of value it expects.
        let kind = reader::check(&key, Yaml::List(Vec::new())).err().map_or(KeyKind::Other, |err| err.expected);
        if let KeyKind::Section(names) = kind {
            pending.extend(names.iter().map(|name| join_key(&key, name)));
        }
        kinds.insert(key, kind);
    }
    kinds
});

/// Whether the value of this Roost setting must never be shown.
pub fn is_secret(key: &str) -> bool {
    SECRETS.iter().any(|(secret, _)| *secret == key)
}

/// Returns `None` for an unknown key.
pub(super) fn kind(key: &str) -> Option<KeyKind> {
    KINDS.get(key).copied()
}

/// The keys of all sections and settings.
pub(super) fn keys() -> impl Iterator<Item = &'static str> {
    KINDS.keys().map(String::as_str).filter(|key| !key.is_empty())
}

impl Config {
    /// Returns all Roost settings in environment variable syntax. Secrets are redacted, and unset values are empty.
    pub fn settings(&self) -> BTreeMap<String, String> {
        let text = |value: Value| match value {
            Value::Null => String::new(),
            Value::String(text) => text,
            other => other.to_string(),
        };
        self.json_values().into_iter().map(|(key, value)| (key.to_owned(), text(value))).collect()
    }

    /// The value of every setting, secrets included.
    pub(super) fn values(&self) -> BTreeMap<&'static str, Yaml> {
        let mut values: BTreeMap<_, _> =
            self.json_values().into_iter().map(|(key, value)| (key, Yaml::from_json(&value))).collect();
        for (key, get) in SECRETS {
            values.insert(key, get(self).map_or(Yaml::Null, |secret| Yaml::Scalar(secret.expose().to_owned())));
        }
        values
    }

    fn json_values(&self) -> Vec<(&'static str, Value)> {
        // Serializing plain data cannot fail.
        let tree = serde_json::to_value(self).unwrap_or_default();
        let value = |key: &str| key.split('.').fold(&tree, |section, name| &section[name]).clone();
        keys().filter(|key| !matches!(kind(key), Some(KeyKind::Section(_)))).map(|key| (key, value(key))).collect()
    }
}
