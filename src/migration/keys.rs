//! Access to etcd keys: the source that an import reads from, and the sink that an export writes to.

use std::collections::BTreeMap;
use std::io;

use prost::Message;

use crate::error::{MigrationError, Result};

/// The value that RootCoord writes to mark a key as deleted.
pub(crate) const TOMBSTONE: &[u8] = &[0xe2, 0x9b, 0xbc];

pub type KvPair = (Vec<u8>, Vec<u8>);
pub type KvIter<'a> = Box<dyn Iterator<Item = io::Result<KvPair>> + 'a>;

/// All keys of an etcd at one revision.
pub trait KvSource {
    /// Returns the keys that begin with `prefix`, in order. Several scans may be open at once.
    fn scan(&self, prefix: &[u8]) -> KvIter<'_>;
}

impl KvSource for BTreeMap<Vec<u8>, Vec<u8>> {
    fn scan(&self, prefix: &[u8]) -> KvIter<'_> {
        let prefix = prefix.to_vec();
        let matching = self.range(prefix.clone()..).take_while(move |(key, _)| key.starts_with(&prefix));
        Box::new(matching.map(|(key, value)| Ok((key.clone(), value.clone()))))
    }
}

/// Reads the keys of one Milvus cluster. Paths are relative to `<root path>/meta/`.
#[derive(Clone, Copy)]
pub struct MetaKv<'a> {
    pub keys: &'a dyn KvSource,
    pub root_path: &'a str,
}

impl<'a> MetaKv<'a> {
    pub fn new(keys: &'a dyn KvSource, root_path: &'a str) -> Self {
        MetaKv { keys, root_path }
    }

    pub fn key(&self, path: &str) -> String {
        meta_key(self.root_path, path)
    }

    /// Returns the keys that start with `prefix`, in order, skipping tombstones.
    pub fn scan(&self, prefix: &str) -> impl Iterator<Item = Result<KvEntry>> + use<'a> {
        self.scan_keys(self.key(prefix))
    }

    fn scan_keys(&self, prefix: String) -> impl Iterator<Item = Result<KvEntry>> + use<'a> {
        let pairs = self.keys.scan(prefix.as_bytes());
        let live = pairs.filter(|pair| !pair.as_ref().is_ok_and(|(_, value)| value == TOMBSTONE));
        live.map(move |pair| KvEntry::new(pair?, prefix.len()))
    }

    pub fn get(&self, path: &str) -> Result<Option<KvEntry>> {
        self.get_key(&self.key(path))
    }

    /// Reads a full key, which may be outside `meta/`.
    pub fn get_key(&self, key: &str) -> Result<Option<KvEntry>> {
        Ok(self.scan_keys(key.to_owned()).next().transpose()?.filter(|entry| entry.suffix().is_empty()))
    }
}

fn meta_key(root_path: &str, path: &str) -> String {
    format!("{root_path}/meta/{path}")
}

/// A key and value returned by a scan.
#[derive(Clone)]
pub struct KvEntry {
    pub key: String,
    pub value: Vec<u8>,
    prefix_len: usize,
}

impl KvEntry {
    fn new((key, value): KvPair, prefix_len: usize) -> Result<Self> {
        let key = String::from_utf8(key)
            .map_err(|error| MigrationError::damaged(&String::from_utf8_lossy(error.as_bytes()), "it is not UTF-8"))?;
        Ok(KvEntry { key, value, prefix_len })
    }

    /// Returns the key without the scanned prefix.
    pub fn suffix(&self) -> &str {
        self.key.get(self.prefix_len..).unwrap_or_default()
    }

    /// Parses the first `N` components of [`Self::suffix`] as ids.
    pub fn ids<const N: usize>(&self) -> Result<[i64; N]> {
        let mut parts = self.suffix().split('/');
        let mut ids = [0; N];
        for id in &mut ids {
            *id = parts.next().and_then(|part| part.parse().ok()).ok_or_else(|| self.damaged("it lacks an id"))?;
        }
        Ok(ids)
    }

    /// Decodes the value. Unknown fields are ignored here, because an earlier scan (`survey`) reports them.
    pub fn decode<M: Message + Default>(&self) -> Result<M> {
        M::decode(self.value.as_slice()).map_err(|error| self.damaged(error))
    }

    pub fn damaged(&self, problem: impl std::fmt::Display) -> MigrationError {
        MigrationError::damaged(&self.key, problem)
    }
}

/// Receives the keys of an export, in any order and each once.
pub struct KvSink<'a> {
    pub root_path: &'a str,
    write: &'a mut dyn FnMut(KvPair) -> io::Result<()>,
}

impl<'a> KvSink<'a> {
    pub fn new(root_path: &'a str, write: &'a mut dyn FnMut(KvPair) -> io::Result<()>) -> Self {
        KvSink { root_path, write }
    }

    /// Writes a path relative to `<root path>/meta/`.
    pub fn put(&mut self, path: &str, value: Vec<u8>) -> Result<()> {
        self.put_key(meta_key(self.root_path, path).into_bytes(), value)
    }

    pub fn put_key(&mut self, key: Vec<u8>, value: Vec<u8>) -> Result<()> {
        Ok((self.write)((key, value))?)
    }
}
