//! A pool of append streams, one per pchannel, each to the current owner. A stream is opened on demand and reused until
//! the owner or the pchannel term (its assignment counter) changes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use roost_cluster::leader::Leader;
use roost_milvus::nodes::milvus_channel::{NodeChannel, dial_for_term};
use roost_milvus::nodes::streaming::StreamingNodeClients;
use roost_raft::injected_bug;
use roost_state_machine::pb::messages::Message;
use roost_state_machine::pb::store::{PChannelState, StreamingNode};
use roost_state_machine::pb::streaming::ProduceMessageResponseResult;
use roost_state_machine::state::streaming::broadcast::message::to_pchannel;
use roost_state_machine::state::streaming::pchannel::MarkUnavailable;

use super::producer::{Owner, ProduceError, Producer};
use crate::limits;

/// How often an in-flight append checks whether its node still owns the channel.
const OWNER_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The stream of one pchannel. The slot stays locked while the stream is being opened, so other callers wait.
#[derive(Default)]
struct Slot {
    producer: Option<Arc<Producer>>,
    /// The last pchannel term that the node rejected and that was reported to the balancer.
    reported_term: i64,
}

impl Slot {
    /// Closes a stream to an earlier owner, so that no caller keeps waiting for its responses.
    fn close_if_stale(&mut self, owner: &Owner) {
        if let Some(outdated) = self.producer.take_if(|producer| producer.owner.term < owner.term) {
            outdated.close();
        }
    }
}

/// The append streams of one Raft leader term.
pub(super) struct ProducerPool {
    leader: Leader,
    nodes: Arc<StreamingNodeClients>,
    /// Whether each stream has a connection of its own.
    is_dedicated: bool,
    /// Whether it appends to the channels that a change of the WAL holds.
    ignores_holds: bool,
    /// By pchannel. Only existing pchannels have an entry, which bounds the map.
    slots: Mutex<BTreeMap<String, Arc<tokio::sync::Mutex<Slot>>>>,
}

impl ProducerPool {
    pub(super) fn new(leader: Leader, nodes: Arc<StreamingNodeClients>) -> Self {
        ProducerPool { leader, nodes, is_dedicated: false, ignores_holds: false, slots: Mutex::default() }
    }

    /// Creates a pool for messages that must not arrive late. Dropping a stream resets its connection, so the kernel
    /// does not deliver buffered bytes after a network partition heals.
    pub(super) fn with_dedicated_connections(leader: Leader, nodes: Arc<StreamingNodeClients>) -> Self {
        ProducerPool { is_dedicated: true, ..ProducerPool::new(leader, nodes) }
    }

    pub(super) fn for_wal_change(leader: Leader, nodes: Arc<StreamingNodeClients>) -> Self {
        ProducerPool { ignores_holds: true, ..ProducerPool::new(leader, nodes) }
    }

    fn connection(&self, owner: &Owner) -> Result<NodeChannel, ProduceError> {
        if !self.is_dedicated {
            return self.nodes.channel(&owner.node).map_err(|error| owner.stream_error(error));
        }
        let StreamingNode { server_id, address, .. } = &owner.node;
        let result = dial_for_term(self.nodes.cluster(), *server_id, address, limits::NODE_STATUS_TIMEOUT);
        result.map_err(|error| owner.stream_error(error))
    }

    /// Returns the stream to the owner of the vchannel's pchannel.
    pub(super) async fn get(&self, vchannel: &str) -> Result<Arc<Producer>, ProduceError> {
        let first_owner = self.owner(to_pchannel(vchannel))?;
        let pchannel = first_owner.pchannel.clone();
        let slot = self.slots.lock().entry(pchannel.clone()).or_default().clone();
        let mut slot = slot.lock().await;
        // The channel may have moved while earlier callers waited for a hung node.
        let owner = if injected_bug::is_active("wait-for-former-owner") { first_owner } else { self.owner(&pchannel)? };
        if let Some(producer) = &slot.producer
            && producer.owner == owner
            && !producer.is_closed()
        {
            return Ok(producer.clone());
        }
        slot.close_if_stale(&owner);
        slot.producer = None;
        let opened = tokio::select! {
            opened = Producer::open(self.connection(&owner)?, owner.clone()) => opened,
            error = self.wait_for_loss(&owner), if !injected_bug::is_active("wait-for-former-owner") => Err(error),
        };
        // `close_stale` has skipped the locked slot.
        match opened.and_then(|producer| self.check_owner(&owner).map(|()| producer)) {
            Ok(producer) => {
                let producer = Arc::new(producer);
                slot.producer = Some(producer.clone());
                Ok(producer)
            }
            Err(error) => {
                if error.is_not_owner() && slot.reported_term != owner.term {
                    slot.reported_term = owner.term;
                    self.report_unavailable(&owner).await;
                }
                Err(error)
            }
        }
    }

    /// Like [`ProducerPool::get`], but confirms leadership; call it right before an append. Nodes accept any caller, so
    /// a paused former leader could otherwise append a stale message after its successor's newer ones.
    pub(super) async fn get_as_leader(&self, vchannel: &str) -> Result<Arc<Producer>, ProduceError> {
        let producer = self.get(vchannel).await?;
        self.leader.raft().confirm_leader(self.leader.term()).await.map_err(|_| ProduceError::NotLeader)?;
        Ok(producer)
    }

    pub(super) async fn append(
        &self,
        vchannel: &str,
        message: Message,
    ) -> Result<ProduceMessageResponseResult, ProduceError> {
        let producer = self.get_as_leader(vchannel).await?;
        producer.recv(producer.send(message).await?).await
    }

    /// Waits until the vchannel's current owner has lost it. Returns immediately if there is no owner.
    pub(super) async fn wait_for_owner_change(&self, vchannel: &str) -> ProduceError {
        match self.owner(to_pchannel(vchannel)) {
            Ok(owner) => self.wait_for_loss(&owner).await,
            Err(error) => error,
        }
    }

    async fn wait_for_loss(&self, owner: &Owner) -> ProduceError {
        loop {
            tokio::time::sleep(OWNER_POLL_INTERVAL).await;
            if let Err(error) = self.check_owner(owner) {
                return error;
            }
        }
    }

    fn check_owner(&self, owner: &Owner) -> Result<(), ProduceError> {
        let is_current = self.owner(&owner.pchannel).is_ok_and(|current| current == *owner);
        if is_current { Ok(()) } else { Err(owner.stream_error("the node has lost the channel")) }
    }

    /// Closes the streams of pchannels that have a new owner. A stream stays open while its pchannel is moving: the old
    /// owner may still respond, and a message without a response would be appended twice.
    pub(super) fn close_stale(&self) {
        let slots: Vec<_> = self.slots.lock().values().cloned().collect();
        for slot in slots {
            // The caller that has locked a slot checks the owner itself.
            let Ok(mut slot) = slot.try_lock() else { continue };
            let Some(producer) = &slot.producer else { continue };
            if let Ok(owner) = self.owner(&producer.owner.pchannel) {
                slot.close_if_stale(&owner);
            }
        }
    }

    fn owner(&self, pchannel: &str) -> Result<Owner, ProduceError> {
        let view = self.leader.view()?;
        let row = view.pchannel(pchannel)?.filter(|row| self.ignores_holds || !row.is_held());
        let owner = row.filter(|row| row.state() == PChannelState::Assigned).and_then(|row| {
            let node = row.node?;
            Some(Owner { pchannel: row.name, term: row.term, access_mode: row.access_mode, node })
        });
        owner.ok_or_else(|| ProduceError::NoOwner(pchannel.to_owned()))
    }

    /// Reports to the balancer that a live node does not have the pchannel, so that it is assigned again.
    async fn report_unavailable(&self, owner: &Owner) {
        let lost = vec![(owner.pchannel.clone(), owner.term)];
        if let Err(error) = self.leader.propose(MarkUnavailable { lost }).await {
            tracing::warn!(pchannel = owner.pchannel, %error, "could not report a missing pchannel");
        }
    }
}
