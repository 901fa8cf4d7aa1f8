//! One table for each policy.

use super::*;
use TaskKind::{Cluster, Merge};

#[test]
fn small_segments_are_merged_if_they_fill_a_segment_or_are_several() {
    for (sizes, expected) in [
        (&[][..], vec![]),
        (&[100], vec![]),
        (&[100, 100], vec![]),
        (&[100, 100, 100], vec![vec![1, 2, 3]]),
        // A much larger one waits until the others have grown.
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
        // With the largest one it would be too much.
        (&[440, 429, 425, 425], vec![vec![2, 3, 4]]),
        // One that is left over goes to the other merge.
        (&[450, 450, 300], vec![vec![1, 2, 3]]),
    ] {
        let mut merges = planned(&collection(vec![group(7, segments(sizes))]));
        merges.sort_unstable_by_key(|(_, _, inputs)| inputs.clone());
        let expected: Vec<_> = expected.into_iter().map(|inputs| (Merge, 7, inputs)).collect();
        assert_eq!(merges, expected, "{sizes:?}");
    }
}

#[test]
fn a_merge_that_takes_leftovers_makes_one_larger_segment() {
    let size = |sizes: &[u64]| due(&collection(vec![group(7, segments(sizes))]), Compaction::default(), 0)[0].max_bytes;
    assert_eq!(size(&[100, 100, 100]), 1024 << 20);
    assert_eq!(size(&[420, 420, 420]), 1280 << 20);
}

#[test]
fn segments_with_many_useless_rows_are_rewritten() {
    let full = segment(1, 1000);
    for (segment, is_due) in [
        (full, false),
        (Segment { deleted_rows: 199, ..full }, false),
        (Segment { deleted_rows: 200, ..full }, true),
        (Segment { delete_logs: 200, ..full }, false),
        (Segment { delete_logs: 201, ..full }, true),
        (Segment { delete_bytes: 16 * MIB, ..full }, false),
        (Segment { delete_bytes: 16 * MIB + 1, ..full }, true),
        (Segment { expires_ms: NOW_MS + 1, ..full }, false),
        (Segment { expires_ms: NOW_MS, ..full }, true),
        // A new index is not thrown away before it is built.
        (Segment { deleted_rows: 200, indexed: false, ..full }, false),
        (Segment { clustered: true, deleted_rows: 200, ..full }, true),
        (Segment { clustered: true, expires_ms: NOW_MS, ..full }, false),
    ] {
        let expected = if is_due { vec![(Merge, 7, vec![1])] } else { vec![] };
        assert_eq!(planned(&collection(vec![group(7, vec![segment])])), expected, "{segment:?}");
    }
}

#[test]
fn rewrites_take_small_segments_with_them() {
    let many = |segment: Segment| Segment { deleted_rows: 500, ..segment };
    let all = vec![many(segment(1, 800)), many(segment(2, 300)), segment(3, 100), segment(4, 900)];
    assert_eq!(planned(&collection(vec![group(7, all)])), [(Merge, 7, vec![1, 3]), (Merge, 7, vec![2])]);
    let all = vec![many(segment(1, 1)), segment(2, 400)];
    assert_eq!(planned(&collection(vec![group(7, all)])), [(Merge, 7, vec![1])], "but no much larger one");
    // Clustered rows stay with their neighbours.
    let all = vec![Segment { clustered: true, ..many(segment(1, 300)) }, segment(2, 100), segment(3, 100)];
    assert_eq!(planned(&collection(vec![group(7, all)])), [(Merge, 7, vec![1])]);
}

#[test]
fn some_collections_are_left_alone() {
    let small = || collection(vec![group(7, segments(&[10, 10, 10]))]);
    assert_eq!(planned(&small()).len(), 1);
    assert_eq!(planned(&Collection { automatic: false, ..small() }), []);
    assert_eq!(planned(&Collection { indexed: false, ..small() }), []);
    let mut truncated = small();
    truncated.channels[0].truncating = true;
    assert_eq!(planned(&truncated), []);
}

#[test]
fn deletes_are_compacted_although_merges_are_off() {
    let group = Group { deletes: vec![deletes(9, 100, 1, 1)], ..Group::new(7) };
    let collection = Collection { automatic: false, ..collection(vec![group]) };
    assert_eq!(planned(&collection), [(TaskKind::L0Compaction, 7, vec![9])]);
}

#[test]
fn segments_of_different_partitions_and_vchannels_stay_apart() {
    let groups = || vec![group(7, segments(&[10, 10])), group(8, segments(&[10, 10]))];
    let mut two = collection(groups());
    two.channels.push(Channel { name: "c_1v1".into(), truncating: false, groups: groups() });
    assert_eq!(planned(&two), []);
}

#[test]
fn deletes_wait_for_company_only_while_more_arrive() {
    let of = |all: &[Deletes]| {
        let group = Group { deletes: all.to_vec(), ..Group::new(7) };
        planned(&collection(vec![group])).into_iter().map(|(_, _, inputs)| inputs).collect::<Vec<_>>()
    };
    let recent = [deletes(1, 20, 1, 1), deletes(2, 10, 1, 1)];
    assert_eq!(of(&recent), Vec::<Vec<i64>>::new());
    assert_eq!(of(&[deletes(1, 40, 1, 1), deletes(2, 31, 1, 1)]), [[1, 2]]);
    assert_eq!(of(&[deletes(1, 20, 9, 1), deletes(2, 10, 1, 1)]), [[1, 2]], "ten logs");
    assert_eq!(of(&[deletes(1, 20, 1, 7), deletes(2, 10, 1, 1)]), [[1, 2]], "8 MB");
    // The oldest come first, up to 64 MB.
    assert_eq!(of(&[deletes(1, 10, 1, 40), deletes(2, 20, 1, 60), deletes(3, 30, 1, 4)]), [vec![2, 3], vec![1]]);
    assert_eq!(of(&[deletes(1, 10, 1, 400)]), [[1]], "a large one has its own compaction");
    assert_eq!(of(&[deletes(1, 50, 600, 1), deletes(2, 40, 600, 1)]), [[1], [2]]);
}

#[test]
fn deletes_wait_for_older_rows_that_are_not_flushed() {
    let all = |unsaved_from, of_other| {
        let deletes = vec![deletes(1, 100, 1, 1), deletes(2, 60, 1, 1)];
        let everywhere = Group { deletes, ..Group::new(-1) };
        let growing = Group { unsaved_from, ..Group::new(7) };
        planned(&collection(vec![everywhere, growing, Group { unsaved_from: of_other, ..Group::new(8) }]))
    };
    assert_eq!(all(NEVER, NEVER), [(TaskKind::L0Compaction, -1, vec![1, 2])]);
    assert_eq!(all(ago(60), NEVER), [(TaskKind::L0Compaction, -1, vec![1, 2])]);
    assert_eq!(all(ago(80), NEVER), [(TaskKind::L0Compaction, -1, vec![1])]);
    assert_eq!(all(ago(80), ago(101)), []);
    assert_eq!(all(0, NEVER), [], "a segment without a position may have any row");
    // Rows of another partition do not matter to the deletes of one.
    let one = Group { deletes: vec![deletes(1, 100, 1, 1)], ..Group::new(7) };
    let other = Group { unsaved_from: 0, ..Group::new(8) };
    assert_eq!(planned(&collection(vec![one, other])), [(TaskKind::L0Compaction, 7, vec![1])]);
}

#[test]
fn deletes_and_merges_of_a_partition_take_turns() {
    let small = |partition| group(partition, segments(&[10, 10, 10]));
    let deletes = |partition| Group { deletes: vec![deletes(9, 100, 1, 1)], ..Group::new(partition) };
    let merge = |partition| (Merge, partition, vec![1, 2, 3]);
    let both = Group { segments: segments(&[10, 10, 10]), ..deletes(7) };
    assert_eq!(planned(&collection(vec![both.clone(), small(8)])), [(TaskKind::L0Compaction, 7, vec![9]), merge(8)]);
    assert_eq!(planned(&collection(vec![deletes(-1), small(7)])), [(TaskKind::L0Compaction, -1, vec![9])]);
    // Neither begins while the other kind runs. No further merge is added before the deletes.
    assert_eq!(planned(&collection(vec![Group { merging: 1, ..both.clone() }, small(8)])), [merge(8)]);
    assert_eq!(planned(&collection(vec![deletes(-1), Group { merging: 1, ..small(7) }, small(8)])), []);
    assert_eq!(planned(&collection(vec![Group { deleting: 1, ..small(7) }, small(8)])), [merge(8)]);
    assert_eq!(planned(&collection(vec![Group { deleting: 1, ..Group::new(-1) }, small(8)])), []);
}

#[test]
fn clustering_begins_by_itself_only_if_it_is_enabled() {
    let hours = |hours: u64| NOW_MS - hours * 3_600_000;
    let on = Compaction { clustering: true, ..Compaction::default() };
    let of = |sizes: &[u64], clustered_ms, key, settings| {
        let group = Group { clustered_ms, ..group(7, segments(sizes)) };
        outline(&due(&Collection { key, ..collection(vec![group]) }, settings, NOW_MS))
    };
    let expected = [(Cluster, 7, vec![1, 2])];
    assert_eq!(of(&[900, 900], 0, ClusteringKey::Scalar, on), expected);
    assert_eq!(of(&[900, 900], 0, ClusteringKey::Scalar, Compaction::default()), []);
    assert_eq!(of(&[900, 900], 0, ClusteringKey::None, on), []);
    assert_eq!(of(&[900, 900], 0, ClusteringKey::Vector, on), []);
    assert_eq!(of(&[200, 200], 0, ClusteringKey::Scalar, on), [], "too little is new");
    assert_eq!(of(&[200, 200], hours(72), ClusteringKey::Scalar, on), expected);
    assert_eq!(of(&[200, 200], hours(71), ClusteringKey::Scalar, on), []);
    assert_eq!(of(&[900, 900], hours(0), ClusteringKey::Scalar, on), [], "too soon");
}

#[test]
fn few_segments_are_rewritten_for_their_format() {
    let old = |id| Segment { outdated: true, ..segment(id, 1000) };
    let all = collection(vec![group(7, vec![old(1), segment(2, 1000), old(3)]), group(8, vec![old(4), old(5)])]);
    assert_eq!(outline(&upgrades(&all, 3)), [(Merge, 7, vec![1]), (Merge, 7, vec![3]), (Merge, 8, vec![4])]);
    assert_eq!(upgrades(&Collection { automatic: false, ..all }, 3), []);
}

#[test]
fn settings_decide_what_is_due() {
    let usual = Compaction::default();
    let count = |group: &Group, settings| due(&collection(vec![group.clone()]), settings, NOW_MS).len();
    let of_deletes = |age_s| Group { deletes: vec![deletes(8, age_s, 1, 1), deletes(9, age_s, 1, 1)], ..Group::new(7) };
    let deleted = group(7, vec![Segment { deleted_rows: 100, delete_logs: 5, ..segment(1, 1000) }]);
    for (group, settings, before, after) in [
        (group(7, segments(&[10, 10, 10])), Compaction { enabled: false, ..usual }, 1, 0),
        (group(7, segments(&[10, 10, 10])), Compaction { min_segments: 4, ..usual }, 1, 0),
        (group(7, segments(&[600, 300])), Compaction { small_ratio: 0.6, ..usual }, 0, 1),
        (group(7, segments(&[400, 300])), Compaction { full_ratio: 0.6, ..usual }, 0, 1),
        (deleted.clone(), Compaction { rewrite_ratio: 0.1, ..usual }, 0, 1),
        (deleted, Compaction { rewrite_delete_logs: 4, ..usual }, 0, 1),
        (of_deletes(60), Compaction { automatic: false, ..usual }, 1, 0),
        (of_deletes(60), Compaction { level0_max_logs: 1, ..usual }, 1, 2),
        (of_deletes(1), Compaction { level0_min_logs: 2, ..usual }, 0, 1),
    ] {
        assert_eq!([count(&group, usual), count(&group, settings)], [before, after], "{settings:?}");
    }
    assert_eq!(count(&group(7, vec![Segment { has_stale_index: true, ..segment(1, 1000) }]), usual), 1);
}
