//! An in-memory overlay of changes to Milvus' keys, because the source etcd is never written.

use std::collections::BTreeMap;
use std::iter;

use crate::keys::{KvEntry, KvIter, KvSource};
use crate::{MetaKv, Result};

/// Paths are relative to `<root path>/meta/`.
pub(crate) struct Overlay<'a> {
    base: MetaKv<'a>,
    /// Indexed by full key. `None` marks a deletion.
    changes: BTreeMap<Vec<u8>, Option<Vec<u8>>>,
}

impl<'a> Overlay<'a> {
    pub(super) fn new(base: MetaKv<'a>) -> Self {
        Overlay { base, changes: BTreeMap::new() }
    }

    /// Takes full keys.
    pub(crate) fn with_changes(base: MetaKv<'a>, changes: BTreeMap<Vec<u8>, Option<Vec<u8>>>) -> Self {
        Overlay { base, changes }
    }

    pub(super) fn get(&self, path: &str) -> Result<Option<KvEntry>> {
        MetaKv::new(self, self.base.root_path).get(path)
    }

    pub(super) fn list(&self, prefix: &str) -> Result<Vec<KvEntry>> {
        MetaKv::new(self, self.base.root_path).scan(prefix).collect()
    }

    pub(super) fn put(&mut self, path: &str, value: Vec<u8>) {
        self.changes.insert(self.base.key(path).into_bytes(), Some(value));
    }

    pub(super) fn remove(&mut self, path: &str) {
        self.changes.insert(self.base.key(path).into_bytes(), None);
    }

    pub(super) fn remove_all(&mut self, prefix: &str) -> Result<()> {
        for entry in self.list(prefix)? {
            self.changes.insert(entry.key.into_bytes(), None);
        }
        Ok(())
    }
}

impl KvSource for Overlay<'_> {
    fn scan(&self, prefix: &[u8]) -> KvIter<'_> {
        let base = self.base.keys.scan(prefix);
        let prefix = prefix.to_vec();
        let changes = self.changes.range(prefix.clone()..).take_while(move |(key, _)| key.starts_with(&prefix));
        let mut changes = changes.peekable();
        if changes.peek().is_none() {
            return base;
        }
        let mut base = base.peekable();
        Box::new(iter::from_fn(move || {
            loop {
                let is_next = |(change_key, _): &(&Vec<u8>, _)| match base.peek() {
                    Some(Ok((key, _))) => *change_key <= key,
                    Some(Err(_)) => false,
                    None => true,
                };
                let Some((change_key, value)) = changes.next_if(is_next) else { return base.next() };
                base.next_if(|pair| pair.as_ref().is_ok_and(|(key, _)| key == change_key));
                if let Some(value) = value {
                    return Some(Ok((change_key.clone(), value.clone())));
                }
            }
        }))
    }
}
