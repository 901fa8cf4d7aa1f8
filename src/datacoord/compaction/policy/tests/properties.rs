//! Property tests of compaction plans over collections with random segments.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use proptest::prelude::*;

use super::super::due::why_due;
use super::super::merge::is_small;
use super::super::pack::expanded_size;
use super::*;

fn any_segment() -> impl Strategy<Value = Segment> {
    let size = prop_oneof![4 => 1..520u64, 1 => 500..1100u64, 1 => 1000..3000u64];
    let deleted = prop_oneof![4 => Just(0u64), 1 => 0..1000u64];
    let expires = prop_oneof![4 => Just(NEVER), 1 => NOW_MS - 5..NOW_MS + 5];
    (size, deleted, expires, prop::bool::weighted(0.9), prop::bool::weighted(0.1)).prop_map(
        |(mib, deleted_rows, expires_ms, indexed, clustered)| Segment {
            deleted_rows,
            expires_ms,
            indexed,
            clustered,
            ..segment(0, mib)
        },
    )
}

fn has_many_deletes(segment: &Segment) -> bool {
    why_due(&Segment { expires_ms: NEVER, ..*segment }, &CompactionConfig::default(), NOW_MS).is_some()
}

fn any_l0_segment() -> impl Strategy<Value = L0Segment> {
    (0..100u64, 1..700u64, 0..70u64).prop_map(|(age_s, logs, mib)| l0_segment(0, age_s, logs, mib))
}

fn any_group() -> impl Strategy<Value = Group> {
    let segments = prop::collection::vec(any_segment(), 0..40);
    let all_deletes = prop::collection::vec(any_l0_segment(), 0..4);
    let unsaved_from = prop_oneof![2 => Just(NEVER), 1 => (0..100u64).prop_map(ts_ago)];
    (segments, all_deletes, unsaved_from, prop_oneof![5 => Just(0usize), 1 => 1..3usize]).prop_map(
        |(segments, deletes, unsaved_from, merging)| Group {
            segments,
            l0: deletes,
            unflushed_ts: unsaved_from,
            merge_tasks: merging,
            ..Group::new(0)
        },
    )
}

/// The first group holds the deletes that apply to all partitions, and has no rows.
fn any_collection() -> impl Strategy<Value = Collection> {
    (prop::collection::vec(any_group(), 1..4), any::<bool>()).prop_map(|(mut groups, of_all)| {
        let mut ids = 1..;
        for (group, partition_id) in groups.iter_mut().zip(if of_all { [-1, 7, 8] } else { [6, 7, 8] }) {
            group.partition_id = partition_id;
            if partition_id < 0 {
                group.segments.clear();
                group.merge_tasks = 0;
            }
            for segment in &mut group.segments {
                segment.id = ids.next().unwrap();
            }
            for deletes in &mut group.l0 {
                deletes.id = ids.next().unwrap();
            }
        }
        collection(groups)
    })
}

fn find_group(collection: &Collection, partition_id: i64) -> &Group {
    collection.groups().find(|group| group.partition_id == partition_id).unwrap()
}

/// Whether a rule requires a merge in the group: a segment must be rewritten, or the smallest ones fit together.
fn needs_merge(group: &Group) -> bool {
    let usable: Vec<&Segment> = group.segments.iter().filter(|segment| segment.indexed).collect();
    let must = |segment: &&Segment| has_many_deletes(segment) || segment.expires_ms <= NOW_MS;
    let small = usable.iter().filter(|segment| {
        !must(segment) && !segment.clustered && is_small(segment, FULL_BYTES, &CompactionConfig::default())
    });
    let mut sizes: Vec<u64> = small.map(|segment| segment.bytes).collect();
    sizes.sort_unstable();
    let two_fill = sizes.iter().rev().take(2).sum::<u64>() * 100 >= FULL_BYTES * 85;
    let fit = |three: &[u64]| three[2] <= three[0] + three[1] && three.iter().sum::<u64>() <= FULL_BYTES;
    let three_fit = sizes.windows(3).next().is_some_and(fit);
    usable.iter().any(must) || (sizes.len() >= 2 && two_fill) || three_fit
}

/// Simulates a finished compaction. The output segments are indexed and have no deleted or expired rows.
fn apply(mut collection: Collection, spec: &CompactionSpec, next_id: &mut i64) -> Collection {
    let rows = find_group(&collection, spec.partition_id).segments.iter();
    let used = rows.filter(|segment| spec.inputs.contains(&segment.id)).collect::<Vec<_>>();
    let useful = |segment: &&Segment| segment.bytes / 1000 * (1000 - segment.deleted_rows.min(1000));
    let mut bytes = used.iter().map(useful).sum::<u64>();
    let clustered = used.iter().all(|segment| segment.clustered);
    collection.retain(|id| !spec.inputs.contains(&id));
    let groups = &mut collection.channels[0].groups;
    let group = groups.iter_mut().find(|group| group.partition_id == spec.partition_id).unwrap();
    while bytes > 0 {
        let part = bytes.min(u64::try_from(spec.max_bytes).unwrap());
        group.segments.push(Segment { bytes: part, clustered, ..segment(*next_id, 0) });
        *next_id += 1;
        bytes -= part;
    }
    if spec.kind == i32::from(TaskKind::L0Compaction) {
        for group in groups.iter_mut().filter(|group| group.overlaps(spec.partition_id)) {
            for segment in &mut group.segments {
                segment.deltalogs += 1;
                segment.deleted_rows += 30;
            }
        }
    }
    collection
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(256))]

    #[test]
    fn plans_follow_the_rules(collection in any_collection()) {
        let specs = plan(&collection, CompactionConfig::default(), NOW_MS);
        let mut seen = BTreeSet::new();
        for spec in &specs {
            let group = find_group(&collection, spec.partition_id);
            prop_assert!(!spec.inputs.is_empty());
            prop_assert!(spec.inputs.iter().all(|id| seen.insert(*id)), "in two plans: {spec:?}");
            if spec.kind == i32::from(TaskKind::L0Compaction) {
                let all = group.l0.iter().filter(|deletes| spec.inputs.contains(&deletes.id)).collect::<Vec<_>>();
                prop_assert_eq!(all.len(), spec.inputs.len());
                for other in collection.groups().filter(|other| other.overlaps(spec.partition_id)) {
                    prop_assert!(all.iter().all(|deletes| deletes.max_ts <= other.unflushed_ts));
                    prop_assert_eq!(other.merge_tasks, 0);
                }
                let logs: u64 = all.iter().map(|deletes| deletes.deltalogs).sum();
                let bytes: u64 = all.iter().map(|deletes| deletes.bytes).sum();
                prop_assert!(all.len() == 1 || (logs <= 1000 && bytes <= 64 * MIB));
            } else {
                let is_input = |segment: &&Segment| spec.inputs.contains(&segment.id);
                let all = group.segments.iter().filter(is_input).collect::<Vec<_>>();
                prop_assert_eq!(all.len(), spec.inputs.len());
                prop_assert!(all.iter().all(|segment| segment.indexed));
                prop_assert!(all.len() == 1 || all.iter().all(|segment| !segment.clustered));
                let bytes = all.iter().map(|segment| segment.bytes).sum::<u64>();
                prop_assert!(all.len() == 1 || bytes <= expanded_size(FULL_BYTES, &CompactionConfig::default()));
                prop_assert!(all.len() <= 30);
                let must = |segment: &&Segment| has_many_deletes(segment) || segment.expires_ms <= NOW_MS;
                let is_doubled = all.iter().all(|segment| must(segment) || segment.bytes <= bytes / 2);
                prop_assert!(is_doubled || bytes >= FULL_BYTES / 100 * 85, "not worth it: {all:?}");
                prop_assert!(all.len() > 1 || has_many_deletes(all[0]) || all[0].expires_ms <= NOW_MS);
            }
        }
        // An L0 compaction and a merge are never planned together for one partition.
        for spec in specs.iter().filter(|spec| spec.kind == i32::from(TaskKind::L0Compaction)) {
            let group = find_group(&collection, spec.partition_id);
            let is_merge = |spec: &CompactionSpec| spec.kind == i32::from(TaskKind::Merge);
            prop_assert!(!specs.iter().any(|spec| is_merge(spec) && group.overlaps(spec.partition_id)));
        }
    }

    #[test]
    fn what_a_rule_requires_is_planned(mut collection in any_collection()) {
        for group in &mut collection.channels[0].groups {
            group.l0.clear();
        }
        let specs = plan(&collection, CompactionConfig::default(), NOW_MS);
        for group in collection.groups() {
            let is_merged = specs.iter().any(|spec| spec.partition_id == group.partition_id);
            prop_assert!(is_merged || !needs_merge(group), "partition {}", group.partition_id);
        }
    }

    #[test]
    fn planning_comes_to_an_end(mut collection in any_collection()) {
        for group in &mut collection.channels[0].groups {
            group.merge_tasks = 0;
        }
        let mut next_id = 1_000_000;
        let mut rounds = 0;
        loop {
            let specs = plan(&collection, CompactionConfig::default(), NOW_MS);
            if specs.is_empty() {
                break;
            }
            for spec in &specs {
                collection = apply(collection, spec, &mut next_id);
            }
            rounds += 1;
            prop_assert!(rounds < 40, "{specs:?}");
        }
    }
}

/// Simulates equal-sized flushes next to an initial segment. Returns (bytes written by merges, final segment count).
fn simulate_flushes(first: u64, flushes: u64, flushed: u64) -> (u64, usize) {
    let sized = |id, bytes| Segment { bytes, ..segment(id, 0) };
    let mut collection = collection(vec![group(7, vec![sized(1, first)])]);
    let mut next_id = 2;
    let mut written = 0;
    for _ in 0..flushes {
        collection.channels[0].groups[0].segments.push(sized(next_id, flushed));
        next_id += 1;
        while let Some(spec) = plan(&collection, CompactionConfig::default(), NOW_MS).pop() {
            let all = find_group(&collection, 7).segments.iter();
            written += all.filter(|segment| spec.inputs.contains(&segment.id)).map(|input| input.bytes).sum::<u64>();
            collection = apply(collection, &spec, &mut next_id);
        }
    }
    (written, find_group(&collection, 7).segments.len())
}

#[test]
fn small_flushes_rewrite_each_row_a_few_times() {
    const ROW_BYTES: u64 = 1000;
    for (flushes, rewrites_max, segments_max) in [(10, 2, 4), (1000, 7, 12), (10_000, 10, 16)] {
        let (written, segments) = simulate_flushes(20_000 * ROW_BYTES, flushes, 10 * ROW_BYTES);
        let inserted = flushes * 10 * ROW_BYTES;
        assert!(written <= rewrites_max * inserted, "{flushes} flushes: {written} bytes for {inserted}");
        assert!(segments <= segments_max, "{flushes} flushes leave {segments} segments");
    }
}

/// The leader replans all collections every minute. Only optimized builds meet the time limit.
#[test]
fn a_million_segments_are_planned_quickly() {
    let sizes: Vec<u64> = (0..100).map(|place| if place < 90 { 1000 } else { place }).collect();
    let one = collection(vec![group(7, segments(&sizes))]);
    let all: Vec<Collection> = (1..=10_000).map(|id| Collection { id, ..one.clone() }).collect();
    let started = Instant::now();
    let specs: usize = all.iter().map(|collection| plan(collection, CompactionConfig::default(), NOW_MS).len()).sum();
    let took = started.elapsed();
    assert_eq!(specs, 10_000);
    assert!(cfg!(debug_assertions) || took < Duration::from_millis(300), "{took:?}");
}
