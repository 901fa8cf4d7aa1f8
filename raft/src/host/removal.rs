//! Notifies a removed node of its removal. The log has no time, so each member records the time on its own disk. It
//! sends the time when it rejects a vote of the removed node, which then stops campaigning.

use std::collections::BTreeSet;
use std::io;
use std::time::{Duration, SystemTime};

use tokio::sync::watch;

use super::start::HostCore;
use crate::codec;
use crate::kv::{Batch, Read, Space};
use crate::machine::Machine;
use crate::storage::engine::Engine;
use crate::types::NodeId;

/// The cluster has removed this node permanently.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Removal {
    /// The time that a member noted, if any did.
    pub at: Option<SystemTime>,
}

fn key(node: NodeId) -> Vec<u8> {
    [&b"removed/"[..], &node.to_be_bytes()].concat()
}

/// Notes the current time as that of a member's removal, unless there is a note.
fn note(engine: &dyn Engine, node: NodeId) -> io::Result<()> {
    if removed_ms(engine, node)?.is_some() {
        return Ok(());
    }
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    let mut batch = Batch::default();
    batch.put(Space::META, key(node), codec::encode(&u64::try_from(now.as_millis()).unwrap_or(u64::MAX))?);
    engine.write(batch)
}

/// Returns when a member was removed, in milliseconds since the epoch, if this node has noted it.
pub(crate) fn removed_ms(read: &dyn Read, node: NodeId) -> io::Result<Option<u64>> {
    read.get(Space::META, &key(node))?.map(|bytes| codec::decode(&bytes)).transpose()
}

impl<M: Machine> HostCore<M> {
    /// Contains the removal of this node once a member has reported it.
    pub fn removal(&self) -> watch::Receiver<Option<Removal>> {
        self.transport.removal().subscribe()
    }

    pub(super) fn note_removal(&self, node: NodeId) -> io::Result<()> {
        note(self.shared.engine.as_ref(), node)
    }

    /// Notes the removal of each node that has left `members`.
    pub(super) fn check_removals(&self, members: &mut BTreeSet<NodeId>) -> io::Result<()> {
        let now: BTreeSet<NodeId> = self.members().into_iter().map(|(id, _)| id).collect();
        members.difference(&now).try_for_each(|gone| self.note_removal(*gone))?;
        *members = now;
        Ok(())
    }
}

/// Records what a peer reported with a rejection.
pub(crate) fn learn(known: &watch::Sender<Option<Removal>>, removed_ms: Option<u64>) {
    let at = removed_ms.map(|ms| SystemTime::UNIX_EPOCH + Duration::from_millis(ms));
    known.send_if_modified(|known| {
        let news = known.is_none_or(|known| known.at.is_none() && at.is_some());
        if news {
            *known = Some(Removal { at });
        }
        news
    });
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::mem::MemEngine;

    #[test]
    fn the_first_note_and_the_first_time_count() {
        let engine = MemEngine::default();
        assert_eq!(removed_ms(&engine, 3).unwrap(), None);
        note(&engine, 3).unwrap();
        let first = removed_ms(&engine, 3).unwrap().unwrap();
        std::thread::sleep(Duration::from_millis(2));
        note(&engine, 3).unwrap();
        assert_eq!((removed_ms(&engine, 3).unwrap(), removed_ms(&engine, 4).unwrap()), (Some(first), None));

        let known = watch::Sender::new(None);
        learn(&known, None);
        assert_eq!(*known.borrow(), Some(Removal { at: None }));
        learn(&known, Some(5));
        learn(&known, Some(6));
        assert_eq!(*known.borrow(), Some(Removal { at: Some(SystemTime::UNIX_EPOCH + Duration::from_millis(5)) }));
    }
}
