//! Imports Milvus' configuration (files and environment variables). One table defines what each Milvus key means for
//! Roost; it drives the import, `roostd config check`, the settings listing under Milvus names, and the manual.

mod built_in;
mod convert;
mod data;
mod data_tasks;
mod diskann;
mod files;
mod index;
mod key;
mod milvus_3;
mod nodes;
mod not_honored;
mod protections;
mod query;
mod quota;
mod read;
mod report;
mod root;
mod shared;
mod streaming;
mod tls;
mod trace;
mod translate;
mod yaml;

use std::collections::BTreeMap;
use std::sync::LazyLock;

pub(super) use convert::to_milvus_value;
pub use key::{Format, KeyEffect, KeyLookup, KeySpec};
pub use read::MilvusConfig;
pub use report::{ChangedKey, KeyOutcome};
pub use translate::TranslatedSettings;

const TABLE: &[&[KeySpec]] = &[
    shared::KEYS,
    tls::KEYS,
    trace::KEYS,
    root::KEYS,
    quota::KEYS,
    protections::KEYS,
    data::KEYS,
    data_tasks::KEYS,
    index::KEYS,
    query::KEYS,
    streaming::KEYS,
];

/// Milvus does not normalize keys with this prefix, because they contain index parameter names.
const KNOWHERE_PREFIX: &str = "knowhere.";

/// The table indexed by normalized name and fallback name. A primary name wins over another key's fallback.
static BY_NAME: LazyLock<BTreeMap<String, &'static KeySpec>> = LazyLock::new(|| {
    let plain_keys = || all().filter(|key| group_prefix(key).is_none());
    let fallbacks = plain_keys().flat_map(|key| key.fallbacks.iter().map(move |name| (normalize(name), key)));
    let mut by_name: BTreeMap<String, &'static KeySpec> = fallbacks.collect();
    by_name.extend(plain_keys().map(|key| (normalize(key.name), key)));
    by_name
});

/// Returns all keys. If several have the same fallback name, `find` returns the last.
pub fn all() -> impl Iterator<Item = &'static KeySpec> {
    TABLE.iter().copied().flatten().chain(nodes::KEYS.iter()).chain(not_honored::KEYS).chain(milvus_3::KEYS)
}

/// Looks up a key in any spelling or by a legacy name. Falls back to the most specific `.*` group that contains it.
pub fn find(name: &str) -> Option<&'static KeySpec> {
    let name = normalize(name);
    let contains = |key: &&KeySpec| group_prefix(key).is_some_and(|prefix| name.starts_with(&normalize(prefix)));
    BY_NAME.get(&name).copied().or_else(|| all().filter(contains).max_by_key(|key| key.name.len()))
}

/// Returns the form in which Milvus compares names: `minio.bucketName` and `MINIO_BUCKET_NAME` are the same key.
pub fn normalize(name: &str) -> String {
    if name.starts_with(KNOWHERE_PREFIX) {
        return name.to_owned();
    }
    name.to_lowercase().replace(['/', '_', '.'], "")
}

/// Returns `a.b.` for the group `a.b.*`, and `None` for a plain key.
fn group_prefix(key: &KeySpec) -> Option<&'static str> {
    key.name.strip_suffix('*')
}

#[cfg(test)]
mod tests;
