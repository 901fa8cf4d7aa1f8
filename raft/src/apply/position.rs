//! How far the log has been applied. The position is written in the same batch as the rows, so they cannot disagree.

use std::io;

use super::StateHash;
use crate::codec;
use crate::kv::{Batch, Read, Space};
use crate::record::{self, StableFormat};
use crate::types::{LogId, StoredMembership};

const APPLIED_KEY: &[u8] = b"applied";
const MEMBERSHIP_KEY: &[u8] = b"membership";
const HASH_KEY: &[u8] = b"hash";

/// The last applied entry, the membership at that entry, and the hash of all replicated rows.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AppliedPosition {
    pub applied: Option<LogId>,
    pub membership: StoredMembership,
    pub hash: StateHash,
}

impl AppliedPosition {
    pub fn read(view: &dyn Read) -> io::Result<Self> {
        fn read_meta<T: StableFormat + Default>(view: &dyn Read, key: &[u8]) -> io::Result<T> {
            view.get(Space::META, key)?.map_or_else(|| Ok(T::default()), |bytes| record::decode(&bytes))
        }
        let hash = view.get(Space::META, HASH_KEY)?.map(|bytes| codec::decode(&bytes)).transpose()?.unwrap_or_default();
        Ok(AppliedPosition {
            applied: read_meta(view, APPLIED_KEY)?,
            membership: read_meta(view, MEMBERSHIP_KEY)?,
            hash,
        })
    }

    /// Returns the index of the last applied entry, or 0.
    pub fn index(&self) -> u64 {
        self.applied.map_or(0, |id| id.index())
    }

    /// Adds the position to the batch that advances the state to it.
    pub fn put(&self, batch: &mut Batch) -> io::Result<()> {
        batch.put(Space::META, MEMBERSHIP_KEY, record::encode(&self.membership)?);
        self.put_progress(batch)
    }

    /// Like [`Self::put`], but skips an unchanged membership, which is the largest row and rarely changes.
    pub fn put_changes(&self, previous: &AppliedPosition, batch: &mut Batch) -> io::Result<()> {
        if self.membership == previous.membership { self.put_progress(batch) } else { self.put(batch) }
    }

    fn put_progress(&self, batch: &mut Batch) -> io::Result<()> {
        batch.put(Space::META, APPLIED_KEY, record::encode(&self.applied)?);
        batch.put(Space::META, HASH_KEY, codec::encode(&self.hash)?);
        Ok(())
    }
}
