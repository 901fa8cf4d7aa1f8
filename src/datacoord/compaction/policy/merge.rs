//! Merges of small segments, and rewrites of segments with many deleted or expired rows.

use roost_core::pb::store::TaskKind;
use roost_core::state::task::OrderCompaction;

use super::USELESS_PERCENT;
use super::pack::{self, Pack};
use crate::compaction::picture::{Channel, Collection, Group, Segment};

/// A segment is rewritten if it has more logs with deletes (Milvus: dataCoord.compaction.single.deltalog.maxnum).
const DELETE_LOGS_MAX: u32 = 200;
/// Or if these are larger (Milvus: dataCoord.compaction.single.deltalog.maxsize).
const DELETE_BYTES_MAX: u64 = 16 << 20;
/// Maximum number of merges in a partition of a vchannel at the same time, because deletes wait for all of them.
const MERGES_AT_ONCE: usize = 16;

/// Whether the segment has so many deletes that it is rewritten without these rows.
pub(super) fn has_many_deletes(segment: &Segment) -> bool {
    segment.delete_logs > DELETE_LOGS_MAX
        || segment.delete_bytes > DELETE_BYTES_MAX
        || (segment.deleted_rows > 0 && is_large_part(segment.deleted_rows, segment.rows))
}

/// Whether a segment is rewritten because so many of its rows are deleted or expired.
fn is_large_part(useless: u64, rows: u64) -> bool {
    useless.saturating_mul(100) >= rows.saturating_mul(USELESS_PERCENT)
}

/// Whether the segment is much smaller than a full one (Milvus: dataCoord.segment.smallProportion).
pub(super) fn is_small(segment: &Segment, full: u64) -> bool {
    segment.bytes < full / 2
}

/// Adds the merges of a group that are due. Segments without indexes wait, because a merge would delay their searches
/// (Milvus: dataCoord.compaction.indexBasedCompaction).
pub(super) fn due(
    collection: &Collection,
    channel: &Channel,
    group: &Group,
    now_ms: u64,
    orders: &mut Vec<OrderCompaction>,
) {
    if !collection.indexed {
        return;
    }
    let full = collection.full_bytes;
    let (mut alone, mut rewritten, mut small) = (Vec::new(), Vec::new(), Vec::new());
    for segment in group.segments.iter().filter(|segment| segment.indexed) {
        match segment.clustered {
            // Merged with others, its rows would no longer be close to their neighbours.
            true if has_many_deletes(segment) => alone.push(*segment),
            true => {}
            false if has_many_deletes(segment) || segment.expires_ms <= now_ms => rewritten.push(*segment),
            false if is_small(segment, full) => small.push(*segment),
            false => {}
        }
    }
    let room = MERGES_AT_ONCE.saturating_sub(group.merging);
    if room == 0 || (alone.is_empty() && rewritten.is_empty() && small.len() < 2) {
        return;
    }
    let (rewrites, small) = pack::rewrites(rewritten, small, full);
    let packs = alone.into_iter().map(Pack::with).chain(rewrites).chain(pack::merges(small, full));
    orders.extend(packs.take(room).map(|pack| order(collection, channel, group, pack)));
}

/// Returns the compaction of a pack.
pub(super) fn order(collection: &Collection, channel: &Channel, group: &Group, pack: Pack) -> OrderCompaction {
    let max_bytes = pack.max_bytes(collection.full_bytes);
    collection.order(channel, group, TaskKind::Merge, pack.ids(), max_bytes)
}

/// Returns rewrites of up to `most` segments with files of an older format.
pub(super) fn upgrades(collection: &Collection, channel: &Channel, group: &Group, most: usize) -> Vec<OrderCompaction> {
    let outdated = group.segments.iter().filter(|segment| segment.outdated).take(most);
    outdated.map(|segment| order(collection, channel, group, Pack::with(*segment))).collect()
}
