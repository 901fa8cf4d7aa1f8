//! The log position of the state. It is written in the same batch as the rows, so the two cannot disagree.

use std::io;

use super::hash::StateHash;
use crate::codec;
use crate::kv::{Batch, Read, Space};
use crate::record::{self, Recorded};
use crate::types::{LogId, StoredMembership};

const APPLIED: &[u8] = b"applied";
const MEMBERSHIP: &[u8] = b"membership";
const HASH: &[u8] = b"hash";

/// The last applied entry, the membership in force there, and the hash of all replicated rows.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Position {
    pub applied: Option<LogId>,
    pub membership: StoredMembership,
    pub hash: StateHash,
}

impl Position {
    /// Reads the position that belongs to `view`.
    pub fn read(view: &dyn Read) -> io::Result<Self> {
        fn fact<T: Recorded + Default>(view: &dyn Read, key: &[u8]) -> io::Result<T> {
            view.get(Space::META, key)?.map_or_else(|| Ok(T::default()), |bytes| record::decode(&bytes))
        }
        let hash = view.get(Space::META, HASH)?.map(|bytes| codec::decode(&bytes)).transpose()?.unwrap_or_default();
        Ok(Position { applied: fact(view, APPLIED)?, membership: fact(view, MEMBERSHIP)?, hash })
    }

    /// Returns the index of the last applied entry, or 0.
    pub fn index(&self) -> u64 {
        self.applied.map_or(0, |id| id.index())
    }

    /// Adds the position to the batch that brings the state there.
    pub fn put(&self, batch: &mut Batch) -> io::Result<()> {
        batch.put(Space::META, MEMBERSHIP, record::encode(&self.membership)?);
        self.put_progress(batch)
    }

    /// Does the same, but skips the membership if it is unchanged since `before`. It rarely changes, and it is the
    /// longest row.
    pub fn put_after(&self, before: &Position, batch: &mut Batch) -> io::Result<()> {
        if self.membership == before.membership { self.put_progress(batch) } else { self.put(batch) }
    }

    fn put_progress(&self, batch: &mut Batch) -> io::Result<()> {
        batch.put(Space::META, APPLIED, record::encode(&self.applied)?);
        batch.put(Space::META, HASH, codec::encode(&self.hash)?);
        Ok(())
    }
}
