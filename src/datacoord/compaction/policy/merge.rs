//! Merges of small segments, and rewrites of segments with many deleted or expired rows, or with stale indexes.

use roost_core::config::Compaction;
use roost_core::pb::store::TaskKind;
use roost_core::state::task::OrderCompaction;

use super::pack::{self, Pack};
use crate::compaction::picture::{Channel, Collection, Group, Segment};

/// Maximum number of merges in a partition of a vchannel at the same time, because deletes wait for all of them.
const MERGES_AT_ONCE: usize = 16;

/// Whether the segment has so many deletes that it is rewritten without these rows.
pub(super) fn has_many_deletes(segment: &Segment, settings: &Compaction) -> bool {
    segment.delete_logs > settings.rewrite_delete_logs
        || segment.delete_bytes > settings.rewrite_delete_bytes
        || (segment.deleted_rows > 0 && segment.deleted_rows as f64 / segment.rows as f64 >= settings.rewrite_ratio)
}

/// Whether the segment is much smaller than a full one.
pub(super) fn is_small(segment: &Segment, full: u64, settings: &Compaction) -> bool {
    segment.bytes < pack::part(full, settings.small_ratio)
}

/// Adds the merges of a group that are due. By default, segments without indexes wait, because a merge would delay
/// their searches.
pub(super) fn due(
    collection: &Collection,
    channel: &Channel,
    group: &Group,
    settings: &Compaction,
    now_ms: u64,
    orders: &mut Vec<OrderCompaction>,
) {
    if settings.only_indexed && !collection.indexed {
        return;
    }
    let full = collection.full_bytes;
    let (mut alone, mut rewritten, mut small) = (Vec::new(), Vec::new(), Vec::new());
    for segment in group.segments.iter().filter(|segment| segment.indexed) {
        let is_due = segment.has_stale_index || has_many_deletes(segment, settings);
        match segment.clustered {
            // Merged with others, its rows would no longer be close to their neighbours.
            true if is_due => alone.push(*segment),
            true => {}
            false if is_due || segment.expires_ms <= now_ms => rewritten.push(*segment),
            false if is_small(segment, full, settings) => small.push(*segment),
            false => {}
        }
    }
    let room = MERGES_AT_ONCE.saturating_sub(group.merging);
    if room == 0 || (alone.is_empty() && rewritten.is_empty() && small.len() < 2) {
        return;
    }
    let (rewrites, small) = pack::rewrites(rewritten, small, full);
    let packs = alone.into_iter().map(Pack::with).chain(rewrites).chain(pack::merges(small, full, settings));
    orders.extend(packs.take(room).map(|pack| order(collection, channel, group, pack, settings)));
}

/// Returns the compaction of a pack.
pub(super) fn order(
    collection: &Collection,
    channel: &Channel,
    group: &Group,
    pack: Pack,
    settings: &Compaction,
) -> OrderCompaction {
    let max_bytes = pack.max_bytes(collection.full_bytes, settings);
    collection.order(channel, group, TaskKind::Merge, pack.ids(), max_bytes)
}

/// Returns rewrites of up to `most` segments with files of an older format.
pub(super) fn upgrades(collection: &Collection, channel: &Channel, group: &Group, most: usize) -> Vec<OrderCompaction> {
    let outdated = group.segments.iter().filter(|segment| segment.outdated).take(most);
    outdated
        .map(|segment| collection.order(channel, group, TaskKind::Merge, vec![segment.id], collection.full_bytes))
        .collect()
}
