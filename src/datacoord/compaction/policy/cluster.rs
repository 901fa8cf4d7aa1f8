//! Clustering compaction policy: redistributes a partition's rows into new segments by a scalar key, so that searches
//! that filter on the key can skip most segments.

use roost_config::CompactionConfig;
use roost_state_machine::pb::store::TaskKind;
use roost_state_machine::state::data::task::CompactionSpec;

use crate::compaction::summary::{Channel, ClusteringKey, Collection, Group};

/// Maximum number of input segments, because their ids must fit in one Raft log entry.
const INPUTS_MAX: usize = 4096;

/// Whether the group is due for automatic clustering.
pub(super) fn is_due(collection: &Collection, group: &Group, settings: &CompactionConfig, now_ms: u64) -> bool {
    let unclustered = group.segments.iter().filter(|segment| !segment.clustered);
    let new_bytes = unclustered.map(|segment| segment.bytes).fold(0, u64::saturating_add);
    let elapsed_ms = now_ms.saturating_sub(group.clustered_ms);
    let is_overdue = group.clustered_ms > 0 && elapsed_ms >= settings.clustering_max_interval_ms;
    collection.clustering_key == ClusteringKey::Scalar
        && group.merge_tasks == 0
        && new_bytes > 0
        && elapsed_ms >= settings.clustering_min_interval_ms
        && (new_bytes >= settings.clustering_new_bytes || is_overdue)
}

/// Plans the clustering of a group's segments. Returns `None` if the group is empty.
pub(super) fn plan(collection: &Collection, channel: &Channel, group: &Group) -> Option<CompactionSpec> {
    let unclustered_first = [false, true].into_iter().flat_map(|clustered| {
        let matching = group.segments.iter().filter(move |segment| segment.clustered == clustered);
        matching.map(|segment| segment.id)
    });
    let inputs: Vec<i64> = unclustered_first.take(INPUTS_MAX).collect();
    let to_spec = |inputs| collection.build_spec(channel, group, TaskKind::Cluster, inputs, collection.max_bytes);
    (!inputs.is_empty()).then(|| to_spec(inputs))
}
