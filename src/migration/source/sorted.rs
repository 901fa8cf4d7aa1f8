//! A sorted key-value table in a temporary file. Only the first key of each block is kept in memory.

use std::fs::File;
use std::io;

use super::spool::{Cursor, Row, Spool};
use crate::keys::{KvIter, KvPair, KvSource};

/// The target block size, and thus the cost of a seek. The in-memory index takes about 3% of the file size.
const BLOCK_BYTES: u64 = 4096;
/// The size of a cursor's first read. It covers a typical block, whose last row extends past `BLOCK_BYTES`.
const FIRST_READ_BYTES: usize = BLOCK_BYTES as usize * 5 / 4;

struct Block {
    first_key: Box<[u8]>,
    position: u64,
}

/// Builds a [`SortedKeys`] from keys that are already in order.
pub struct SortedWriter {
    spool: Spool,
    blocks: Vec<Block>,
    last_key: Vec<u8>,
    count: u64,
}

impl SortedWriter {
    pub fn new() -> io::Result<Self> {
        Ok(SortedWriter { spool: Spool::new()?, blocks: Vec::new(), last_key: Vec::new(), count: 0 })
    }

    /// Fails unless the key is greater than all earlier ones.
    pub fn put(&mut self, key: &[u8], value: &[u8]) -> io::Result<()> {
        if self.count > 0 && key <= self.last_key.as_slice() {
            return Err(io::Error::other(format!("the key {} is out of order", key.escape_ascii())));
        }
        let position = self.spool.position();
        if self.blocks.last().is_none_or(|block| position - block.position >= BLOCK_BYTES) {
            self.blocks.push(Block { first_key: key.into(), position });
        }
        key.clone_into(&mut self.last_key);
        self.count += 1;
        self.spool.append(Row { key, value: Some(value) })
    }

    pub fn finish(self) -> io::Result<SortedKeys> {
        let bytes = self.spool.position();
        Ok(SortedKeys { file: self.spool.finish()?, bytes, blocks: self.blocks, count: self.count })
    }
}

pub struct SortedKeys {
    file: File,
    bytes: u64,
    blocks: Vec<Block>,
    count: u64,
}

impl SortedKeys {
    pub fn count(&self) -> u64 {
        self.count
    }

    /// Returns the file size: the keys and values, plus a few bytes of overhead per pair.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    pub fn get(&self, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        let first = next_with_prefix(&mut self.cursor_before(key), key)?;
        Ok(first.filter(|(first_key, _)| first_key == key).map(|(_, value)| value))
    }

    /// Returns the number of blocks that begin with this key or a smaller one.
    fn blocks_until(&self, key: &[u8]) -> usize {
        self.blocks.partition_point(|block| *block.first_key <= *key)
    }

    fn block_offset(&self, block: usize) -> u64 {
        self.blocks.get(block).map_or(self.bytes, |block| block.position)
    }

    /// Returns a cursor at the beginning of the block in which the key belongs.
    pub(super) fn cursor_before(&self, key: &[u8]) -> Cursor<'_> {
        let start = self.block_offset(self.blocks_until(key).saturating_sub(1));
        Cursor::new(&self.file, start..self.bytes, FIRST_READ_BYTES)
    }

    /// Iterates over the blocks in reverse order, starting with the block in which the key belongs.
    pub(super) fn blocks_down_from(&self, key: &[u8]) -> impl Iterator<Item = io::Result<Vec<KvPair>>> {
        (0..self.blocks_until(key)).rev().map(|block| {
            let cursor =
                Cursor::new(&self.file, self.block_offset(block)..self.block_offset(block + 1), FIRST_READ_BYTES);
            Scan { cursor: Some(cursor), prefix: Vec::new() }.collect()
        })
    }
}

impl KvSource for SortedKeys {
    fn scan(&self, prefix: &[u8]) -> KvIter<'_> {
        Box::new(Scan { cursor: Some(self.cursor_before(prefix)), prefix: prefix.to_vec() })
    }
}

struct Scan<'a> {
    /// `None` after the end or an error.
    cursor: Option<Cursor<'a>>,
    prefix: Vec<u8>,
}

impl Iterator for Scan<'_> {
    type Item = io::Result<KvPair>;

    fn next(&mut self) -> Option<Self::Item> {
        let item = next_with_prefix(self.cursor.as_mut()?, &self.prefix).transpose();
        if !matches!(item, Some(Ok(_))) {
            self.cursor = None;
        }
        item
    }
}

fn next_with_prefix(cursor: &mut Cursor<'_>, prefix: &[u8]) -> io::Result<Option<KvPair>> {
    while let Some(Row { key, value }) = cursor.next_row()? {
        if key >= prefix {
            return Ok(key.starts_with(prefix).then(|| (key.to_vec(), value.unwrap_or_default().to_vec())));
        }
    }
    Ok(None)
}
