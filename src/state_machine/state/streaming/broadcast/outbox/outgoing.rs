//! A message on its way into the outbox.

use std::io;

use roost_machine::kv::Read;

use super::collection;
use super::pending::has_pending_create;
use crate::pb::messages::MessageType;
use crate::pb::store;
use crate::state::engine::tables::{COLLECTIONS, DATABASES, STREAMING};
use crate::state::streaming::broadcast::lock::ResourceKey;
use crate::state::streaming::broadcast::message;
use crate::state::streaming::broadcast::submit::SubmitBroadcast;
use crate::state::streaming::broadcast::task::{self, TaskOrigin};
use crate::state::{ApplyError, CommandContext};

/// Returns the control channel, or `None` if there was never a streaming node.
pub(super) fn control_channel(read: &dyn Read) -> io::Result<Option<String>> {
    let streaming = STREAMING.get_or_default(read, &())?;
    Ok(streaming.ever_enabled.then(|| message::control_channel(&streaming.control_channel)))
}

pub(super) struct Outgoing {
    pub kind: MessageType,
    pub properties: Vec<(String, String)>,
    pub payload: Vec<u8>,
    pub vchannels: Vec<String>,
    pub keys: Vec<ResourceKey>,
    /// The id of the object that the message is about, as in `store.BroadcastTask`.
    pub subject_id: i64,
    pub is_drop: bool,
    pub is_create: bool,
    pub is_backfill: bool,
    pub ack_sync_up: bool,
}

impl Outgoing {
    pub(super) fn new(kind: MessageType, header: &impl prost::Message, body: &impl prost::Message) -> Self {
        Outgoing {
            kind,
            properties: message::properties(kind, header),
            payload: body.encode_to_vec(),
            vchannels: Vec::new(),
            keys: Vec::new(),
            subject_id: 0,
            is_drop: false,
            is_create: false,
            is_backfill: false,
            ack_sync_up: false,
        }
    }

    /// Whether nodes must already know the collection to accept this message.
    fn requires_collection(&self) -> bool {
        let targets_shards = self.vchannels.iter().any(|vchannel| !message::is_control_channel(vchannel));
        targets_shards && !matches!(self.kind, MessageType::CreateCollection | MessageType::DropCollection)
    }

    pub(super) fn send(self, ctx: &mut CommandContext<'_, '_>) -> Result<(), ApplyError> {
        self.enqueue(ctx)?;
        Ok(())
    }

    /// Returns the id of the broadcast.
    pub(super) fn enqueue(self, ctx: &mut CommandContext<'_, '_>) -> Result<i64, ApplyError> {
        if self.requires_collection() {
            ensure_backfilled(ctx, self.subject_id)?;
        }
        let Outgoing { subject_id, is_drop, is_create, is_backfill, .. } = self;
        let Outgoing { kind, properties, payload, vchannels, keys, ack_sync_up, .. } = self;
        let submit = SubmitBroadcast { message_type: kind.into(), payload, properties, vchannels, keys, ack_sync_up };
        task::insert(ctx, &submit, &TaskOrigin::Catalog { subject_id, is_drop, is_create, is_backfill })
    }
}

/// Backfills CreateCollection ahead of another message, if the leader has not done so yet. A node rejects a schema
/// change or truncation of an unknown collection, and the create would be blocked behind that message forever.
fn ensure_backfilled(ctx: &mut CommandContext<'_, '_>, collection_id: i64) -> Result<(), ApplyError> {
    if !ctx.rules.backfills_creation_first() || STREAMING.get_or_default(ctx.txn, &())?.announced {
        return Ok(());
    }
    let (Some(control), Some(row)) = (control_channel(ctx.txn)?, COLLECTIONS.get(ctx.txn, &collection_id)?) else {
        return Ok(());
    };
    if needs_backfill(ctx, &row)? && row.is_safe_for_wal(ctx.txn, ctx.rules)? {
        collection::backfill_create(ctx, &control, &row)?;
    }
    Ok(())
}

pub(super) fn needs_backfill(ctx: &CommandContext<'_, '_>, row: &store::Collection) -> io::Result<bool> {
    let is_live = row.state == i32::from(store::CollectionState::Created);
    Ok(is_live && row.start_positions.len() < row.vchannels.len() && !has_pending_create(ctx, row.id)?)
}

/// Returns an empty name if the database was dropped.
pub(super) fn database_name(read: &dyn Read, id: i64) -> io::Result<String> {
    Ok(DATABASES.get(read, &id)?.map(|row| row.name).unwrap_or_default())
}
