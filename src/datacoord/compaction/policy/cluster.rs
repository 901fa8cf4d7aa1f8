//! Clustering: distributes the rows of a partition to new segments by a scalar key, so that searches for some of its
//! values skip most segments.

use roost_core::config::Compaction;
use roost_core::pb::store::TaskKind;
use roost_core::state::task::OrderCompaction;

use crate::compaction::picture::{Channel, ClusteringKey, Collection, Group};

/// Maximum number of inputs, which one command must hold.
const INPUTS_MAX: usize = 4096;

/// Whether the leader distributes the rows of a group again without a request.
pub(super) fn is_due(collection: &Collection, group: &Group, settings: &Compaction, now_ms: u64) -> bool {
    let new = group.segments.iter().filter(|segment| !segment.clustered);
    let new_bytes = new.map(|segment| segment.bytes).fold(0, u64::saturating_add);
    let pause = now_ms.saturating_sub(group.clustered_ms);
    let is_old = group.clustered_ms > 0 && pause >= settings.clustering_max_interval_ms;
    collection.key == ClusteringKey::Scalar
        && group.merging == 0
        && new_bytes > 0
        && pause >= settings.clustering_min_interval_ms
        && (new_bytes >= settings.clustering_new_bytes || is_old)
}

/// Returns the clustering of all segments of a group, or `None` if there are none.
pub(super) fn order(collection: &Collection, channel: &Channel, group: &Group) -> Option<OrderCompaction> {
    let new_first = [false, true].into_iter().flat_map(|clustered| {
        let same = group.segments.iter().filter(move |segment| segment.clustered == clustered);
        same.map(|segment| segment.id)
    });
    let inputs: Vec<i64> = new_first.take(INPUTS_MAX).collect();
    let order = |inputs| collection.order(channel, group, TaskKind::Cluster, inputs, collection.full_bytes);
    (!inputs.is_empty()).then(|| order(inputs))
}
