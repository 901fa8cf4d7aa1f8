//! An unfinished broadcast (a DDL or DCL message for the WALs of several vchannels), as Milvus stores it in etcd.

use prost::Message;
use roost_milvus::schema;
use roost_state_machine::pb::messages::{self, BroadcastHeader, MessageType, ResourceKey};
use roost_state_machine::pb::migration::Broadcast;
use roost_state_machine::pb::store;
use roost_state_machine::pb::streaming::{AckedCheckpoint, BroadcastTask, BroadcastTaskState};
use roost_state_machine::state::engine::limits::MAX_BROADCAST_BYTES;
use roost_state_machine::state::streaming::broadcast::message::{
    self, BROADCAST_HEADER, HEADER, REPLICATE_HEADER, TYPE,
};

use crate::keys::KvEntry;
use crate::{MigrationError, Result};

pub(super) const TASKS: &str = "streamingcoord-meta/broadcast-task/";

/// The result of replaying a task. Each `String` describes the affected object for the report.
pub(super) enum Outcome {
    Finished(String),
    /// The keys are updated, but the message must still reach the WALs of the collection with this id.
    NeedsAppend(String, i64),
    /// No key or node was affected, and the client never received a success response.
    Discarded(String),
    /// The text says why Roost cannot finish the task.
    Refused(&'static str),
}

/// The property that marks a message with an encrypted payload.
const CIPHER_HEADER: &str = "_ch";

pub(super) struct Task {
    pub id: i64,
    key: String,
    state: BroadcastTaskState,
    message_type: i32,
    message: messages::Message,
    broadcast: BroadcastHeader,
    /// In the order of the header's vchannels. A time tick of 0 means that the vchannel has not acknowledged.
    checkpoints: Vec<AckedCheckpoint>,
}

impl Task {
    pub(super) fn new(entry: &KvEntry, stored: BroadcastTask) -> Result<Self> {
        let state = stored.state();
        let message = stored.message.ok_or_else(|| entry.damaged("it has no message"))?;
        let message_type = message.properties.get(TYPE).and_then(|text| text.parse().ok());
        let message_type = message_type.ok_or_else(|| entry.damaged("its message has no type"))?;
        let [id] = entry.ids()?;
        let broadcast = message.properties.get(BROADCAST_HEADER).and_then(|text| message::decode_header(text));
        let id_matches = |header: &BroadcastHeader| i64::try_from(header.broadcast_id) == Ok(id) && id > 0;
        let broadcast = broadcast.filter(id_matches).ok_or_else(|| entry.damaged("it lacks its broadcast header"))?;
        let mut checkpoints = stored.acked_checkpoints;
        checkpoints.resize(broadcast.vchannels.len(), AckedCheckpoint::default());
        Ok(Task { id, key: entry.key.clone(), state, message_type, message, broadcast, checkpoints })
    }

    pub(super) fn kind(&self) -> MessageType {
        MessageType::try_from(self.message_type).unwrap_or_default()
    }

    pub(super) fn name(&self) -> String {
        match self.kind() {
            MessageType::Unknown => format!("broadcast {} (type {})", self.id, self.message_type),
            kind => format!("broadcast {} ({})", self.id, kind.as_str_name()),
        }
    }

    /// Returns a reason, independent of the message type, why Roost cannot finish the task.
    pub(super) fn blocker(&self) -> Option<&'static str> {
        let properties = &self.message.properties;
        if self.state == BroadcastTaskState::Replicated || properties.contains_key(REPLICATE_HEADER) {
            return Some("it comes from another cluster");
        }
        if self.state == BroadcastTaskState::Unknown {
            return Some("Roost does not know its state");
        }
        if properties.contains_key(CIPHER_HEADER) {
            return Some("its message is encrypted");
        }
        let body = match self.kind() {
            MessageType::CreateCollection => Some("milvus.proto.msg.CreateCollectionRequest"),
            MessageType::AlterCollection => Some("milvus.proto.messages.AlterCollectionMessageBody"),
            _ => None,
        };
        if body.is_some_and(|name| schema::check_stored(&self.message.payload, name).is_err()) {
            return Some("its schema has a part that Roost does not support");
        }
        (self.message.encoded_len() > MAX_BROADCAST_BYTES).then_some("its message is too large for Roost")
    }

    pub(super) fn header<H: Message + Default>(&self) -> Result<H> {
        self.required(self.message.properties.get(HEADER).and_then(|text| message::decode_header(text)), "header")
    }

    pub(super) fn body<B: Message + Default>(&self) -> Result<B> {
        self.required(B::decode(self.message.payload.as_slice()).ok(), "body")
    }

    /// Returns a part of the message that Milvus always writes.
    pub(super) fn required<T>(&self, part: Option<T>, name: &str) -> Result<T> {
        part.ok_or_else(|| self.missing_error(name))
    }

    fn missing_error(&self, name: &str) -> MigrationError {
        MigrationError::damaged(&self.key, format!("its message has no valid {name}"))
    }

    /// Whether all vchannels have acknowledged. Milvus does not start to update its keys before then.
    pub(super) fn is_acked(&self) -> bool {
        self.checkpoints.iter().all(|checkpoint| checkpoint.time_tick > 0)
    }

    /// Returns the message's time tick in a vchannel, if that vchannel has acknowledged.
    pub(super) fn time_tick_in(&self, vchannel: &str) -> Option<u64> {
        let (_, checkpoint) =
            self.broadcast.vchannels.iter().zip(&self.checkpoints).find(|(name, _)| *name == vchannel)?;
        Some(checkpoint.time_tick).filter(|time| *time > 0)
    }

    /// Returns the change's timestamp, which Milvus takes from the control channel. Falls back to the broadcast id,
    /// because a Milvus id is roughly the timestamp of its allocation.
    pub(super) fn timestamp(&self) -> u64 {
        let control = self.broadcast.vchannels.iter().find(|vchannel| message::is_control_channel(vchannel));
        control.and_then(|control| self.time_tick_in(control)).unwrap_or(self.id.unsigned_abs())
    }

    pub(super) fn into_record(self, collection_id: i64) -> Broadcast {
        let Task { id, message_type, message, broadcast, checkpoints, .. } = self;
        let properties = message.properties.into_iter().filter(|(key, _)| key != BROADCAST_HEADER);
        let properties = properties.map(|(key, value)| store::Property { key, value }).collect();
        Broadcast {
            id,
            message_type,
            collection_id,
            channels: broadcast.vchannels.into_iter().zip(checkpoints).map(to_channel).collect(),
            keys: broadcast.resource_keys.into_iter().map(to_resource_key).collect(),
            ack_sync_up: broadcast.ack_sync_up,
            message: Some(store::BroadcastMessage { payload: message.payload, properties }),
        }
    }
}

fn to_channel((vchannel, checkpoint): (String, AckedCheckpoint)) -> store::BroadcastChannel {
    store::BroadcastChannel { vchannel, acked: checkpoint.time_tick > 0, checkpoint: checkpoint.encode_to_vec() }
}

fn to_resource_key(key: ResourceKey) -> store::ResourceKey {
    store::ResourceKey { domain: key.domain.unsigned_abs(), key: key.key, shared: key.shared }
}
