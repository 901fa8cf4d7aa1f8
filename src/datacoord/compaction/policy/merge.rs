//! Mix compaction policy: merges small segments and rewrites those with many deleted or expired rows or stale indexes.

use roost_config::CompactionConfig;
use roost_state_machine::pb::store::TaskKind;
use roost_state_machine::state::data::task::CompactionSpec;

use super::due::{stays_alone, why_due};
use super::pack::{self, Pack};
use crate::compaction::summary::{Channel, Collection, Group, Segment};

/// Limit per partition and vchannel, because an L0 compaction must wait for all of these merges.
const CONCURRENT_MERGES_MAX: usize = 16;

pub(super) fn is_small(segment: &Segment, max_bytes: u64, settings: &CompactionConfig) -> bool {
    segment.bytes < pack::scale(max_bytes, settings.small_ratio)
}

/// Returns the settings for a channel's merges. While many deletes may be on their way, a merge takes twice as many
/// small segments, because its result would soon be rewritten again.
pub(super) fn settings_for(channel: &Channel, settings: &CompactionConfig) -> CompactionConfig {
    let rows: f64 = channel.groups.iter().flat_map(|group| &group.segments).map(|segment| segment.rows as f64).sum();
    let deletes: f64 = channel.groups.iter().flat_map(|group| &group.l0).map(|l0| l0.deleted_rows as f64).sum();
    let expects_rewrite = channel.has_buffered_writes || deletes > rows * settings.rewrite_ratio;
    let factor = if expects_rewrite { 2 } else { 1 };
    CompactionConfig { min_segments: settings.min_segments.saturating_mul(factor), ..*settings }
}

/// Appends the group's due merges to `specs`. By default, unindexed segments are skipped, because a merge would delay
/// searches on them.
pub(super) fn plan(
    collection: &Collection,
    channel: &Channel,
    group: &Group,
    settings: &CompactionConfig,
    now_ms: u64,
    specs: &mut Vec<CompactionSpec>,
) {
    if settings.only_indexed && !collection.indexed {
        return;
    }
    let max_bytes = collection.max_bytes;
    let mut standalone = Vec::new();
    let mut to_rewrite = Vec::new();
    let mut small = Vec::new();
    for segment in group.segments.iter().filter(|segment| segment.indexed) {
        match why_due(segment, settings, now_ms) {
            Some(_) if stays_alone(segment) => standalone.push(*segment),
            Some(_) => to_rewrite.push(*segment),
            None if !stays_alone(segment) && is_small(segment, max_bytes, settings) => small.push(*segment),
            None => {}
        }
    }
    let free_slots = CONCURRENT_MERGES_MAX.saturating_sub(group.merge_tasks);
    if free_slots == 0 || (standalone.is_empty() && to_rewrite.is_empty() && small.len() < 2) {
        return;
    }
    let (rewrites, small) = pack::pack_rewrites(to_rewrite, small, max_bytes);
    let packs =
        standalone.into_iter().map(Pack::new).chain(rewrites).chain(pack::pack_small(small, max_bytes, settings));
    specs.extend(packs.take(free_slots).map(|pack| to_spec(collection, channel, group, pack, settings)));
}

pub(super) fn to_spec(
    collection: &Collection,
    channel: &Channel,
    group: &Group,
    pack: Pack,
    settings: &CompactionConfig,
) -> CompactionSpec {
    let max_bytes = pack.max_bytes(collection.max_bytes, settings);
    collection.build_spec(channel, group, TaskKind::Merge, pack.into_ids(), max_bytes)
}

/// Plans rewrites of the segments that lack the output of a function.
pub(super) fn plan_backfills(
    collection: &Collection,
    channel: &Channel,
    group: &Group,
    settings: &CompactionConfig,
) -> Vec<CompactionSpec> {
    let free_slots = CONCURRENT_MERGES_MAX.saturating_sub(group.merge_tasks);
    let due = group.segments.iter().filter(|segment| segment.needs_backfill).take(free_slots);
    due.map(|segment| to_spec(collection, channel, group, Pack::new(*segment), settings)).collect()
}

/// Plans rewrites of up to `limit` segments that use an older storage format.
pub(super) fn plan_upgrades(
    collection: &Collection,
    channel: &Channel,
    group: &Group,
    limit: usize,
) -> Vec<CompactionSpec> {
    let outdated = group.segments.iter().filter(|segment| segment.has_old_format).take(limit);
    outdated
        .map(|segment| collection.build_spec(channel, group, TaskKind::Merge, vec![segment.id], collection.max_bytes))
        .collect()
}
