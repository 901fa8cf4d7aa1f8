//! Milvus' own configuration: its files and variables, and the one table that says what each key means for Roost. The
//! table feeds the reader, `roostd config check`, the list of settings under Milvus' names, and the manual.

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
mod nodes_common;
mod nodes_wal;
mod partly_read;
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

pub(super) use convert::shown_value;
pub use key::{Effect, Form, Key, Lookup};
pub use read::MilvusConfig;
pub use report::{Changed, Outcome};
pub use translate::Translated;

const TABLE: &[&[Key]] = &[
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
    nodes_common::KEYS,
    nodes_wal::KEYS,
    nodes::KEYS,
    partly_read::KEYS,
    milvus_3::KEYS,
];

/// Milvus keeps the spelling of the keys with this prefix, because they name parameters of indexes.
const VERBATIM: &str = "knowhere.";

/// The rows by their normalized names and fallbacks. A key's own row wins over one that has it as a fallback.
static BY_NAME: LazyLock<BTreeMap<String, &'static Key>> = LazyLock::new(|| {
    let single = || all().filter(|key| group_prefix(key).is_none());
    let fallbacks = single().flat_map(|key| key.fallbacks.iter().map(move |name| (normalized(name), key)));
    let mut rows: BTreeMap<String, &'static Key> = fallbacks.collect();
    rows.extend(single().map(|key| (normalized(key.name), key)));
    rows
});

/// Returns all rows of the table.
pub fn all() -> impl Iterator<Item = &'static Key> {
    TABLE.iter().copied().flatten()
}

/// Returns the row of a key in any spelling, also by an older name, or else the row of its narrowest group.
pub fn find(name: &str) -> Option<&'static Key> {
    let name = normalized(name);
    let contains = |key: &&Key| group_prefix(key).is_some_and(|prefix| name.starts_with(&normalized(prefix)));
    BY_NAME.get(&name).copied().or_else(|| all().filter(contains).max_by_key(|key| key.name.len()))
}

/// Returns the form in which Milvus compares names: `minio.bucketName` and `MINIO_BUCKET_NAME` are the same key.
pub fn normalized(name: &str) -> String {
    if name.starts_with(VERBATIM) {
        return name.to_owned();
    }
    name.to_lowercase().replace(['/', '_', '.'], "")
}

/// Returns `a.b.` for the row `a.b.*`.
fn group_prefix(key: &Key) -> Option<&'static str> {
    key.name.strip_suffix('*')
}

#[cfg(test)]
mod tests;
