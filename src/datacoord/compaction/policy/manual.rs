//! Compactions that a user requests. The user decides what is worth it, so most conditions of the leader do not apply.

use std::collections::BTreeSet;

use roost_core::config::Compaction;
use roost_core::error::Rejection;
use roost_core::pb::milvus::ManualCompactionRequest;
use roost_core::pb::store::TaskKind;
use roost_core::state::task::OrderCompaction;

use super::{cluster, deletes, is_deleting, is_merging, merge, pack};
use crate::compaction::picture::{Channel, ClusteringKey, Collection, Group, Segment};

const MIB: u64 = 1 << 20;
/// Maximum number of inputs of a merge, as in Milvus. A user wants few segments, even if they must be sorted again.
const INPUTS_MAX: usize = 4096;

/// What a request compacts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::compaction) struct ManualRequest {
    pub effect: Effect,
    /// 0 or less: all partitions.
    pub partition_id: i64,
    /// Empty: all vchannels.
    pub vchannel: String,
    /// Empty: all segments.
    pub segments: BTreeSet<i64>,
    /// Only segments with lower ids, because a compaction must not continue with its own results.
    pub below: i64,
    pub room: Room,
    /// Whether the log queues a merge behind deletes. During an upgrade it still discards the merge.
    pub queues_merges: bool,
    /// The same for deletes behind merges.
    pub queues_deletes: bool,
}

/// What the nodes can take.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::compaction) struct Room {
    /// The size of the largest segment.
    pub bytes: u64,
    /// The query nodes for each shard of a replica.
    pub nodes: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::compaction) enum Effect {
    /// Rewrites all segments, and merges small ones.
    Rewrite,
    /// Merges segments up to this size in MiB.
    Merge(i64),
    Deletes,
    Cluster,
}

/// The compactions for a request.
#[derive(Debug, Default, PartialEq, Eq)]
pub(in crate::compaction) struct Chosen {
    pub orders: Vec<OrderCompaction>,
    /// The request would do more after the running compactions of a partition have ended.
    pub waits: bool,
}

impl ManualRequest {
    pub(in crate::compaction) fn of(request: &ManualCompactionRequest) -> Self {
        let effect = match request {
            ManualCompactionRequest { target_size, .. } if *target_size != 0 => Effect::Merge(*target_size),
            ManualCompactionRequest { l0_compaction: true, .. } => Effect::Deletes,
            ManualCompactionRequest { major_compaction: true, .. } => Effect::Cluster,
            _ => Effect::Rewrite,
        };
        ManualRequest {
            effect,
            partition_id: request.partition_id,
            vchannel: request.channel.clone(),
            segments: request.segment_ids.iter().copied().collect(),
            below: i64::MAX,
            room: Room { bytes: u64::MAX, nodes: 1 },
            queues_merges: true,
            queues_deletes: true,
        }
    }

    fn includes(&self, channel: &Channel, group: &Group) -> bool {
        !channel.truncating
            && (self.vchannel.is_empty() || self.vchannel == channel.name)
            && (self.partition_id <= 0 || self.partition_id == group.partition_id)
    }

    fn has(&self, id: i64) -> bool {
        id < self.below && (self.segments.is_empty() || self.segments.contains(&id))
    }
}

/// Returns the compactions for a request, or an error if it is invalid for this collection.
pub(in crate::compaction) fn chosen(
    collection: &Collection,
    wanted: &ManualRequest,
    settings: &Compaction,
) -> Result<Chosen, Rejection> {
    let target = target_bytes(collection, wanted.effect)?.min(wanted.room.bytes.max(collection.full_bytes));
    if wanted.effect == Effect::Cluster && collection.key == ClusteringKey::Vector {
        let detail = "clustering by a vector field is not served by Roost".into();
        return Err(Rejection::NotSupported { detail });
    }
    let mut chosen = Chosen::default();
    for channel in &collection.channels {
        for group in channel.groups.iter().filter(|group| wanted.includes(channel, group)) {
            let mut group = group.clone();
            group.segments.retain(|segment| wanted.has(segment.id) && is_usable(collection, wanted.effect, segment));
            group.deletes.retain(|deletes| wanted.has(deletes.id));
            let target = shared_by_nodes(collection, &group, target, wanted.room.nodes);
            let orders = of_group(collection, channel, &group, wanted.effect, target, settings);
            let is_held = match wanted.effect {
                Effect::Deletes => !wanted.queues_deletes && is_merging(channel, group.partition_id),
                _ => !wanted.queues_merges && is_deleting(channel, group.partition_id),
            };
            if is_held {
                chosen.waits |= !orders.is_empty();
            } else {
                chosen.orders.extend(orders);
            }
            // The results of other merges would stay apart from those of this request.
            chosen.waits |= matches!(wanted.effect, Effect::Merge(_) | Effect::Cluster) && group.merging > 0;
        }
    }
    check_all(collection, wanted)?;
    Ok(chosen)
}

/// Returns the size of merged segments. It must not be below the size of a full segment.
fn target_bytes(collection: &Collection, effect: Effect) -> Result<u64, Rejection> {
    let Effect::Merge(mib) = effect else { return Ok(collection.full_bytes) };
    let target = u64::try_from(mib).unwrap_or(0).saturating_mul(MIB);
    if target < collection.full_bytes {
        let least = collection.full_bytes / MIB;
        return Err(Rejection::invalid(format!("target size {mib} MB is below the segment size {least} MB")));
    }
    Ok(target)
}

/// Returns a smaller size if query nodes would otherwise be left without a segment of a large group.
fn shared_by_nodes(collection: &Collection, group: &Group, target: u64, nodes: u64) -> u64 {
    let share = group.segments.iter().map(|segment| segment.bytes).fold(0, u64::saturating_add).div_ceil(nodes.max(1));
    if nodes > 1 && share >= collection.full_bytes { target.min(share) } else { target }
}

/// Whether the request may use the segment.
fn is_usable(collection: &Collection, effect: Effect, segment: &Segment) -> bool {
    match effect {
        // A collection without indexes is still compacted on request.
        Effect::Rewrite => !segment.clustered && (segment.indexed || !collection.indexed),
        Effect::Merge(_) => !segment.clustered,
        Effect::Cluster => true,
        Effect::Deletes => false,
    }
}

fn of_group(
    collection: &Collection,
    channel: &Channel,
    group: &Group,
    effect: Effect,
    target: u64,
    settings: &Compaction,
) -> Vec<OrderCompaction> {
    let segments = || group.segments.clone();
    match effect {
        Effect::Rewrite => {
            let packs = pack::all(segments(), collection.full_bytes, INPUTS_MAX);
            packs.into_iter().map(|pack| merge::order(collection, channel, group, pack, settings)).collect()
        }
        Effect::Merge(_) => {
            let order = |pack: pack::Pack| collection.order(channel, group, TaskKind::Merge, pack.ids(), target);
            pack::all(segments(), target, INPUTS_MAX).into_iter().filter(pack::Pack::has_several).map(order).collect()
        }
        Effect::Deletes => {
            let order = |inputs| collection.order(channel, group, TaskKind::L0Compaction, inputs, 0);
            deletes::batches(channel, group, true, settings).into_iter().map(order).collect()
        }
        Effect::Cluster if collection.key == ClusteringKey::Scalar => {
            cluster::order(collection, channel, group).into_iter().collect()
        }
        Effect::Cluster => Vec::new(),
    }
}

/// Checks that all segments in the request can be used.
fn check_all(collection: &Collection, wanted: &ManualRequest) -> Result<(), Rejection> {
    if wanted.effect != Effect::Rewrite || wanted.segments.is_empty() || wanted.below != i64::MAX {
        return Ok(());
    }
    let channels = collection.channels.iter();
    let groups = channels.flat_map(|channel| channel.groups.iter().filter(|group| wanted.includes(channel, group)));
    let usable = groups
        .flat_map(|group| &group.segments)
        .filter(|segment| wanted.segments.contains(&segment.id) && is_usable(collection, wanted.effect, segment));
    if usable.count() < wanted.segments.len() {
        let detail = "not all segment ids provided could be compacted".into();
        return Err(Rejection::Internal { detail });
    }
    Ok(())
}
