//! Table-driven tests for each compaction policy.

use super::*;
use TaskKind::{Cluster, Merge};

#[test]
fn small_segments_are_merged_if_they_fill_a_segment_or_are_several() {
    for (sizes, expected) in [
        (&[][..], vec![]),
        (&[100], vec![]),
        (&[100, 100], vec![]),
        (&[100, 100, 100], vec![vec![1, 2, 3]]),
        // A much larger segment is skipped until the others have grown.
        (&[400, 10, 10], vec![]),
        (&[400, 10, 10, 10], vec![vec![2, 3, 4]]),
        (&[200, 100, 100], vec![vec![1, 2, 3]]),
        (&[450, 450], vec![vec![1, 2]]),
        (&[420, 420], vec![]),
        (&[600, 600, 900, 1024], vec![]),
        (&[600, 10, 10, 10], vec![vec![2, 3, 4]]),
        // Together they are a bit larger than a full segment.
        (&[420, 420, 420], vec![vec![1, 2, 3]]),
        (&[430, 430, 430], vec![]),
        // Including the largest segment would exceed the size limit.
        (&[440, 429, 425, 425], vec![vec![2, 3, 4]]),
        // The leftover segment joins the merge.
        (&[450, 450, 300], vec![vec![1, 2, 3]]),
    ] {
        let mut merges = auto_plan(&collection(vec![group(7, segments(sizes))]));
        merges.sort_unstable_by_key(|(_, _, inputs)| inputs.clone());
        let expected: Vec<_> = expected.into_iter().map(|inputs| (Merge, 7, inputs)).collect();
        assert_eq!(merges, expected, "{sizes:?}");
    }
}

#[test]
fn a_few_small_segments_wait_for_many_deletes() {
    for (count, deleted_rows, has_buffered_writes, merges) in [
        (3, 600, false, 1),
        (3, 601, false, 0),
        (5, 9000, false, 0),
        (6, 9000, false, 1),
        (5, 0, true, 0),
        (6, 0, true, 1),
    ] {
        let rows = Group { unflushed_ts: ts_ago(100), ..group(7, segments(&vec![100; count])) };
        let deletes = Group { l0: vec![L0Segment { deleted_rows, ..l0_segment(9, 50, 1, 1) }], ..Group::new(-1) };
        let mut collection = collection(vec![deletes, rows]);
        collection.channels[0].has_buffered_writes = has_buffered_writes;
        assert_eq!(auto_plan(&collection).len(), merges, "{count} segments, {deleted_rows} deletes");
    }
}

#[test]
fn a_merge_that_takes_leftovers_makes_one_larger_segment() {
    let size =
        |sizes: &[u64]| plan(&collection(vec![group(7, segments(sizes))]), CompactionConfig::default(), 0)[0].max_bytes;
    assert_eq!(size(&[100, 100, 100]), 1024 << 20);
    assert_eq!(size(&[420, 420, 420]), 1280 << 20);
}

#[test]
fn segments_with_many_dead_rows_are_rewritten() {
    let full = segment(1, 1000);
    for (segment, is_due) in [
        (full, false),
        (Segment { deleted_rows: 199, ..full }, false),
        (Segment { deleted_rows: 200, ..full }, true),
        (Segment { deltalogs: 200, ..full }, false),
        (Segment { deltalogs: 201, ..full }, true),
        (Segment { delete_bytes: 16 * MIB, ..full }, false),
        (Segment { delete_bytes: 16 * MIB + 1, ..full }, true),
        (Segment { expires_ms: NOW_MS + 1, ..full }, false),
        (Segment { expires_ms: NOW_MS, ..full }, true),
        // A segment is not rewritten while its index is still being built.
        (Segment { deleted_rows: 200, indexed: false, ..full }, false),
        (Segment { clustered: true, deleted_rows: 200, ..full }, true),
        (Segment { clustered: true, expires_ms: NOW_MS, ..full }, true),
    ] {
        let expected = if is_due { vec![(Merge, 7, vec![1])] } else { vec![] };
        assert_eq!(auto_plan(&collection(vec![group(7, vec![segment])])), expected, "{segment:?}");
    }
}

#[test]
fn rewrites_take_small_segments_with_them() {
    let many = |segment: Segment| Segment { deleted_rows: 500, ..segment };
    let all = vec![many(segment(1, 800)), many(segment(2, 300)), segment(3, 100), segment(4, 900)];
    assert_eq!(auto_plan(&collection(vec![group(7, all)])), [(Merge, 7, vec![1, 3]), (Merge, 7, vec![2])]);
    let all = vec![many(segment(1, 1)), segment(2, 400)];
    assert_eq!(auto_plan(&collection(vec![group(7, all)])), [(Merge, 7, vec![1])], "but no much larger one");
    // A clustered segment is rewritten alone to keep its key locality.
    let all = vec![Segment { clustered: true, ..many(segment(1, 300)) }, segment(2, 100), segment(3, 100)];
    assert_eq!(auto_plan(&collection(vec![group(7, all)])), [(Merge, 7, vec![1])]);
}

#[test]
fn some_collections_are_left_alone() {
    let small = || collection(vec![group(7, segments(&[10, 10, 10]))]);
    assert_eq!(auto_plan(&small()).len(), 1);
    assert_eq!(auto_plan(&Collection { auto_compaction: false, ..small() }), []);
    assert_eq!(auto_plan(&Collection { indexed: false, ..small() }), []);
    let mut truncated = small();
    truncated.channels[0].truncating = true;
    assert_eq!(auto_plan(&truncated), []);
}

#[test]
fn deletes_are_compacted_although_merges_are_off() {
    let group = Group { l0: vec![l0_segment(9, 100, 1, 1)], ..Group::new(7) };
    let collection = Collection { auto_compaction: false, ..collection(vec![group]) };
    assert_eq!(auto_plan(&collection), [(TaskKind::L0Compaction, 7, vec![9])]);
}

#[test]
fn segments_of_different_partitions_and_vchannels_stay_apart() {
    let groups = || vec![group(7, segments(&[10, 10])), group(8, segments(&[10, 10]))];
    let mut two = collection(groups());
    two.channels.push(Channel { name: "c_1v1".into(), groups: groups(), ..Channel::default() });
    assert_eq!(auto_plan(&two), []);
}

#[test]
fn small_l0_batches_wait_only_while_deletes_arrive() {
    let plan = |all: &[L0Segment]| {
        let group = Group { l0: all.to_vec(), ..Group::new(7) };
        auto_plan(&collection(vec![group])).into_iter().map(|(_, _, inputs)| inputs).collect::<Vec<_>>()
    };
    let recent = [l0_segment(1, 20, 1, 1), l0_segment(2, 10, 1, 1)];
    assert_eq!(plan(&recent), Vec::<Vec<i64>>::new());
    assert_eq!(plan(&[l0_segment(1, 40, 1, 1), l0_segment(2, 31, 1, 1)]), [[1, 2]]);
    assert_eq!(plan(&[l0_segment(1, 20, 9, 1), l0_segment(2, 10, 1, 1)]), [[1, 2]], "ten logs");
    assert_eq!(plan(&[l0_segment(1, 20, 1, 7), l0_segment(2, 10, 1, 1)]), [[1, 2]], "8 MB");
    // The oldest come first, up to 64 MB.
    assert_eq!(
        plan(&[l0_segment(1, 10, 1, 40), l0_segment(2, 20, 1, 60), l0_segment(3, 30, 1, 4)]),
        [vec![2, 3], vec![1]]
    );
    assert_eq!(plan(&[l0_segment(1, 10, 1, 400)]), [[1]], "a large one has its own compaction");
    assert_eq!(plan(&[l0_segment(1, 50, 600, 1), l0_segment(2, 40, 600, 1)]), [[1], [2]]);
}

#[test]
fn deletes_wait_for_older_rows_that_are_not_flushed() {
    let all = |unsaved_from, of_other| {
        let deletes = vec![l0_segment(1, 100, 1, 1), l0_segment(2, 60, 1, 1)];
        let everywhere = Group { l0: deletes, ..Group::new(-1) };
        let growing = Group { unflushed_ts: unsaved_from, ..Group::new(7) };
        auto_plan(&collection(vec![everywhere, growing, Group { unflushed_ts: of_other, ..Group::new(8) }]))
    };
    assert_eq!(all(NEVER, NEVER), [(TaskKind::L0Compaction, -1, vec![1, 2])]);
    assert_eq!(all(ts_ago(60), NEVER), [(TaskKind::L0Compaction, -1, vec![1, 2])]);
    assert_eq!(all(ts_ago(80), NEVER), [(TaskKind::L0Compaction, -1, vec![1])]);
    assert_eq!(all(ts_ago(80), ts_ago(101)), []);
    assert_eq!(all(0, NEVER), [], "a segment without a position may have any row");
    // Unflushed rows do not block the deletes of another partition.
    let one = Group { l0: vec![l0_segment(1, 100, 1, 1)], ..Group::new(7) };
    let other = Group { unflushed_ts: 0, ..Group::new(8) };
    assert_eq!(auto_plan(&collection(vec![one, other])), [(TaskKind::L0Compaction, 7, vec![1])]);
}

#[test]
fn l0_compactions_and_merges_exclude_each_other() {
    let small = |partition| group(partition, segments(&[10, 10, 10]));
    let deletes = |partition| Group { l0: vec![l0_segment(9, 100, 1, 1)], ..Group::new(partition) };
    let merge = |partition| (Merge, partition, vec![1, 2, 3]);
    let both = Group { segments: segments(&[10, 10, 10]), ..deletes(7) };
    assert_eq!(auto_plan(&collection(vec![both.clone(), small(8)])), [(TaskKind::L0Compaction, 7, vec![9]), merge(8)]);
    assert_eq!(auto_plan(&collection(vec![deletes(-1), small(7)])), [(TaskKind::L0Compaction, -1, vec![9])]);
    // Neither kind starts while the other runs, and no new merge overtakes the pending L0 compaction.
    assert_eq!(auto_plan(&collection(vec![Group { merge_tasks: 1, ..both.clone() }, small(8)])), [merge(8)]);
    assert_eq!(auto_plan(&collection(vec![deletes(-1), Group { merge_tasks: 1, ..small(7) }, small(8)])), []);
    assert_eq!(auto_plan(&collection(vec![Group { l0_tasks: 1, ..small(7) }, small(8)])), [merge(8)]);
    assert_eq!(auto_plan(&collection(vec![Group { l0_tasks: 1, ..Group::new(-1) }, small(8)])), []);
}

#[test]
fn merges_and_backfills_take_turns_with_steady_deletes() {
    let plan = |segments: Vec<Segment>, merge_tasks| {
        let deletes = Group { l0: vec![l0_segment(9, 100, 1, 1)], l0_tasks: 1, ..Group::new(-1) };
        let rows = Group { merge_tasks, ..group(7, segments) };
        auto_plan(&Collection { can_queue_merges: true, ..collection(vec![deletes, rows]) })
    };
    let deletes = (TaskKind::L0Compaction, -1, vec![9]);
    assert_eq!(plan(segments(&[10, 10, 10]), 0), [deletes.clone(), (Merge, 7, vec![1, 2, 3])]);
    assert_eq!(plan(vec![Segment { needs_backfill: true, ..segment(1, 900) }], 0), [deletes, (Merge, 7, vec![1])]);
    assert_eq!(plan(segments(&[10, 10, 10]), 1), [], "the deletes are next");
}

#[test]
fn clustering_begins_by_itself_only_if_it_is_enabled() {
    let hours = |hours: u64| NOW_MS - hours * 3_600_000;
    let on = CompactionConfig { clustering: true, ..CompactionConfig::default() };
    let plan = |sizes: &[u64], clustered_ms, key, settings| {
        let group = Group { clustered_ms, ..group(7, segments(sizes)) };
        summarize(&plan(&Collection { clustering_key: key, ..collection(vec![group]) }, settings, NOW_MS))
    };
    let expected = [(Cluster, 7, vec![1, 2])];
    assert_eq!(plan(&[900, 900], 0, ClusteringKey::Scalar, on), expected);
    assert_eq!(plan(&[900, 900], 0, ClusteringKey::Scalar, CompactionConfig::default()), []);
    assert_eq!(plan(&[900, 900], 0, ClusteringKey::None, on), []);
    assert_eq!(plan(&[900, 900], 0, ClusteringKey::Vector, on), []);
    assert_eq!(plan(&[200, 200], 0, ClusteringKey::Scalar, on), [], "too little is new");
    assert_eq!(plan(&[200, 200], hours(72), ClusteringKey::Scalar, on), expected);
    assert_eq!(plan(&[200, 200], hours(71), ClusteringKey::Scalar, on), []);
    assert_eq!(plan(&[900, 900], hours(0), ClusteringKey::Scalar, on), [], "too soon");
}

#[test]
fn storage_upgrades_are_limited() {
    let old = |id| Segment { has_old_format: true, ..segment(id, 1000) };
    let all = collection(vec![group(7, vec![old(1), segment(2, 1000), old(3)]), group(8, vec![old(4), old(5)])]);
    assert_eq!(summarize(&plan_upgrades(&all, 3)), [(Merge, 7, vec![1]), (Merge, 7, vec![3]), (Merge, 8, vec![4])]);
    assert_eq!(plan_upgrades(&Collection { auto_compaction: false, ..all }, 3), []);
}

#[test]
fn settings_decide_what_is_due() {
    let usual = CompactionConfig::default();
    let count = |group: &Group, settings| plan(&collection(vec![group.clone()]), settings, NOW_MS).len();
    let of_deletes =
        |age_s| Group { l0: vec![l0_segment(8, age_s, 1, 1), l0_segment(9, age_s, 1, 1)], ..Group::new(7) };
    let deleted = group(7, vec![Segment { deleted_rows: 100, deltalogs: 5, ..segment(1, 1000) }]);
    for (group, settings, before, after) in [
        (group(7, segments(&[10, 10, 10])), CompactionConfig { enabled: false, ..usual }, 1, 0),
        (group(7, segments(&[10, 10, 10])), CompactionConfig { min_segments: 4, ..usual }, 1, 0),
        (group(7, segments(&[600, 300])), CompactionConfig { small_ratio: 0.6, ..usual }, 0, 1),
        (group(7, segments(&[400, 300])), CompactionConfig { full_ratio: 0.6, ..usual }, 0, 1),
        (deleted.clone(), CompactionConfig { rewrite_ratio: 0.1, ..usual }, 0, 1),
        (deleted, CompactionConfig { rewrite_delete_logs: 4, ..usual }, 0, 1),
        (of_deletes(60), CompactionConfig { automatic: false, ..usual }, 1, 0),
        (of_deletes(60), CompactionConfig { level0_max_logs: 1, ..usual }, 1, 2),
        (of_deletes(1), CompactionConfig { level0_min_logs: 2, ..usual }, 0, 1),
    ] {
        assert_eq!([count(&group, usual), count(&group, settings)], [before, after], "{settings:?}");
    }
    assert_eq!(count(&group(7, vec![Segment { has_stale_index: true, ..segment(1, 1000) }]), usual), 1);
}
