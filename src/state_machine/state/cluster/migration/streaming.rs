//! Writes migrated pchannels, the replication config, and the broadcasts that Milvus had started.

use std::collections::BTreeSet;

use prost::Message as _;

use crate::error::Rejection;
use crate::pb::common::ReplicateConfiguration;
use crate::pb::migration::streaming_record::Kind;
use crate::pb::migration::{Broadcast, Import, PChannel, PChannels, StreamingRecord};
use crate::pb::store::{self, PChannelState};
use crate::state::catalog::{channel, name};
use crate::state::engine::limits::{MAX_PCHANNELS, MAX_PCHANNELS_ADDED, MAX_REPLICATION_BYTES};
use crate::state::engine::tables::{PCHANNEL_ROWS, REPLICATION, STREAMING};
use crate::state::streaming::broadcast::{self, AckBroadcast, LockName, ResourceKey, SubmitBroadcast};
use crate::state::streaming::pchannel::{FIRST_TERM, GENERATION};
use crate::state::{ApplyError, ChannelNames, CommandContext, PCHANNELS};

/// A higher term must be corrupt, and would leave the pchannel too little headroom.
const MAX_TERM: i64 = i64::MAX / 2;

pub(super) fn put(
    ctx: &mut CommandContext<'_, '_>,
    import: &Import,
    record: StreamingRecord,
) -> Result<(), ApplyError> {
    match record.kind {
        Some(Kind::Pchannels(record)) => put_pchannels(ctx, record, import.is_live),
        Some(Kind::Replication(row)) => put_replication(ctx, row),
        Some(Kind::Broadcast(record)) => put_broadcast(ctx, record),
        None => Err(Rejection::invalid("a record of streaming is empty").into()),
    }
}

fn put_pchannels(ctx: &mut CommandContext<'_, '_>, record: PChannels, is_live: bool) -> Result<(), ApplyError> {
    record.validate()?;
    if channel::is_layout_fixed(ctx.txn)? {
        return Err(Rejection::invalid("the cluster has its pchannels already").into());
    }
    let PChannels { prefix, pchannels, control_channel } = record;
    let count = u32::try_from(pchannels.len()).unwrap_or(u32::MAX);
    let topics = pchannels.iter().filter(|_| prefix.is_empty()).map(|pchannel| pchannel.name.clone()).collect();
    let streaming = store::Streaming {
        control_channel,
        ever_enabled: true,
        pchannels: count,
        channel_prefix: prefix,
        generation: GENERATION,
        // Milvus has already written its collections' create messages to the WALs.
        announced: true,
        initial_pchannels: count.min(PCHANNELS.into()),
        topics,
        ..STREAMING.get_or_default(ctx.txn, &())?
    };
    STREAMING.put(ctx.txn, &(), &streaming);
    for PChannel { name, term, last_assigned_ms, owner, is_unavailable } in pchannels {
        let node = owner.filter(|_| is_live);
        let state = match node {
            Some(_) if !is_unavailable => PChannelState::Assigned,
            None if term == FIRST_TERM => PChannelState::Uninitialized,
            _ => PChannelState::Unavailable,
        };
        let row = store::PChannel {
            name,
            term,
            node,
            state: state.into(),
            last_assigned_ms,
            changed_ms: ctx.now_ms,
            ..store::PChannel::default()
        };
        PCHANNEL_ROWS.put(ctx.txn, &row.name, &row);
    }
    Ok(())
}

fn put_replication(ctx: &mut CommandContext<'_, '_>, row: store::Replication) -> Result<(), ApplyError> {
    row.check_standalone()?;
    if REPLICATION.get(ctx.txn, &())?.is_some() {
        return Err(Rejection::invalid("the cluster has its configuration of replication already").into());
    }
    let row = store::Replication { updated_ms: ctx.now_ms, coming: None, ..row };
    REPLICATION.put(ctx.txn, &(), &row);
    Ok(())
}

fn put_broadcast(ctx: &mut CommandContext<'_, '_>, record: Broadcast) -> Result<(), ApplyError> {
    let message = record.message.ok_or_else(|| Rejection::invalid("the broadcast has no message"))?;
    let submit = SubmitBroadcast {
        message_type: record.message_type,
        payload: message.payload,
        properties: message.properties.into_iter().map(|property| (property.key, property.value)).collect(),
        vchannels: record.channels.iter().map(|channel| channel.vchannel.clone()).collect(),
        keys: record.keys.iter().map(resource_key).collect(),
        ack_sync_up: record.ack_sync_up,
    };
    let acked = record.channels.into_iter().filter(|channel| channel.acked);
    let checkpoints = acked.map(|channel| (channel.vchannel, channel.checkpoint)).collect();
    broadcast::adopt(ctx, &submit, record.collection_id, &AckBroadcast { id: record.id, checkpoints, finish: true })
}

fn resource_key(row: &store::ResourceKey) -> ResourceKey {
    let LockName { domain, key } = LockName::from(row);
    ResourceKey { domain, key, shared: row.shared }
}

impl PChannels {
    /// Checks everything that does not depend on other records.
    pub fn validate(&self) -> Result<(), Rejection> {
        let max = if self.prefix.is_empty() { MAX_PCHANNELS_ADDED } else { MAX_PCHANNELS };
        let count = self.pchannels.len();
        if !(1..=max).contains(&count) {
            return Err(Rejection::invalid(format!("there are {count} pchannels, not 1 to {max}")));
        }
        let mut names = BTreeSet::new();
        for (number, PChannel { name, term, .. }) in self.pchannels.iter().enumerate() {
            let is_in_order = self.prefix.is_empty() || *name == format!("{}_{number}", self.prefix);
            if !ChannelNames::is_valid_topic(name) || !is_in_order || !names.insert(name) {
                return Err(Rejection::invalid(format!("{:?} is no name of a further pchannel", name::truncate(name))));
            }
            if !(FIRST_TERM..=MAX_TERM).contains(term) {
                return Err(Rejection::invalid(format!("the pchannel {name} has the term {term}")));
            }
        }
        if !names.contains(&self.control_channel) {
            return Err(Rejection::invalid("the control channel is on none of the pchannels"));
        }
        Ok(())
    }
}

impl store::Replication {
    /// Checks that the configuration enables no cross-cluster replication, which Roost does not support.
    pub fn check_standalone(&self) -> Result<(), Rejection> {
        if self.configuration.len() > MAX_REPLICATION_BYTES {
            return Err(Rejection::invalid(format!("the configuration has more than {MAX_REPLICATION_BYTES} bytes")));
        }
        let configuration = ReplicateConfiguration::decode(self.configuration.as_slice())
            .map_err(|_| Rejection::invalid("the configuration cannot be read"))?;
        match configuration.cross_cluster_topology.first() {
            None if self.secondary => Err(Rejection::invalid("this cluster is a secondary one")),
            None => Ok(()),
            Some(edge) => Err(Rejection::invalid(format!(
                "the cluster {:?} is replicated to {:?}",
                name::truncate(&edge.source_cluster_id),
                name::truncate(&edge.target_cluster_id)
            ))),
        }
    }
}
