//! Typed tables. A key is a tag byte followed by parts that sort as their values do; a row is a prost message. All
//! reads and writes of the state use these tables, so undecodable rows are detected in one place.

use std::fmt::Display;
use std::io;
use std::marker::PhantomData;
use std::ops::{Bound, ControlFlow};

use prost::Message;
use roost_machine::kv::{KeyRange, Read, Space, Txn, prefix_end};

use super::violation::violation;

/// A part of a key. Encoded parts sort as their values do.
pub trait Key: Sized {
    fn write(&self, out: &mut Vec<u8>);
    /// Removes this part from the front of `bytes` and returns it.
    fn read(bytes: &mut &[u8]) -> Option<Self>;
}

/// A key part whose encoding marks its own end, so that other parts may follow.
pub trait FixedKey: Key {}

macro_rules! integer_keys {
    ($($integer:ty),*) => {$(
        impl Key for $integer {
            fn write(&self, out: &mut Vec<u8>) {
                out.extend_from_slice(&self.to_be_bytes());
            }
            fn read(bytes: &mut &[u8]) -> Option<Self> {
                let (head, tail) = bytes.split_first_chunk()?;
                *bytes = tail;
                Some(Self::from_be_bytes(*head))
            }
        }
        impl FixedKey for $integer {}
    )*};
}
integer_keys!(u8, u16, u64);

/// Ids are positive, but flipping the sign bit preserves the order of all integers.
impl Key for i64 {
    fn write(&self, out: &mut Vec<u8>) {
        (self.cast_unsigned() ^ (1 << 63)).write(out);
    }
    fn read(bytes: &mut &[u8]) -> Option<Self> {
        u64::read(bytes).map(|raw| (raw ^ (1 << 63)).cast_signed())
    }
}
impl FixedKey for i64 {}

/// A string takes up the rest of the key.
impl Key for String {
    fn write(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(self.as_bytes());
    }
    fn read(bytes: &mut &[u8]) -> Option<Self> {
        String::from_utf8(std::mem::take(bytes).to_vec()).ok()
    }
}

/// User-defined bytes take the rest of the key.
impl Key for Vec<u8> {
    fn write(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(self);
    }
    fn read(bytes: &mut &[u8]) -> Option<Self> {
        Some(std::mem::take(bytes).to_vec())
    }
}

/// A length-prefixed string of at most 255 bytes, which other key parts may follow. It sorts by length first.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyName(String);

impl KeyName {
    /// Appends the encoded text. Callers check the length before they store a name; longer text is truncated.
    pub fn write_text(text: &str, out: &mut Vec<u8>) {
        let bytes = text.as_bytes();
        let length = u8::try_from(bytes.len()).unwrap_or(u8::MAX);
        out.push(length);
        out.extend(bytes.iter().take(length.into()));
    }
}

impl From<String> for KeyName {
    fn from(text: String) -> Self {
        KeyName(text)
    }
}

impl From<KeyName> for String {
    fn from(name: KeyName) -> Self {
        name.0
    }
}

impl Key for KeyName {
    fn write(&self, out: &mut Vec<u8>) {
        Self::write_text(&self.0, out);
    }
    fn read(bytes: &mut &[u8]) -> Option<Self> {
        let (text, rest) = bytes
            .split_at_checked(1)
            .and_then(|(length, rest)| rest.split_at_checked(usize::from(*length.first()?)))?;
        let name = String::from_utf8(text.to_vec()).ok()?;
        *bytes = rest;
        Some(KeyName(name))
    }
}
impl FixedKey for KeyName {}

impl<A: FixedKey, B: FixedKey> FixedKey for (A, B) {}

impl Key for () {
    fn write(&self, _: &mut Vec<u8>) {}
    fn read(_: &mut &[u8]) -> Option<Self> {
        Some(())
    }
}

impl<A: FixedKey, B: Key> Key for (A, B) {
    fn write(&self, out: &mut Vec<u8>) {
        self.0.write(out);
        self.1.write(out);
    }
    fn read(bytes: &mut &[u8]) -> Option<Self> {
        Some((A::read(bytes)?, B::read(bytes)?))
    }
}

impl<A: FixedKey, B: FixedKey, C: Key> Key for (A, B, C) {
    fn write(&self, out: &mut Vec<u8>) {
        self.0.write(out);
        self.1.write(out);
        self.2.write(out);
    }
    fn read(bytes: &mut &[u8]) -> Option<Self> {
        Some((A::read(bytes)?, B::read(bytes)?, C::read(bytes)?))
    }
}

/// Enough for most keys: a tag, three numbers and a short name.
const KEY_CAPACITY: usize = 48;

/// One table of [`Space::STATE`].
pub struct Table<K, V> {
    tag: u8,
    name: &'static str,
    row: PhantomData<fn() -> (K, V)>,
}

impl<K: Key, V: Message + Default> Table<K, V> {
    pub const fn new(tag: u8, name: &'static str) -> Self {
        Table { tag, name, row: PhantomData }
    }

    /// Returns the same table, whose rows are decoded as another message.
    pub const fn read_as<Other>(&self) -> Table<K, Other> {
        Table { tag: self.tag, name: self.name, row: PhantomData }
    }

    pub const fn tag(&self) -> u8 {
        self.tag
    }

    pub const fn name(&self) -> &'static str {
        self.name
    }

    pub fn key(&self, key: &K) -> Vec<u8> {
        self.prefix(key)
    }

    fn prefix<P: Key>(&self, prefix: &P) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(KEY_CAPACITY);
        bytes.push(self.tag);
        prefix.write(&mut bytes);
        bytes
    }

    pub fn get(&self, read: &dyn Read, key: &K) -> io::Result<Option<V>> {
        let key = self.key(key);
        let row = read.get(Space::STATE, &key)?;
        row.map(|row| self.decode(&key, &row)).transpose()
    }

    /// Returns a row that another row refers to. If it is missing, an invariant is broken.
    pub fn require(&self, read: &dyn Read, key: &K) -> io::Result<V> {
        self.get(read, key)?.ok_or_else(|| self.missing(key))
    }

    /// Returns the row, or the default row if it is missing. Used for counters.
    pub fn get_or_default(&self, read: &dyn Read, key: &K) -> io::Result<V> {
        Ok(self.get(read, key)?.unwrap_or_default())
    }

    pub fn put(&self, txn: &mut Txn<'_>, key: &K, row: &V) {
        txn.put(Space::STATE, self.key(key), row.encode_to_vec());
    }

    /// Merges `patch` into the row, creating the row if needed. Relies on protobuf merging concatenated messages.
    pub fn merge(&self, txn: &mut Txn<'_>, key: &K, patch: &V) -> io::Result<()> {
        let key = self.key(key);
        let mut row = txn.get(Space::STATE, &key)?.unwrap_or_default();
        row.reserve(patch.encoded_len());
        patch.encode(&mut row).map_err(io::Error::other)?;
        txn.put(Space::STATE, key, row);
        Ok(())
    }

    /// Deletes the row only if it exists. Use this when an existing command must clean up a newer table: even a no-op
    /// delete counts toward a batched Raft entry's size limit, which old and new binaries must compute alike.
    pub fn delete_if_exists(&self, txn: &mut Txn<'_>, key: &K) -> io::Result<()> {
        if txn.get(Space::STATE, &self.key(key))?.is_some() {
            self.delete(txn, key);
        }
        Ok(())
    }

    pub fn delete(&self, txn: &mut Txn<'_>, key: &K) {
        txn.delete(Space::STATE, self.key(key));
    }

    /// Returns up to `limit` rows whose key starts with `prefix`, in key order, strictly after `after`.
    pub fn page<P: Key>(
        &self,
        read: &dyn Read,
        prefix: &P,
        after: Option<&K>,
        limit: usize,
    ) -> io::Result<Vec<(K, V)>> {
        let prefix = self.prefix(prefix);
        let after = after.map(|after| self.key(after));
        let end = prefix_end(&prefix);
        let range = KeyRange {
            from: after.as_deref().map_or(Bound::Included(prefix.as_slice()), Bound::Excluded),
            to: end.as_deref().map_or(Bound::Unbounded, Bound::Excluded),
        };
        self.collect(read, range, limit, |key, row| self.decode(key, row))
    }

    /// Like [`Table::page`], without the keys.
    pub fn rows<P: Key>(&self, read: &dyn Read, prefix: &P, after: Option<&K>, limit: usize) -> io::Result<Vec<V>> {
        Ok(self.page(read, prefix, after, limit)?.into_iter().map(|(_, row)| row).collect())
    }

    /// Visits all rows whose key starts with `prefix`, in key order.
    pub fn for_each<P: Key>(&self, read: &dyn Read, prefix: &P, mut visit: impl FnMut(K, V)) -> io::Result<()> {
        read.scan_prefix(Space::STATE, &self.prefix(prefix), &mut |key, row| {
            visit(self.decode_key(key)?, self.decode(key, row)?);
            Ok(ControlFlow::Continue(()))
        })
    }

    /// Returns up to `limit` keys from `from` (inclusive) to `to` (exclusive).
    pub fn keys(&self, read: &dyn Read, from: &K, to: &K, limit: usize) -> io::Result<Vec<K>> {
        let from = self.key(from);
        let to = self.key(to);
        let rows = self.collect(read, KeyRange::new(&from, &to), limit, |_, _| Ok(()))?;
        Ok(rows.into_iter().map(|(key, ())| key).collect())
    }

    /// Deletes every row. Only for restores, because the work of an apply must be bounded.
    pub fn clear(&self, txn: &mut Txn<'_>) -> io::Result<()> {
        const PAGE_SIZE: usize = 1024;
        let mut after = None;
        loop {
            let page = self.page(txn, &(), after.as_ref(), PAGE_SIZE)?;
            for (key, _) in &page {
                self.delete(txn, key);
            }
            let Some((last, _)) = page.into_iter().next_back() else { return Ok(()) };
            after = Some(last);
        }
    }

    fn collect<T>(
        &self,
        read: &dyn Read,
        range: KeyRange<'_>,
        limit: usize,
        value: impl Fn(&[u8], &[u8]) -> io::Result<T>,
    ) -> io::Result<Vec<(K, T)>> {
        let mut rows = Vec::new();
        if limit == 0 {
            return Ok(rows);
        }
        read.scan(Space::STATE, range, false, &mut |key, row| {
            rows.push((self.decode_key(key)?, value(key, row)?));
            Ok(if rows.len() < limit { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
        })?;
        Ok(rows)
    }

    pub(crate) fn decode(&self, key: &[u8], row: &[u8]) -> io::Result<V> {
        V::decode(row).map_err(|error| self.undecodable(key, &error))
    }

    pub(crate) fn decode_key(&self, key: &[u8]) -> io::Result<K> {
        let mut rest = key.get(1..).unwrap_or_default();
        match K::read(&mut rest) {
            Some(decoded) if rest.is_empty() => Ok(decoded),
            _ => Err(self.corrupt(key, "invalid key")),
        }
    }

    /// Returns the error for rows that contradict each other. It rejects the command and raises an alarm.
    pub fn corrupt(&self, key: &[u8], reason: &'static str) -> io::Error {
        violation(self.describe(key, reason), None)
    }

    /// Like [`Table::corrupt`], for a row or a part of it that does not decode.
    pub fn undecodable(&self, key: &[u8], error: &dyn Display) -> io::Error {
        violation(self.describe(key, "the row does not decode"), Some(error))
    }

    fn describe(&self, key: &[u8], reason: &str) -> String {
        const MAX_PRINTED_BYTES: usize = 64;
        let key: String = key.iter().take(MAX_PRINTED_BYTES).map(|byte| format!("{byte:02x}")).collect();
        format!("table {}, key {key}: {reason}", self.name)
    }

    /// Like [`Table::corrupt`], for a missing row to which another row refers.
    pub fn missing(&self, key: &K) -> io::Error {
        self.corrupt(&self.key(key), "the row is missing, but another row refers to it")
    }
}
