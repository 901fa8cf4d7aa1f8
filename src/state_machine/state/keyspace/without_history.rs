//! The state without the past of the etcd key space, as a backup stores it.
//!
//! A restore compacts all history ([`super::skip_revisions`]), and under load that is most of the state. What remains
//! here is what a sweep would leave of it. The state hash covers none of the omitted rows.

use std::io;
use std::ops::ControlFlow;

use roost_machine::kv::{KeyRange, Read, Space, Visitor};

use super::rows::{Revision, decode, split_version, unescape};
use crate::pb::store::{ChangeHead, KeyRowHead};
use crate::state::engine::wording;

/// A view that has only the changes from each key's newest revision. It is consistent once all history is compacted.
pub struct WithoutHistory<'a> {
    state: &'a dyn Read,
    /// The sorted revisions of the current keys. They rule out most changes without a read of their key.
    newest: Vec<i64>,
}

impl<'a> WithoutHistory<'a> {
    pub fn new(state: &'a dyn Read) -> io::Result<Self> {
        let mut newest = Vec::new();
        state.scan_uncached(Space::KEYS, KeyRange::ALL, &mut |_, row| {
            newest.push(decode::<KeyRowHead>(row)?.mod_revision);
            Ok(ControlFlow::Continue(()))
        })?;
        newest.sort_unstable();
        Ok(WithoutHistory { state, newest })
    }

    fn keeps(&self, space: Space, key: &[u8], row: &[u8]) -> io::Result<bool> {
        match space {
            Space::REVISIONS => self.is_newest(Revision::parse(key)?, || Ok(decode::<ChangeHead>(row)?.key)),
            Space::VERSIONS if wording::to_row_key(space, key).is_none() => {
                let (escaped, rev) = split_version(key)?;
                self.is_newest(rev, || unescape(escaped))
            }
            _ => Ok(true),
        }
    }

    fn is_newest(&self, rev: Revision, key: impl FnOnce() -> io::Result<Vec<u8>>) -> io::Result<bool> {
        if self.newest.binary_search(&rev.main).is_err() {
            return Ok(false);
        }
        let Some(current) = self.state.get(Space::KEYS, &key()?)? else { return Ok(false) };
        Ok(decode::<KeyRowHead>(&current)?.mod_revision == rev.main)
    }

    fn visit_kept(&self, space: Space, key: &[u8], row: &[u8], visit: &mut Visitor<'_>) -> io::Result<ControlFlow<()>> {
        if self.keeps(space, key, row)? { visit(key, row) } else { Ok(ControlFlow::Continue(())) }
    }
}

impl Read for WithoutHistory<'_> {
    fn get(&self, space: Space, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        let Some(row) = self.state.get(space, key)? else { return Ok(None) };
        Ok(self.keeps(space, key, &row)?.then_some(row))
    }

    fn scan(&self, space: Space, range: KeyRange<'_>, reverse: bool, visit: &mut Visitor<'_>) -> io::Result<()> {
        self.state.scan(space, range, reverse, &mut |key, row| self.visit_kept(space, key, row, visit))
    }

    fn scan_uncached(&self, space: Space, range: KeyRange<'_>, visit: &mut Visitor<'_>) -> io::Result<()> {
        self.state.scan_uncached(space, range, &mut |key, row| self.visit_kept(space, key, row, visit))
    }
}
