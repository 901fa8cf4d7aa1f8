//! Manual compaction policy. The user decides what is worth compacting, so most automatic thresholds do not apply.

use std::collections::BTreeSet;

use roost_config::CompactionConfig;
use roost_state_machine::error::Rejection;
use roost_state_machine::pb::milvus::ManualCompactionRequest;
use roost_state_machine::pb::store::TaskKind;
use roost_state_machine::state::data::task::CompactionSpec;

use super::due::{stays_alone, why_due};
use super::{cluster, level0, merge, pack};
use crate::compaction::summary::{Channel, ClusteringKey, Collection, Group, Segment};

const MIB: u64 = 1 << 20;
/// Maximum inputs per merge, as in Milvus. Above the automatic limit: fewer segments justify re-sorting the output.
const INPUTS_MAX: usize = 4096;

/// The kind and scope of a manual compaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::compaction) struct ManualRequest {
    pub kind: ManualKind,
    /// 0 or less: all partitions.
    pub partition_id: i64,
    /// Empty: all vchannels.
    pub vchannel: String,
    /// Empty: all segments.
    pub segments: BTreeSet<i64>,
    /// Only segments with lower ids are selected, so that a request never compacts its own output.
    pub id_limit: i64,
    pub capacity: NodeCapacity,
    /// The time by which rows count as expired.
    pub now_ms: u64,
}

/// The limits that the nodes impose on merged segments.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::compaction) struct NodeCapacity {
    /// The maximum segment size.
    pub segment_bytes: u64,
    /// The number of query nodes per shard and replica.
    pub query_nodes: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::compaction) enum ManualKind {
    /// Rewrites all segments, and merges small ones.
    Rewrite,
    /// Merges segments up to this size in MiB.
    Merge(i64),
    L0,
    Cluster,
}

#[derive(Debug, Default, PartialEq, Eq)]
pub(in crate::compaction) struct ManualPlan {
    pub specs: Vec<CompactionSpec>,
    /// Whether the request could compact more once a partition's running compactions have finished.
    pub should_wait: bool,
}

impl ManualRequest {
    pub(in crate::compaction) fn from_proto(request: &ManualCompactionRequest) -> Self {
        let kind = match request {
            ManualCompactionRequest { target_size, .. } if *target_size != 0 => ManualKind::Merge(*target_size),
            ManualCompactionRequest { l0_compaction: true, .. } => ManualKind::L0,
            ManualCompactionRequest { major_compaction: true, .. } => ManualKind::Cluster,
            _ => ManualKind::Rewrite,
        };
        ManualRequest {
            kind,
            partition_id: request.partition_id,
            vchannel: request.channel.clone(),
            segments: request.segment_ids.iter().copied().collect(),
            id_limit: i64::MAX,
            capacity: NodeCapacity { segment_bytes: u64::MAX, query_nodes: 1 },
            now_ms: 0,
        }
    }

    fn selects_group(&self, channel: &Channel, group: &Group) -> bool {
        !channel.truncating
            && (self.vchannel.is_empty() || self.vchannel == channel.name)
            && (self.partition_id <= 0 || self.partition_id == group.partition_id)
    }

    fn selects_segment(&self, id: i64) -> bool {
        id < self.id_limit && (self.segments.is_empty() || self.segments.contains(&id))
    }

    /// Whether a request of this kind compacts the segment.
    pub(in crate::compaction) fn takes(
        &self,
        collection: &Collection,
        segment: &Segment,
        settings: &CompactionConfig,
    ) -> bool {
        match self.kind {
            // A collection without indexes is still compacted on request.
            ManualKind::Rewrite if !segment.indexed && collection.indexed => false,
            ManualKind::Rewrite => !stays_alone(segment) || why_due(segment, settings, self.now_ms).is_some(),
            ManualKind::Merge(_) => !stays_alone(segment),
            ManualKind::Cluster => !segment.needs_backfill,
            ManualKind::L0 => false,
        }
    }
}

/// Returns the compactions for a request, or an error if it is invalid for this collection.
pub(in crate::compaction) fn plan_manual(
    collection: &Collection,
    request: &ManualRequest,
    settings: &CompactionConfig,
) -> Result<ManualPlan, Rejection> {
    let target = target_bytes(collection, request.kind)?.min(request.capacity.segment_bytes.max(collection.max_bytes));
    if request.kind == ManualKind::Cluster && collection.clustering_key == ClusteringKey::Vector {
        let detail = "clustering by a vector field is not served by Roost".into();
        return Err(Rejection::NotSupported { detail });
    }
    let mut plan = ManualPlan::default();
    for channel in &collection.channels {
        for group in channel.groups.iter().filter(|group| request.selects_group(channel, group)) {
            let mut group = group.clone();
            group
                .segments
                .retain(|segment| request.selects_segment(segment.id) && request.takes(collection, segment, settings));
            group.l0.retain(|l0| request.selects_segment(l0.id));
            let target = balanced_size(collection, &group, target, request.capacity.query_nodes);
            plan.specs.extend(plan_group(collection, channel, &group, request.kind, target, settings));
            // The output of running merges would be left out of this request.
            plan.should_wait |=
                matches!(request.kind, ManualKind::Merge(_) | ManualKind::Cluster) && group.merge_tasks > 0;
        }
    }
    validate_segment_ids(collection, request, settings)?;
    Ok(plan)
}

/// Returns the output segment size. Rejects a requested size below the configured segment size.
fn target_bytes(collection: &Collection, kind: ManualKind) -> Result<u64, Rejection> {
    let ManualKind::Merge(mib) = kind else { return Ok(collection.max_bytes) };
    let target = u64::try_from(mib).unwrap_or(0).saturating_mul(MIB);
    if target < collection.max_bytes {
        let min_mib = collection.max_bytes / MIB;
        let detail = format!("targetSize {mib} MB should be greater than or equal to configMaxSize {min_mib} MB");
        return Err(Rejection::invalid(detail));
    }
    Ok(target)
}

/// Lowers the target size of a large group so that every query node gets a segment.
fn balanced_size(collection: &Collection, group: &Group, target: u64, nodes: u64) -> u64 {
    let share = group.segments.iter().map(|segment| segment.bytes).fold(0, u64::saturating_add).div_ceil(nodes.max(1));
    if nodes > 1 && share >= collection.max_bytes { target.min(share) } else { target }
}

fn plan_group(
    collection: &Collection,
    channel: &Channel,
    group: &Group,
    kind: ManualKind,
    target: u64,
    settings: &CompactionConfig,
) -> Vec<CompactionSpec> {
    let segments = || group.segments.clone();
    match kind {
        ManualKind::Rewrite => {
            let (alone, others): (Vec<_>, Vec<_>) = segments().into_iter().partition(stays_alone);
            let packs = pack::pack_all(others, collection.max_bytes, INPUTS_MAX).into_iter();
            packs
                .chain(alone.into_iter().map(pack::Pack::new))
                .map(|pack| merge::to_spec(collection, channel, group, pack, settings))
                .collect()
        }
        ManualKind::Merge(_) => {
            let to_spec =
                |pack: pack::Pack| collection.build_spec(channel, group, TaskKind::Merge, pack.into_ids(), target);
            pack::pack_all(segments(), target, INPUTS_MAX)
                .into_iter()
                .filter(pack::Pack::has_several)
                .map(to_spec)
                .collect()
        }
        ManualKind::L0 => {
            let to_spec = |inputs| collection.build_spec(channel, group, TaskKind::L0Compaction, inputs, 0);
            level0::batches(channel, group, true, settings).into_iter().map(to_spec).collect()
        }
        ManualKind::Cluster if collection.clustering_key == ClusteringKey::Scalar => {
            cluster::plan(collection, channel, group).into_iter().collect()
        }
        ManualKind::Cluster => Vec::new(),
    }
}

/// Checks that every segment listed in a new rewrite request (no `id_limit` yet) is eligible.
fn validate_segment_ids(
    collection: &Collection,
    request: &ManualRequest,
    settings: &CompactionConfig,
) -> Result<(), Rejection> {
    if request.kind != ManualKind::Rewrite || request.segments.is_empty() || request.id_limit != i64::MAX {
        return Ok(());
    }
    let channels = collection.channels.iter();
    let groups =
        channels.flat_map(|channel| channel.groups.iter().filter(|group| request.selects_group(channel, group)));
    let eligible = groups
        .flat_map(|group| &group.segments)
        .filter(|segment| request.segments.contains(&segment.id) && request.takes(collection, segment, settings));
    if eligible.count() < request.segments.len() {
        let detail = "not all segment ids provided could be compacted".into();
        return Err(Rejection::Internal { detail });
    }
    Ok(())
}
