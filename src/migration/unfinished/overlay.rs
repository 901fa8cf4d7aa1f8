//! Changes of Milvus' keys that are kept in memory, because the old etcd is only read.

use std::collections::BTreeMap;
use std::iter;

use crate::keys::{Entry, Keys, Pairs};
use crate::{Meta, Result};

/// Paths begin below `<root path>/meta/`.
pub(crate) struct Overlay<'a> {
    base: Meta<'a>,
    /// By whole key. `None` hides the key of the base.
    changes: BTreeMap<Vec<u8>, Option<Vec<u8>>>,
}

impl<'a> Overlay<'a> {
    pub(super) fn new(base: Meta<'a>) -> Self {
        Overlay { base, changes: BTreeMap::new() }
    }

    pub(super) fn get(&self, path: &str) -> Result<Option<Entry>> {
        Meta::new(self, self.base.root_path).get(path)
    }

    pub(super) fn list(&self, prefix: &str) -> Result<Vec<Entry>> {
        Meta::new(self, self.base.root_path).scan(prefix).collect()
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

impl Keys for Overlay<'_> {
    fn scan(&self, prefix: &[u8]) -> Pairs<'_> {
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
                let is_due = |(changed, _): &(&Vec<u8>, _)| match base.peek() {
                    Some(Ok((key, _))) => *changed <= key,
                    Some(Err(_)) => false,
                    None => true,
                };
                let Some((changed, value)) = changes.next_if(is_due) else { return base.next() };
                base.next_if(|pair| pair.as_ref().is_ok_and(|(key, _)| key == changed));
                if let Some(value) = value {
                    return Some(Ok((changed.clone(), value.clone())));
                }
            }
        }))
    }
}
