//! Decides which segments are compacted. All functions here are pure: they see a [`Collection`] and the time.
//!
//! - `deletes`: level 0 segments; `merge`: small segments, and those with many deleted or expired rows;
//! - `pack`: which segments are merged together; `cluster`: distribution of rows by a key;
//! - `manual`: what a user requests.
//!
//! Deletes have priority. A partition's segments are either merged, or deletes are written into their files, because a
//! merge would lose deletes that arrive later.

mod cluster;
pub(super) mod deletes;
pub(super) mod manual;
mod merge;
mod pack;
#[cfg(test)]
mod tests;

use roost_core::config::Compaction;
use roost_core::pb::store::TaskKind;
use roost_core::state::task::OrderCompaction;

use super::picture::{Channel, Collection};

/// Returns the compactions of a collection that are due.
pub(super) fn due(collection: &Collection, settings: Compaction, now_ms: u64) -> Vec<OrderCompaction> {
    let mut orders = Vec::new();
    if !settings.enabled {
        return orders;
    }
    let is_idle = deletes::is_idle(collection, now_ms);
    for channel in collection.channels.iter().filter(|channel| !channel.truncating) {
        of_channel(collection, channel, &settings, is_idle, now_ms, &mut orders);
    }
    orders
}

fn of_channel(
    collection: &Collection,
    channel: &Channel,
    settings: &Compaction,
    is_idle: bool,
    now_ms: u64,
    orders: &mut Vec<OrderCompaction>,
) {
    let running = channel.groups.iter().filter(|group| group.deleting > 0);
    let mut deleting: Vec<i64> = running.map(|group| group.partition_id).collect();
    for group in channel.groups.iter().filter(|group| settings.automatic && !group.deletes.is_empty()) {
        let batches = deletes::batches(channel, group, is_idle, settings);
        if batches.is_empty() {
            continue;
        }
        deleting.push(group.partition_id);
        if !is_merging(channel, group.partition_id) {
            let order = |inputs| collection.order(channel, group, TaskKind::L0Compaction, inputs, 0);
            orders.extend(batches.into_iter().map(order));
        }
    }
    if !collection.automatic {
        return;
    }
    for group in &channel.groups {
        if deleting.iter().any(|partition| group.overlaps(*partition)) {
            continue;
        }
        if settings.automatic && settings.clustering && cluster::is_due(collection, group, settings, now_ms) {
            orders.extend(cluster::order(collection, channel, group));
        } else {
            merge::due(collection, channel, group, settings, now_ms, orders);
        }
    }
}

/// Returns rewrites of up to `most` segments whose files have an older format.
pub(super) fn upgrades(collection: &Collection, most: usize) -> Vec<OrderCompaction> {
    let channels = collection.channels.iter().filter(|channel| collection.automatic && !channel.truncating);
    let groups = channels.flat_map(|channel| channel.groups.iter().map(move |group| (channel, group)));
    let free = groups.filter(|(channel, group)| !is_deleting(channel, group.partition_id));
    free.flat_map(|(channel, group)| merge::upgrades(collection, channel, group, most)).take(most).collect()
}

/// Whether segments of the partition are being merged.
fn is_merging(channel: &Channel, partition_id: i64) -> bool {
    channel.groups.iter().any(|group| group.merging > 0 && group.overlaps(partition_id))
}

/// Whether deletes are being written into the files of the partition.
fn is_deleting(channel: &Channel, partition_id: i64) -> bool {
    channel.groups.iter().any(|group| group.deleting > 0 && group.overlaps(partition_id))
}
