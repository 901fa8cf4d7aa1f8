//! Read-only queries over the broadcast tables.

use std::io;

use roost_machine::injected_bug;
use roost_machine::kv::Read;

use super::replicate::config;
use super::{lock, message, outbox, task};
use crate::error::Rejection;
use crate::pb::common::ReplicateConfiguration;
use crate::pb::messages::{CreatePartitionMessageHeader, DropPartitionMessageHeader, MessageType};
use crate::pb::store;
use crate::pb::store::BroadcastState;
use crate::state::engine::tables::{
    BROADCAST_MESSAGES, BROADCAST_STATES, BROADCAST_TOTALS, BROADCASTS, REPLICATION, SUBJECT_BROADCASTS,
};

/// The caller chooses the page size.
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

    /// Builds a CreateCollection message from the collection's current state.
    pub fn create_collection_message(&self, row: &store::Collection) -> io::Result<store::BroadcastMessage> {
        outbox::create_collection_message(self.read, row)
    }

    /// Returns up to `limit` ids of the tasks in `state`, in ascending order, starting after `after`.
    pub fn ids(&self, state: BroadcastState, after: Option<i64>, limit: usize) -> io::Result<Vec<i64>> {
        let state = task::state_key(state);
        let after = after.map(|id| (state, id));
        let page = BROADCAST_STATES.page(self.read, &state, after.as_ref(), limit)?;
        Ok(page.into_iter().map(|((_, id), _)| id).collect())
    }

    pub fn oldest_pending(&self) -> io::Result<Option<store::BroadcastTask>> {
        self.ids(BroadcastState::Pending, None, 1)?.pop().map_or(Ok(None), |id| self.task(id))
    }

    /// Returns up to `limit` tasks in id order, starting after `after`.
    pub fn tasks(&self, after: Option<i64>, limit: usize) -> io::Result<Vec<store::BroadcastTask>> {
        BROADCASTS.rows(self.read, &(), after.as_ref(), limit)
    }

    /// Returns up to `limit` ids of the pending tasks for a collection or database, in ascending order.
    pub fn pending_ids_for(&self, subject_id: i64, limit: usize) -> io::Result<Vec<i64>> {
        let page = SUBJECT_BROADCASTS.page(self.read, &subject_id, None, limit)?;
        Ok(page.into_iter().map(|((_, id), _)| id).collect())
    }

    /// Returns the pending tasks for the collection's own vchannels, in the order in which they are delivered. A drop
    /// that awaits its flush is not due yet, and so is left out.
    pub fn undelivered(&self, collection_id: i64) -> io::Result<Vec<store::BroadcastTask>> {
        // Fast path: every DescribeCollection gets here, and reading one row is cheaper than a scan.
        if self.totals()?.pending == 0 {
            return Ok(Vec::new());
        }
        let mut tasks = Vec::new();
        for id in self.pending_ids_for(collection_id, usize::MAX)? {
            tasks.extend(self.task(id)?.filter(|task| task.targets_shards() && !task.awaits_flush));
        }
        Ok(tasks)
    }

    /// Returns the partition that a pending task creates or drops.
    pub fn partition_id(&self, task: &store::BroadcastTask) -> io::Result<Option<i64>> {
        Ok(match task.kind() {
            MessageType::CreatePartition => {
                Some(message::read_header::<CreatePartitionMessageHeader>(self.read, task.id)?.partition_id)
            }
            MessageType::DropPartition => {
                Some(message::read_header::<DropPartitionMessageHeader>(self.read, task.id)?.partition_id)
            }
            _ => None,
        })
    }

    /// Whether a pending task changes its collection's schema.
    pub fn changes_schema(&self, task: &store::BroadcastTask) -> io::Result<bool> {
        Ok(task.kind() == MessageType::AlterCollection
            && (injected_bug::is_active("describe-behind-alter")
                || outbox::changes_schema(&message::read_header(self.read, task.id)?)))
    }

    /// Returns an earlier task that blocks this one, or `None` if this task may start.
    pub fn blocked_by(&self, row: &store::BroadcastTask) -> io::Result<Option<i64>> {
        lock::find_blocker(self.read, row)
    }

    /// Returns the cross-cluster WAL replication state, or `None` if replication was never configured.
    pub fn replication(&self) -> io::Result<Option<store::Replication>> {
        REPLICATION.get(self.read, &())
    }

    /// Returns why the configuration is invalid for this cluster, named `cluster_id`, or `None` if it is valid.
    pub fn validate_replicate_config(
        &self,
        configuration: &ReplicateConfiguration,
        cluster_id: &str,
    ) -> io::Result<Option<Rejection>> {
        config::validate(self.read, configuration, cluster_id)
    }

    pub fn totals(&self) -> io::Result<store::BroadcastTotals> {
        BROADCAST_TOTALS.get_or_default(self.read, &())
    }
}

impl store::BroadcastTask {
    /// Returns the number of vchannels that have not acknowledged the task.
    pub fn unacked(&self) -> usize {
        self.channels.iter().filter(|channel| !channel.acked).count()
    }

    pub fn is_pending(&self) -> bool {
        self.state() == BroadcastState::Pending
    }

    pub fn kind(&self) -> MessageType {
        MessageType::try_from(self.message_type).unwrap_or_default()
    }

    /// Returns the resources that the task locks. A notice only lists its `keys` in the message header.
    pub fn locks(&self) -> &[store::ResourceKey] {
        if self.is_notice { &[] } else { &self.keys }
    }

    pub(super) fn targets_shards(&self) -> bool {
        self.channels.iter().any(|channel| !message::is_control_channel(&channel.vchannel))
    }

    /// Returns an opaque progress token, which differs between tasks and changes with each acknowledgement.
    pub fn progress(&self) -> i64 {
        self.id.wrapping_add(i64::from(u32::try_from(self.unacked()).unwrap_or(u32::MAX)) << u32::BITS)
    }

    /// Returns the error detail for a caller that timed out waiting for this task.
    pub fn timeout_reason(&self) -> String {
        let state = match self.kind() {
            _ if self.awaits_flush => "waits for a flush by",
            MessageType::CreatePartition if !self.begun => "waits for the query nodes, or has not reached",
            _ => "has not reached",
        };
        format!("broadcast {} ({}) {state} the streaming nodes", self.id, self.kind().as_str_name())
    }
}
