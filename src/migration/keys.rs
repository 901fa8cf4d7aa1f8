//! The keys of an etcd: where an import reads them, and where an export writes them.

use std::collections::BTreeMap;
use std::io;

use prost::Message;

use crate::error::{Error, Result};

/// The value with which Milvus marks a deleted key of RootCoord.
pub(crate) const TOMBSTONE: &[u8] = &[0xe2, 0x9b, 0xbc];

pub type Pair = (Vec<u8>, Vec<u8>);
pub type Pairs<'a> = Box<dyn Iterator<Item = io::Result<Pair>> + 'a>;

/// All keys of an etcd at one revision.
pub trait Keys {
    /// Returns the keys that begin with `prefix`, in order. Several scans may be open at once.
    fn scan(&self, prefix: &[u8]) -> Pairs<'_>;
}

impl Keys for BTreeMap<Vec<u8>, Vec<u8>> {
    fn scan(&self, prefix: &[u8]) -> Pairs<'_> {
        let prefix = prefix.to_vec();
        let below = self.range(prefix.clone()..).take_while(move |(key, _)| key.starts_with(&prefix));
        Box::new(below.map(|(key, value)| Ok((key.clone(), value.clone()))))
    }
}

/// The keys of one Milvus cluster. Paths begin below its folder `<root path>/meta/`.
#[derive(Clone, Copy)]
pub struct Meta<'a> {
    pub keys: &'a dyn Keys,
    pub root_path: &'a str,
}

impl<'a> Meta<'a> {
    pub fn new(keys: &'a dyn Keys, root_path: &'a str) -> Self {
        Meta { keys, root_path }
    }

    /// Returns the whole key of a path.
    pub fn key(&self, path: &str) -> String {
        meta_key(self.root_path, path)
    }

    /// Returns the keys that begin with `prefix`, in order and without those that Milvus has marked as deleted.
    pub fn scan(&self, prefix: &str) -> impl Iterator<Item = Result<Entry>> + use<'a> {
        self.scan_keys(self.key(prefix))
    }

    fn scan_keys(&self, prefix: String) -> impl Iterator<Item = Result<Entry>> + use<'a> {
        let pairs = self.keys.scan(prefix.as_bytes());
        let live = pairs.filter(|pair| !pair.as_ref().is_ok_and(|(_, value)| value == TOMBSTONE));
        live.map(move |pair| Entry::new(pair?, prefix.len()))
    }

    pub fn get(&self, path: &str) -> Result<Option<Entry>> {
        self.get_key(&self.key(path))
    }

    /// Reads a whole key, which may lie outside the folder.
    pub fn get_key(&self, key: &str) -> Result<Option<Entry>> {
        Ok(self.scan_keys(key.to_owned()).next().transpose()?.filter(|entry| entry.rest().is_empty()))
    }
}

fn meta_key(root_path: &str, path: &str) -> String {
    format!("{root_path}/meta/{path}")
}

/// One key that a scan has found.
#[derive(Clone)]
pub struct Entry {
    pub key: String,
    pub value: Vec<u8>,
    prefix_bytes: usize,
}

impl Entry {
    fn new((key, value): Pair, prefix_bytes: usize) -> Result<Self> {
        let key = String::from_utf8(key)
            .map_err(|error| Error::damaged(&String::from_utf8_lossy(error.as_bytes()), "it is no UTF-8"))?;
        Ok(Entry { key, value, prefix_bytes })
    }

    /// Returns the key after the scan's prefix.
    pub fn rest(&self) -> &str {
        self.key.get(self.prefix_bytes..).unwrap_or_default()
    }

    /// Returns the first `N` parts of [`Self::rest`], which must be numbers.
    pub fn ids<const N: usize>(&self) -> Result<[i64; N]> {
        let mut parts = self.rest().split('/');
        let mut ids = [0; N];
        for id in &mut ids {
            *id = parts.next().and_then(|part| part.parse().ok()).ok_or_else(|| self.damaged("it lacks an id"))?;
        }
        Ok(ids)
    }

    /// Decodes the value. The survey has reported its fields that Roost does not know.
    pub fn decode<M: Message + Default>(&self) -> Result<M> {
        M::decode(self.value.as_slice()).map_err(|error| self.damaged(error))
    }

    pub fn damaged(&self, problem: impl std::fmt::Display) -> Error {
        Error::damaged(&self.key, problem)
    }
}

/// Receives the keys of an export, in any order and each once.
pub struct Target<'a> {
    pub root_path: &'a str,
    write: &'a mut dyn FnMut(Pair) -> io::Result<()>,
}

impl<'a> Target<'a> {
    pub fn new(root_path: &'a str, write: &'a mut dyn FnMut(Pair) -> io::Result<()>) -> Self {
        Target { root_path, write }
    }

    /// Writes a path below `<root path>/meta/`.
    pub fn put(&mut self, path: &str, value: Vec<u8>) -> Result<()> {
        self.put_key(meta_key(self.root_path, path).into_bytes(), value)
    }

    /// Writes a whole key.
    pub fn put_key(&mut self, key: Vec<u8>, value: Vec<u8>) -> Result<()> {
        Ok((self.write)((key, value))?)
    }
}
