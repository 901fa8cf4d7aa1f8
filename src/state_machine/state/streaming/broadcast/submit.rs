//! Creates a broadcast task for a caller's message, or takes one over from Milvus.

use std::collections::BTreeSet;
use std::fmt;

use roost_machine::kv::Read;
use serde::{Deserialize, Serialize};

use super::ack::AckBroadcast;
use super::lock::ResourceKey;
use super::message::to_pchannel;
use super::replicate::config::check_primary;
use super::task::{TaskOrigin, message_size};
use super::{Submitted, task};
use crate::error::Rejection;
use crate::state::catalog::channel::ChannelNames;
use crate::state::catalog::name;
use crate::state::engine::limits::{
    MAX_BROADCAST_BYTES, MAX_BROADCAST_CHANNELS, MAX_BROADCAST_NAME_BYTES, MAX_PROPERTIES, MAX_RESOURCE_KEYS,
    MAX_SYNC_UP_CHANNELS,
};
use crate::state::engine::tables::BROADCASTS;
use crate::state::streaming::pchannel;
use crate::state::{Apply, ApplyError, CommandContext, Flags};

/// Submits a message for broadcast to several vchannels.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SubmitBroadcast {
    /// A `messages.MessageType`.
    pub message_type: i32,
    pub payload: Vec<u8>,
    /// The properties without the broadcast header, which is built from the following fields.
    pub properties: Vec<(String, String)>,
    pub vchannels: Vec<String>,
    pub keys: Vec<ResourceKey>,
    /// Whether a vchannel acknowledges only once a node has consumed the message, rather than on append.
    pub ack_sync_up: bool,
}

impl Apply for SubmitBroadcast {
    const NAME: &'static str = "submit_broadcast";
    type Reply = Submitted;

    fn flags(&self) -> Flags {
        Flags::empty()
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<Submitted, ApplyError> {
        validate(self)?;
        check_primary(ctx)?;
        check_channels(ctx.txn, self)?;
        let id = task::insert(ctx, self, &TaskOrigin::Caller)?;
        Ok(Submitted { id })
    }
}

impl fmt::Display for SubmitBroadcast {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let SubmitBroadcast { message_type, vchannels, payload, .. } = self;
        write!(f, "submit broadcast type={message_type} vchannels={} bytes={}", vchannels.len(), payload.len())
    }
}

/// Takes over a task that Milvus' coordinator has begun. `acks` are the acknowledgements that it had received.
pub(crate) fn adopt(
    ctx: &mut CommandContext<'_, '_>,
    command: &SubmitBroadcast,
    subject_id: i64,
    acks: &AckBroadcast,
) -> Result<(), ApplyError> {
    validate(command)?;
    check_channels(ctx.txn, command)?;
    let id = acks.id;
    if id <= 0 || BROADCASTS.get(ctx.txn, &id)?.is_some() {
        return Err(Rejection::invalid(format!("the id of broadcast {id} is invalid or taken")).into());
    }
    task::insert(ctx, command, &TaskOrigin::Adopted { id, subject_id })?;
    acks.apply(ctx).map(drop)
}

/// Runs the checks that need no stored state.
fn validate(command: &SubmitBroadcast) -> Result<(), Rejection> {
    let SubmitBroadcast { payload, properties, vchannels, keys, .. } = command;
    if vchannels.is_empty() || vchannels.len() > MAX_BROADCAST_CHANNELS {
        let detail = format!("a broadcast goes to 1..={MAX_BROADCAST_CHANNELS} vchannels, got {}", vchannels.len());
        return Err(Rejection::invalid(detail));
    }
    if vchannels.iter().collect::<BTreeSet<_>>().len() < vchannels.len() {
        return Err(Rejection::invalid("a broadcast names each vchannel once"));
    }
    if keys.len() > MAX_RESOURCE_KEYS {
        return Err(Rejection::invalid(format!("{} resource keys, at most {MAX_RESOURCE_KEYS}", keys.len())));
    }
    let mut names = vchannels.iter().chain(keys.iter().map(|key| &key.key));
    if vchannels.iter().any(String::is_empty) || names.any(|name| name.len() > MAX_BROADCAST_NAME_BYTES) {
        let detail =
            format!("a vchannel's name has 1..={MAX_BROADCAST_NAME_BYTES} bytes, a resource key at most as many");
        return Err(Rejection::invalid(detail));
    }
    let bytes = message_size(payload, properties);
    if bytes > MAX_BROADCAST_BYTES || properties.len() > MAX_PROPERTIES {
        let detail = format!("a message of {bytes} bytes, at most {MAX_BROADCAST_BYTES}");
        return Err(Rejection::ParameterTooLarge { detail });
    }
    Ok(())
}

/// Rejects vchannels without a pchannel: no node would ever own them, and the message would stay pending forever.
fn check_channels(read: &dyn Read, command: &SubmitBroadcast) -> Result<(), ApplyError> {
    let count = command.vchannels.len();
    if command.ack_sync_up && count > MAX_SYNC_UP_CHANNELS {
        let detail = format!("{count} vchannels that acknowledge by themselves, at most {MAX_SYNC_UP_CHANNELS}");
        return Err(Rejection::invalid(detail).into());
    }
    let pchannels = pchannel::count(read)?;
    let names = ChannelNames::read(read)?;
    let has_pchannel =
        |vchannel: &&String| names.number(to_pchannel(vchannel)).is_some_and(|number| number < pchannels);
    match command.vchannels.iter().find(|vchannel| !has_pchannel(vchannel)) {
        Some(vchannel) => {
            let pchannel = name::escape(to_pchannel(vchannel));
            let vchannel = name::escape(vchannel);
            Err(Rejection::invalid(format!("vchannel {vchannel}: there is no pchannel {pchannel}")).into())
        }
        None => Ok(()),
    }
}
