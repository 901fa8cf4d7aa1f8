//! Fixtures for the example and property tests of the compaction policies.

mod examples;
mod manual;
mod properties;

use super::*;
use crate::compaction::summary::{ClusteringKey, Group, L0Segment, NEVER, Segment};

pub const MIB: u64 = 1 << 20;
/// The size of a full segment.
pub const FULL_BYTES: u64 = 1024 * MIB;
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
pub fn l0_segment(id: i64, age_s: u64, logs: u64, mib: u64) -> L0Segment {
    L0Segment { id, max_ts: ts_ago(age_s), deleted_rows: 1, deltalogs: logs, bytes: mib * MIB }
}

pub fn ts_ago(age_s: u64) -> u64 {
    (NOW_MS - age_s * 1000) << roost_state_machine::state::LOGICAL_BITS
}

pub fn group(partition_id: i64, segments: Vec<Segment>) -> Group {
    Group { segments, ..Group::new(partition_id) }
}

pub fn collection(groups: Vec<Group>) -> Collection {
    Collection {
        id: 1,
        auto_compaction: true,
        indexed: true,
        has_backfill: false,
        can_queue_merges: false,
        clustering_key: ClusteringKey::None,
        max_bytes: FULL_BYTES,
        channels: vec![Channel { name: "c_1v0".into(), groups, ..Channel::default() }],
    }
}

/// Returns the kind, the partition and the ascending inputs of each compaction.
pub fn summarize(specs: &[CompactionSpec]) -> Vec<(TaskKind, i64, Vec<i64>)> {
    let summarize = |spec: &CompactionSpec| {
        let mut inputs = spec.inputs.clone();
        inputs.sort_unstable();
        (TaskKind::try_from(spec.kind).unwrap(), spec.partition_id, inputs)
    };
    specs.iter().map(summarize).collect()
}

pub fn auto_plan(collection: &Collection) -> Vec<(TaskKind, i64, Vec<i64>)> {
    summarize(&plan(collection, CompactionConfig::default(), NOW_MS))
}
