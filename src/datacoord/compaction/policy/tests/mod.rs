//! The policies, by example and by property.

mod examples;
mod manual;
mod properties;

use super::*;
use crate::compaction::picture::{ClusteringKey, Deletes, Group, NEVER, Segment};

pub const MIB: u64 = 1 << 20;
/// The size of a full segment.
pub const FULL: u64 = 1024 * MIB;
pub const NOW_MS: u64 = 1_800_000_000_000;

/// Returns an indexed segment of a given size, without deletes.
pub fn segment(id: i64, mib: u64) -> Segment {
    Segment { id, bytes: mib * MIB, rows: 1000, indexed: true, expires_ms: NEVER, ..Segment::default() }
}

/// Returns segments of given sizes, with ids from 1.
pub fn segments(sizes: &[u64]) -> Vec<Segment> {
    (1..).zip(sizes).map(|(id, mib)| segment(id, *mib)).collect()
}

/// Returns a level 0 segment whose last delete was some seconds ago.
pub fn deletes(id: i64, age_s: u64, logs: u64, mib: u64) -> Deletes {
    Deletes { id, until_ts: ago(age_s), logs, bytes: mib * MIB }
}

pub fn ago(age_s: u64) -> u64 {
    (NOW_MS - age_s * 1000) << roost_core::state::LOGICAL_BITS
}

pub fn group(partition_id: i64, segments: Vec<Segment>) -> Group {
    Group { segments, ..Group::new(partition_id) }
}

pub fn collection(groups: Vec<Group>) -> Collection {
    Collection {
        id: 1,
        automatic: true,
        indexed: true,
        key: ClusteringKey::None,
        full_bytes: FULL,
        channels: vec![Channel { name: "c_1v0".into(), truncating: false, groups }],
    }
}

/// Returns the kind, the partition and the ascending inputs of each compaction.
pub fn outline(orders: &[OrderCompaction]) -> Vec<(TaskKind, i64, Vec<i64>)> {
    let outline = |order: &OrderCompaction| {
        let mut inputs = order.inputs.clone();
        inputs.sort_unstable();
        (TaskKind::try_from(order.kind).unwrap(), order.partition_id, inputs)
    };
    orders.iter().map(outline).collect()
}

pub fn planned(collection: &Collection) -> Vec<(TaskKind, i64, Vec<i64>)> {
    outline(&due(collection, Compaction::default(), NOW_MS))
}
