//! The append streams, one for each pchannel, to its current owner. A stream is opened when it is needed, and reused
//! while the same node owns the pchannel under the same term.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use roost_core::cluster::leader::Leader;
use roost_core::nodes::milvus_channel::{NodeChannel, dial_for_term};
use roost_core::nodes::streaming::Nodes;
use roost_core::pb::messages::Message;
use roost_core::pb::store::{PChannelState, StreamingNode};
use roost_core::pb::streaming::ProduceMessageResponseResult;
use roost_core::state::broadcast::message::pchannel_of;
use roost_core::state::{Command, PChannelCommand};

use super::producer::{Error, Owner, Producer};
use crate::limits;

/// How often an unanswered append looks whether its node still has the channel.
const OWNER_LOOK: Duration = Duration::from_millis(100);

/// The stream of one pchannel. It is locked while it is opened, so that other callers wait for it.
#[derive(Default)]
struct Slot {
    producer: Option<Arc<Producer>>,
    /// The last term that the node rejected and that was reported to the balancer.
    reported: i64,
}

impl Slot {
    /// Closes a stream to an earlier owner, so that no caller waits for its answers.
    fn close_before(&mut self, owner: &Owner) {
        if let Some(outdated) = self.producer.take_if(|producer| producer.owner.term < owner.term) {
            outdated.end();
        }
    }
}

/// The append streams of one leader term.
pub(super) struct Producers {
    leader: Leader,
    nodes: Arc<Nodes>,
    /// Whether each stream has a connection of its own.
    is_separate: bool,
    /// By pchannel. Only existing pchannels have an entry, which bounds the map.
    places: Mutex<BTreeMap<String, Arc<tokio::sync::Mutex<Slot>>>>,
}

impl Producers {
    pub(super) fn new(leader: Leader, nodes: Arc<Nodes>) -> Self {
        Producers { leader, nodes, is_separate: false, places: Mutex::default() }
    }

    /// For messages that must not arrive late. The connection of a stream that was given up is reset, so the kernel
    /// does not deliver its bytes after a partition has healed.
    pub(super) fn with_own_connections(leader: Leader, nodes: Arc<Nodes>) -> Self {
        Producers { is_separate: true, ..Producers::new(leader, nodes) }
    }

    fn connection(&self, owner: &Owner) -> Result<NodeChannel, Error> {
        if !self.is_separate {
            return self.nodes.channel(&owner.node).map_err(|error| owner.broken(error));
        }
        let StreamingNode { server_id, address, .. } = &owner.node;
        let dialed = dial_for_term(self.nodes.cluster(), *server_id, address, limits::NODE_STATUS_WAIT);
        dialed.map_err(|error| owner.broken(error))
    }

    /// Returns the stream to the owner of the vchannel's pchannel.
    pub(super) async fn of(&self, vchannel: &str) -> Result<Arc<Producer>, Error> {
        let owner = self.owner(pchannel_of(vchannel))?;
        let place = self.places.lock().entry(owner.pchannel.clone()).or_default().clone();
        let mut place = place.lock().await;
        if let Some(producer) = &place.producer
            && producer.owner == owner
            && !producer.is_over()
        {
            return Ok(producer.clone());
        }
        place.close_before(&owner);
        place.producer = None;
        match Producer::open(self.connection(&owner)?, owner.clone()).await {
            Ok(producer) => {
                let producer = Arc::new(producer);
                place.producer = Some(producer.clone());
                Ok(producer)
            }
            Err(error) => {
                if error.is_not_owner() && place.reported != owner.term {
                    place.reported = owner.term;
                    self.report(&owner).await;
                }
                Err(error)
            }
        }
    }

    /// Like [`Producers::of`], for an append at once. Nodes obey any caller, so a leader that was paused must not send
    /// what its successor has long followed with other messages.
    pub(super) async fn confirmed(&self, vchannel: &str) -> Result<Arc<Producer>, Error> {
        let producer = self.of(vchannel).await?;
        self.leader.replica().confirm_leader(self.leader.term()).await.map_err(|_| Error::Deposed)?;
        Ok(producer)
    }

    pub(super) async fn append(&self, vchannel: &str, message: Message) -> Result<ProduceMessageResponseResult, Error> {
        let producer = self.confirmed(vchannel).await?;
        producer.answer(producer.send(message).await?).await
    }

    /// Returns when the vchannel's present owner has lost it, or at once if it has none.
    pub(super) async fn moved(&self, vchannel: &str) -> Error {
        let owner = match self.owner(pchannel_of(vchannel)) {
            Ok(owner) => owner,
            Err(error) => return error,
        };
        while self.owner(&owner.pchannel).is_ok_and(|now| now == owner) {
            tokio::time::sleep(OWNER_LOOK).await;
        }
        owner.broken("the node has lost the channel")
    }

    /// Closes the streams of pchannels that have a new owner. While a pchannel moves, its stream stays: the old owner
    /// may still answer, and a message without an answer would be appended twice.
    pub(super) fn recheck(&self) {
        let places: Vec<_> = self.places.lock().values().cloned().collect();
        for place in places {
            // A locked stream is being opened to the current owner.
            let Ok(mut place) = place.try_lock() else { continue };
            let Some(producer) = &place.producer else { continue };
            if let Ok(owner) = self.owner(&producer.owner.pchannel) {
                place.close_before(&owner);
            }
        }
    }

    fn owner(&self, pchannel: &str) -> Result<Owner, Error> {
        let view = self.leader.view()?;
        let row = view.pchannel(pchannel)?;
        let found = row.filter(|row| row.state() == PChannelState::Assigned).and_then(|row| {
            let node = row.node?;
            Some(Owner { pchannel: row.name, term: row.term, access_mode: row.access_mode, node })
        });
        found.ok_or_else(|| Error::NoOwner(pchannel.to_owned()))
    }

    /// Reports to the balancer that a live node does not have the pchannel, so that it is assigned again.
    async fn report(&self, owner: &Owner) {
        let lost = vec![(owner.pchannel.clone(), owner.term)];
        let command = Command::PChannel(PChannelCommand::MarkUnavailable { lost });
        if let Err(error) = self.leader.propose(command).await {
            tracing::warn!(pchannel = owner.pchannel, %error, "could not report a missing pchannel");
        }
    }
}
