//! Selects the rows of a backup: all but the past of the etcd key space.
//!
//! A restore compacts all history ([`super::skip_revisions`]), and under load that is most of the state. What remains
//! is what a sweep would leave of it. The state hash covers none of the omitted rows.

use std::collections::BTreeSet;
use std::io;

use roost_machine::kv::{Read, Space};

use super::rows::{Revision, decode, key_space, split_version, unescape};
use crate::pb::store::{ChangeHead, KeyRowHead};
use crate::state::engine::wording;

/// Keeps only the changes from each key's newest revision. The result is consistent once all history is compacted.
pub struct HistoryFilter<'a> {
    state: &'a dyn Read,
    /// The revisions of the current keys. They rule out most changes without a read of their key.
    newest: BTreeSet<i64>,
    /// Keys that a live move has adopted have their change at this revision, and not at the one that they report.
    adopted_at: i64,
}

impl<'a> HistoryFilter<'a> {
    pub fn new(state: &'a dyn Read) -> Self {
        HistoryFilter { state, newest: BTreeSet::new(), adopted_at: 0 }
    }

    /// Must get all rows of the state, in the order of [`Space::REPLICATED`].
    pub fn keeps(&mut self, space: Space, key: &[u8], row: &[u8]) -> io::Result<bool> {
        match space {
            Space::KEYS => {
                if self.newest.is_empty() {
                    self.adopted_at = key_space(self.state)?.adopted_at;
                }
                self.newest.insert(decode::<KeyRowHead>(row)?.mod_revision);
                Ok(true)
            }
            Space::REVISIONS => self.is_newest(Revision::parse(key)?, || Ok(decode::<ChangeHead>(row)?.key)),
            Space::VERSIONS if wording::to_row_key(space, key).is_none() => {
                let (escaped, rev) = split_version(key)?;
                self.is_newest(rev, || unescape(escaped))
            }
            _ => Ok(true),
        }
    }

    fn is_newest(&self, rev: Revision, key: impl FnOnce() -> io::Result<Vec<u8>>) -> io::Result<bool> {
        if rev.main != self.adopted_at && !self.newest.contains(&rev.main) {
            return Ok(false);
        }
        let Some(current) = self.state.get(Space::KEYS, &key()?)? else { return Ok(false) };
        let newest = decode::<KeyRowHead>(&current)?.mod_revision;
        Ok(newest == rev.main || (newest < rev.main && rev.main == self.adopted_at))
    }
}
