//! Notifies a removed node of its removal. Raft log entries carry no timestamp, so each member records the time on its
//! own disk. It includes that time when rejecting the removed node's vote request, and the node stops campaigning.

use std::io;
use std::time::{Duration, SystemTime};

use tokio::sync::watch;

use crate::codec;
use crate::kv::{Batch, Read, Space};
use crate::storage::engine::Engine;
use crate::types::NodeId;

/// The cluster has removed this node permanently.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NodeRemoval {
    /// The removal time, if any member has recorded it.
    pub at: Option<SystemTime>,
}

fn key(node: NodeId) -> Vec<u8> {
    [&b"removed/"[..], &node.to_be_bytes()].concat()
}

/// Records the current time as a member's removal time, unless one is already recorded.
pub(super) fn record_time(engine: &dyn Engine, node: NodeId) -> io::Result<()> {
    if removed_ms(engine, node)?.is_some() {
        return Ok(());
    }
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    let mut batch = Batch::default();
    batch.put(Space::META, key(node), codec::encode(&u64::try_from(now.as_millis()).unwrap_or(u64::MAX))?);
    engine.write(batch)
}

/// Returns when a member was removed, in milliseconds since the epoch, if this node has recorded it.
pub(crate) fn removed_ms(read: &dyn Read, node: NodeId) -> io::Result<Option<u64>> {
    read.get(Space::META, &key(node))?.map(|bytes| codec::decode(&bytes)).transpose()
}

/// Records this node's removal, which a peer reported when it rejected a call.
pub(crate) fn on_rejection(removal: &watch::Sender<Option<NodeRemoval>>, removed_ms: Option<u64>) {
    let at = removed_ms.map(|ms| SystemTime::UNIX_EPOCH + Duration::from_millis(ms));
    removal.send_if_modified(|removal| {
        let is_new = removal.is_none_or(|removal| removal.at.is_none() && at.is_some());
        if is_new {
            *removal = Some(NodeRemoval { at });
        }
        is_new
    });
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::mem::MemEngine;

    #[test]
    fn the_first_recorded_removal_time_is_kept() {
        let engine = MemEngine::default();
        assert_eq!(removed_ms(&engine, 3).unwrap(), None);
        record_time(&engine, 3).unwrap();
        let first = removed_ms(&engine, 3).unwrap().unwrap();
        std::thread::sleep(Duration::from_millis(2));
        record_time(&engine, 3).unwrap();
        assert_eq!((removed_ms(&engine, 3).unwrap(), removed_ms(&engine, 4).unwrap()), (Some(first), None));

        let removal = watch::Sender::new(None);
        on_rejection(&removal, None);
        assert_eq!(*removal.borrow(), Some(NodeRemoval { at: None }));
        on_rejection(&removal, Some(5));
        on_rejection(&removal, Some(6));
        assert_eq!(
            *removal.borrow(),
            Some(NodeRemoval { at: Some(SystemTime::UNIX_EPOCH + Duration::from_millis(5)) })
        );
    }
}
