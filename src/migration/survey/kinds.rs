//! The table in which the survey looks up each key.

use crate::kinds::{Action, KeyKind};
use crate::{access, catalog, cluster, data, milvus3, serving, streaming, unfinished};

/// The key kinds of all modules, sorted by prefix.
pub(super) struct KeyKinds(Vec<KeyKind>);

impl KeyKinds {
    pub fn all() -> Self {
        let tables = [
            cluster::KINDS,
            streaming::KINDS,
            unfinished::KINDS,
            catalog::KINDS,
            access::KINDS,
            data::KINDS,
            serving::KINDS,
            milvus3::KINDS,
        ];
        let mut kinds = tables.concat();
        kinds.sort_by_key(|kind| kind.prefix);
        KeyKinds(kinds)
    }

    /// Returns the action for a path relative to `<root path>/meta/`, or `None` if the key is unknown.
    pub fn action(&self, path: &[u8]) -> Option<Action> {
        let end = self.0.partition_point(|kind| kind.prefix.as_bytes() <= path);
        self.0.get(..end)?.iter().rfind(|kind| kind.matches(path)).map(|kind| kind.action)
    }

    #[cfg(test)]
    pub fn list(&self) -> &[KeyKind] {
        &self.0
    }
}
