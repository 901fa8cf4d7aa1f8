//! Compaction policies. All functions are pure: they depend only on a [`Collection`], the settings and the time.
//!
//! - `level0`: L0 segments; `merge`: small segments, and those with many deleted or expired rows;
//! - `pack`: bin packing of merge inputs; `cluster`: clustering by a key;
//! - `manual`: compactions requested by users; `due`: why a segment must be rewritten.
//!
//! An L0 compaction never runs at the same time as a merge in the same partition, because the merge would lose deletes
//! that are applied to its inputs after it has started. They take turns: merges queue behind L0 compactions, and no
//! merge is added while deletes wait for earlier ones.

mod cluster;
pub(super) mod due;
pub(super) mod level0;
pub(super) mod manual;
mod merge;
mod pack;
#[cfg(test)]
mod tests;

use roost_config::CompactionConfig;
use roost_state_machine::pb::store::TaskKind;
use roost_state_machine::state::data::task::CompactionSpec;

use super::summary::{Channel, Collection};

/// Returns the compactions of a collection that are due.
pub(super) fn plan(collection: &Collection, settings: CompactionConfig, now_ms: u64) -> Vec<CompactionSpec> {
    let mut specs = Vec::new();
    if !settings.enabled {
        return specs;
    }
    let is_idle = level0::is_idle(collection, now_ms);
    for channel in collection.channels.iter().filter(|channel| !channel.truncating) {
        plan_channel(collection, channel, &settings, is_idle, now_ms, &mut specs);
    }
    specs
}

fn plan_channel(
    collection: &Collection,
    channel: &Channel,
    settings: &CompactionConfig,
    is_idle: bool,
    now_ms: u64,
    specs: &mut Vec<CompactionSpec>,
) {
    let running = channel.groups.iter().filter(|group| group.l0_tasks > 0 && !collection.can_queue_merges);
    let mut without_merges: Vec<i64> = running.map(|group| group.partition_id).collect();
    for group in channel.groups.iter().filter(|group| settings.automatic && !group.l0.is_empty()) {
        let batches = level0::batches(channel, group, is_idle, settings);
        if batches.is_empty() {
            continue;
        }
        let waits_for_merges = has_merge_task(channel, group.partition_id);
        if waits_for_merges || !collection.can_queue_merges {
            without_merges.push(group.partition_id);
        }
        if !waits_for_merges {
            let to_spec = |inputs| collection.build_spec(channel, group, TaskKind::L0Compaction, inputs, 0);
            specs.extend(batches.into_iter().map(to_spec));
        }
    }
    let merge_settings = merge::settings_for(channel, settings);
    for group in &channel.groups {
        if without_merges.iter().any(|partition| group.overlaps(*partition)) {
            continue;
        }
        // Searches of the output wait for the backfill, so it does not depend on automatic compaction.
        if group.segments.iter().any(|segment| segment.needs_backfill) {
            specs.extend(merge::plan_backfills(collection, channel, group, settings));
            continue;
        }
        if !collection.auto_compaction {
            continue;
        }
        if settings.automatic && settings.clustering && cluster::is_due(collection, group, settings, now_ms) {
            specs.extend(cluster::plan(collection, channel, group));
        } else {
            merge::plan(collection, channel, group, &merge_settings, now_ms, specs);
        }
    }
}

/// Plans rewrites of up to `limit` segments that use an older storage format.
pub(super) fn plan_upgrades(collection: &Collection, limit: usize) -> Vec<CompactionSpec> {
    let channels = collection.channels.iter().filter(|channel| collection.auto_compaction && !channel.truncating);
    let groups = channels.flat_map(|channel| channel.groups.iter().map(move |group| (channel, group)));
    let eligible =
        groups.filter(|(channel, group)| collection.can_queue_merges || !has_l0_task(channel, group.partition_id));
    eligible.flat_map(|(channel, group)| merge::plan_upgrades(collection, channel, group, limit)).take(limit).collect()
}

fn has_merge_task(channel: &Channel, partition_id: i64) -> bool {
    channel.groups.iter().any(|group| group.merge_tasks > 0 && group.overlaps(partition_id))
}

fn has_l0_task(channel: &Channel, partition_id: i64) -> bool {
    channel.groups.iter().any(|group| group.l0_tasks > 0 && group.overlaps(partition_id))
}
