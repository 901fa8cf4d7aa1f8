//! etcd's HashKV: a checksum of the history, equal for two clusters with the same operations.

use std::ops::ControlFlow;

use prost::Message;
use roost_machine::kv::{KeyRange, Read, Space};

use super::error::{KeyspaceError, MvccError};
use super::past::walk_at;
use super::rows::{KeySpan, Revision, Revisions, decode, key_space};
use super::versions::{is_tombstone, put_before};
use crate::pb::etcd::kv;

/// The name of the bucket in which etcd keeps its history.
const BUCKET: &[u8] = b"key";

/// The compaction revision that etcd returns before the first compaction.
const NEVER_COMPACTED: i64 = -1;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyspaceHash {
    pub hash: u32,
    pub current_revision: i64,
    /// -1 before the first compaction, as in etcd.
    pub compact_revision: i64,
}

/// Returns etcd's HashKV at `revision` (0 means the current one): CRC-32C over the history's rows in etcd's layout.
pub fn hash(read: &dyn Read, revision: i64) -> Result<KeyspaceHash, MvccError> {
    let Revisions { current, compacted } = Revisions::from_row(&key_space(read)?);
    if revision > 0 && revision <= compacted {
        return Err(KeyspaceError::Compacted.into());
    }
    if revision > current {
        return Err(KeyspaceError::FutureRevision.into());
    }
    // As in etcd, a negative revision means a time before all changes.
    let until = if revision == 0 { current } else { revision.max(-1) };
    // Below the compaction revision, hash only the versions still readable at `until`. If no key exists at `until`,
    // etcd hashes everything that compaction keeps.
    let readable_at = if until >= compacted && has_keys_at(read, until)? { until } else { compacted };
    let mut crc = Crc32c::default();
    crc.update(BUCKET);
    let end = Revision::new(until.saturating_add(1), 0).key();
    read.scan(Space::REVISIONS, KeyRange::new(&[], &end), false, &mut |key, row| {
        let rev = Revision::parse(key)?;
        let change: kv::KeyValue = decode(row)?;
        let is_tombstone = is_tombstone(change.version);
        if rev.main <= compacted && (is_tombstone || !is_newest(read, &change, rev, readable_at)?) {
            return Ok(ControlFlow::Continue(()));
        }
        crc.update(&rev.main.to_be_bytes());
        crc.update(b"_");
        crc.update(&rev.sub.to_be_bytes());
        if is_tombstone {
            crc.update(b"t");
        }
        // The row also has a pointer, which etcd lacks.
        crc.update(&change.encode_to_vec());
        Ok(ControlFlow::Continue(()))
    })?;
    let compact_revision = if compacted == 0 { NEVER_COMPACTED } else { compacted };
    Ok(KeyspaceHash { hash: crc.value(), current_revision: current, compact_revision })
}

fn has_keys_at(read: &dyn Read, revision: i64) -> Result<bool, MvccError> {
    let mut found = false;
    walk_at(read, KeySpan::new(b"", b"\0"), revision, &mut |_, _| {
        found = true;
        Ok::<_, MvccError>(ControlFlow::Break(()))
    })?;
    Ok(found)
}

/// Whether the key has no later version up to `revision`.
fn is_newest(read: &dyn Read, change: &kv::KeyValue, rev: Revision, revision: i64) -> std::io::Result<bool> {
    let newest = put_before(read, &change.key, Revision::new(revision.saturating_add(1), 0))?;
    Ok(newest.is_some_and(|newest| newest.rev == rev))
}

/// CRC-32C (Castagnoli), reflected, as in iSCSI.
struct Crc32c(u32);

const TABLE: [u32; 256] = table();

const fn table() -> [u32; 256] {
    let mut table = [0; 256];
    let mut byte = 0;
    while byte < 256 {
        let mut value = byte as u32;
        let mut bit = 0;
        while bit < 8 {
            value = if value & 1 == 1 { (value >> 1) ^ 0x82f6_3b78 } else { value >> 1 };
            bit += 1;
        }
        table[byte] = value;
        byte += 1;
    }
    table
}

impl Default for Crc32c {
    fn default() -> Self {
        Crc32c(u32::MAX)
    }
}

impl Crc32c {
    fn update(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.0 = (self.0 >> 8) ^ TABLE[((self.0 ^ u32::from(*byte)) & 0xff) as usize];
        }
    }

    fn value(&self) -> u32 {
        !self.0
    }
}
