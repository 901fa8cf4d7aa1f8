//! Broadcasts: one message for several vchannels, with its acknowledgements.
//!
//! A broadcast is a task. It is PENDING from its submission until every vchannel has acknowledged it and no work is
//! left. Then it is a TOMBSTONE, which serves to recognise late copies. A task that is DONE was swept and has no row.
//!
//! Each task names the resources that it needs, shared or exclusive. Its turn comes when no earlier unfinished task
//! conflicts with it; the order is that of the log (lock.rs). A leader marks a task as *begun* before it appends any
//! message. A task that has not begun can be cancelled without a trace.
//!
//! Changes of the catalogue also create tasks, to notify streaming nodes (outbox.rs). The catalogue stores the
//! positions that the logs return (arrived.rs). A *notice* is such a task for the control channel alone. No node acts
//! on it, so it takes no locks.

mod arrived;
mod command;
mod lock;
pub mod message;
pub(super) mod outbox;
mod replicate;
pub(super) mod start;
mod task;

use std::io;

use roost_raft::kv::Read;
use roost_raft::mutation;

pub use arrived::{PARTITION_ANNOUNCED_SINCE, is_later_copy};
pub use command::{Acked, BroadcastCommand, BroadcastReply, Submit};
pub use lock::{LockName, ResourceKey};
pub(super) use replicate::check_may_change;
pub use replicate::{ReplicatedUpdate, UpdateReplication};
pub(super) use task::adopt;

use super::tables::{
    BROADCAST_MESSAGES, BROADCAST_STATES, BROADCAST_TOTALS, BROADCASTS, REPLICATION, SUBJECT_BROADCASTS,
};
use crate::error::Rejection;
use crate::pb::common::ReplicateConfiguration;
use crate::pb::messages::{CreatePartitionMessageHeader, DropPartitionMessageHeader, MessageType};
use crate::pb::store::{self, BroadcastState};

/// Queries over the broadcast tables. The caller chooses the size of pages.
#[derive(Clone, Copy)]
pub struct BroadcastView<'a> {
    read: &'a dyn Read,
}

impl<'a> BroadcastView<'a> {
    pub fn new(read: &'a dyn Read) -> Self {
        BroadcastView { read }
    }

    pub fn task(&self, id: i64) -> io::Result<Option<store::BroadcastTask>> {
        BROADCASTS.get(self.read, &id)
    }

    /// Returns the task's message while the task is pending.
    pub fn message(&self, id: i64) -> io::Result<Option<store::BroadcastMessage>> {
        BROADCAST_MESSAGES.get(self.read, &id)
    }

    /// Returns the message that would create the collection as it is now.
    pub fn creation(&self, row: &store::Collection) -> io::Result<store::BroadcastMessage> {
        outbox::present_creation(self.read, row)
    }

    /// Returns up to `limit` ids of tasks in a state, ascending, after the id `after`.
    pub fn ids(&self, state: BroadcastState, after: Option<i64>, limit: usize) -> io::Result<Vec<i64>> {
        let state = task::state_key(state);
        let after = after.map(|id| (state, id));
        let page = BROADCAST_STATES.page(self.read, &state, after.as_ref(), limit)?;
        Ok(page.into_iter().map(|((_, id), _)| id).collect())
    }

    pub fn oldest_pending(&self) -> io::Result<Option<store::BroadcastTask>> {
        self.ids(BroadcastState::Pending, None, 1)?.pop().map_or(Ok(None), |id| self.task(id))
    }

    /// Returns up to `limit` tasks in any state by id, after the id `after`.
    pub fn tasks(&self, after: Option<i64>, limit: usize) -> io::Result<Vec<store::BroadcastTask>> {
        let page = BROADCASTS.page(self.read, &(), after.as_ref(), limit)?;
        Ok(page.into_iter().map(|(_, row)| row).collect())
    }

    /// Returns up to `limit` ids of pending tasks about a collection or a database, ascending.
    pub fn about(&self, subject_id: i64, limit: usize) -> io::Result<Vec<i64>> {
        let page = SUBJECT_BROADCASTS.page(self.read, &subject_id, None, limit)?;
        Ok(page.into_iter().map(|((_, id), _)| id).collect())
    }

    /// Returns the pending tasks for the collection's own vchannels, in the order in which they are delivered.
    pub fn undelivered(&self, collection_id: i64) -> io::Result<Vec<store::BroadcastTask>> {
        // One row is cheaper than a scan, and this is the path of every description.
        if self.totals()?.pending == 0 {
            return Ok(Vec::new());
        }
        let mut found = Vec::new();
        for id in self.about(collection_id, usize::MAX)? {
            found.extend(self.task(id)?.filter(store::BroadcastTask::goes_to_shards));
        }
        Ok(found)
    }

    /// Returns the partition that a pending task creates or drops.
    pub fn partition_of(&self, task: &store::BroadcastTask) -> io::Result<Option<i64>> {
        Ok(match task.kind() {
            MessageType::CreatePartition => {
                Some(message::header::<CreatePartitionMessageHeader>(self.read, task.id)?.partition_id)
            }
            MessageType::DropPartition => {
                Some(message::header::<DropPartitionMessageHeader>(self.read, task.id)?.partition_id)
            }
            _ => None,
        })
    }

    /// Whether a pending task gives its collection another schema.
    pub fn changes_schema(&self, task: &store::BroadcastTask) -> io::Result<bool> {
        Ok(task.kind() == MessageType::AlterCollection
            && (mutation::active("describe-behind-alter")
                || outbox::changes_schema(&message::header(self.read, task.id)?)))
    }

    /// Returns the earlier task for which this one waits, or `None` if its turn has come.
    pub fn waits_for(&self, row: &store::BroadcastTask) -> io::Result<Option<i64>> {
        lock::ahead_of(self.read, row)
    }

    /// Returns how the logs are replicated to or from other clusters, or `None` if replication was never configured.
    pub fn replication(&self) -> io::Result<Option<store::Replication>> {
        REPLICATION.get(self.read, &())
    }

    /// Returns the reason why this cluster cannot use a replication configuration, or `None` if it can. `own` is its
    /// name.
    pub fn objection(&self, configuration: &ReplicateConfiguration, own: &str) -> io::Result<Option<Rejection>> {
        replicate::objection(self.read, configuration, own)
    }

    pub fn totals(&self) -> io::Result<store::BroadcastTotals> {
        BROADCAST_TOTALS.get_or_default(self.read, &())
    }
}

impl store::BroadcastTask {
    /// Returns the number of vchannels that have not acknowledged the task.
    pub fn left(&self) -> usize {
        self.channels.iter().filter(|channel| !channel.acked).count()
    }

    pub fn is_pending(&self) -> bool {
        self.state() == BroadcastState::Pending
    }

    pub fn kind(&self) -> MessageType {
        MessageType::try_from(self.message_type).unwrap_or_default()
    }

    /// Returns the resources for which the task takes its turn.
    pub fn locks(&self) -> &[store::ResourceKey] {
        if self.is_notice { &[] } else { &self.keys }
    }

    fn goes_to_shards(&self) -> bool {
        self.channels.iter().any(|channel| !message::is_control_channel(&channel.vchannel))
    }

    /// Returns a number that changes with each broadcast and each of its acknowledgements.
    pub fn step(&self) -> i64 {
        self.id.wrapping_add(i64::from(u32::try_from(self.left()).unwrap_or(u32::MAX)) << u32::BITS)
    }

    /// Tells a caller why it has waited in vain.
    pub fn delay(&self) -> String {
        format!("broadcast {} ({}) has not reached the streaming nodes", self.id, self.kind().as_str_name())
    }
}
