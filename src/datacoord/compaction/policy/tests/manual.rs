//! Tests for each kind of manual compaction.

use TaskKind::{Cluster, Merge};
use roost_state_machine::error::Rejection;
use roost_state_machine::pb::milvus::ManualCompactionRequest;

use super::super::manual::{self, ManualPlan, ManualRequest, NodeCapacity};
use super::*;

fn plan_with_defaults(collection: &Collection, request: &ManualRequest) -> Result<ManualPlan, Rejection> {
    manual::plan_manual(collection, request, &CompactionConfig::default())
}

/// Two partitions with segments of all kinds.
fn full_collection() -> Collection {
    let clustered = Segment { clustered: true, ..segment(4, 800) };
    let one = vec![segment(1, 900), segment(2, 300), segment(3, 100), clustered, segment(5, 1000)];
    let deletes = vec![l0_segment(8, 5, 1, 1), l0_segment(9, 4, 1, 1)];
    let two = Group { l0: deletes, ..group(8, vec![segment(6, 700)]) };
    Collection { clustering_key: ClusteringKey::Scalar, ..collection(vec![group(7, one), two]) }
}

fn plan_request(collection: &Collection, request: ManualCompactionRequest) -> Result<ManualPlan, Rejection> {
    plan_with_defaults(collection, &ManualRequest::from_proto(&request))
}

fn plan_summary(collection: &Collection, request: ManualCompactionRequest) -> Vec<(TaskKind, i64, Vec<i64>)> {
    summarize(&plan_request(collection, request).unwrap().specs)
}

#[test]
fn without_conditions_everything_is_rewritten() {
    let all = full_collection();
    let request = ManualCompactionRequest::default();
    let first = [(Merge, 7, vec![5]), (Merge, 7, vec![1, 3]), (Merge, 7, vec![2])];
    let second = (Merge, 8, vec![6]);
    assert_eq!(plan_summary(&all, request.clone()), [&first[..], std::slice::from_ref(&second)].concat());
    assert_eq!(plan_summary(&all, ManualCompactionRequest { partition_id: 8, ..request.clone() }), [second]);
    assert_eq!(plan_summary(&all, ManualCompactionRequest { channel: "other".into(), ..request.clone() }), []);
    let some = ManualCompactionRequest { segment_ids: vec![1, 2], ..request.clone() };
    assert_eq!(plan_summary(&all, some), [(Merge, 7, vec![1]), (Merge, 7, vec![2])]);
    // Automatic compaction would skip this collection, but a manual one does not.
    let without_index = Collection { auto_compaction: false, indexed: false, ..full_collection() };
    assert_eq!(plan_summary(&without_index, request).len(), 4);
}

#[test]
fn due_clustered_segments_and_backfills_are_rewritten_alone() {
    let expired = Segment { clustered: true, expires_ms: NOW_MS, ..segment(3, 10) };
    let lacking = Segment { needs_backfill: true, ..segment(4, 10) };
    let all = collection(vec![group(7, [segments(&[10, 10]), vec![expired, lacking]].concat())]);
    let all = Collection { clustering_key: ClusteringKey::Scalar, ..all };
    let plan = |request| {
        let request = ManualRequest { now_ms: NOW_MS, ..ManualRequest::from_proto(&request) };
        summarize(&plan_with_defaults(&all, &request).unwrap().specs)
    };
    let both = (Merge, 7, vec![1, 2]);
    assert_eq!(plan(ManualCompactionRequest::default()), [both.clone(), (Merge, 7, vec![3]), (Merge, 7, vec![4])]);
    assert_eq!(plan(ManualCompactionRequest { target_size: 2048, ..Default::default() }), [both]);
    let clustering = ManualCompactionRequest { major_compaction: true, ..Default::default() };
    assert_eq!(plan(clustering), [(Cluster, 7, vec![1, 2, 3])]);
}

#[test]
fn requested_segments_must_all_be_usable() {
    for segment_ids in [vec![1, 77], vec![4], vec![8]] {
        let request = ManualCompactionRequest { segment_ids, ..Default::default() };
        let refusal = plan_request(&full_collection(), request).unwrap_err();
        let text = "not all segment ids provided could be compacted: service internal error";
        assert_eq!((refusal.code(), refusal.reason().as_str()), (5, text));
    }
}

#[test]
fn l0_and_major_compactions_ignore_thresholds() {
    let request = ManualCompactionRequest { l0_compaction: true, ..Default::default() };
    assert_eq!(plan_summary(&full_collection(), request), [(TaskKind::L0Compaction, 8, vec![8, 9])]);
    let request = ManualCompactionRequest { major_compaction: true, ..Default::default() };
    let expected = [(Cluster, 7, vec![1, 2, 3, 4, 5]), (Cluster, 8, vec![6])];
    assert_eq!(plan_summary(&full_collection(), request.clone()), expected);
    let without_key = Collection { clustering_key: ClusteringKey::None, ..full_collection() };
    assert_eq!(plan_summary(&without_key, request.clone()), []);
    let by_vector = Collection { clustering_key: ClusteringKey::Vector, ..full_collection() };
    assert_eq!(plan_request(&by_vector, request).unwrap_err().code(), 3000);
}

#[test]
fn segments_are_merged_up_to_a_requested_size() {
    let of = |target_size| ManualCompactionRequest { target_size, ..Default::default() };
    assert_eq!(plan_summary(&full_collection(), of(2048)), [(Merge, 7, vec![1, 3, 5])]);
    assert_eq!(plan_summary(&full_collection(), of(4096)), [(Merge, 7, vec![1, 2, 3, 5])]);
    assert_eq!(plan_request(&full_collection(), of(4096)).unwrap().specs[0].max_bytes, 4096 << 20);
    for too_small in [-1, 1, 1023] {
        assert_eq!(plan_request(&full_collection(), of(too_small)).unwrap_err().code(), 1100, "{too_small}");
    }
}

#[test]
fn a_request_waits_for_conflicting_compactions() {
    let mut all = full_collection();
    all.channels[0].groups[1].l0_tasks = 1;
    let rewrite = plan_request(&all, ManualCompactionRequest::default()).unwrap();
    assert_eq!((rewrite.specs.len(), rewrite.should_wait), (4, false), "merges wait in the queue");
    all.channels[0].groups[1].merge_tasks = 1;
    let deletes = ManualRequest::from_proto(&ManualCompactionRequest { l0_compaction: true, ..Default::default() });
    let queued = plan_with_defaults(&all, &deletes).unwrap();
    assert_eq!((queued.specs.len(), queued.should_wait), (1, false), "deletes wait in the queue too");
    let to_size = ManualCompactionRequest { target_size: 4096, ..Default::default() };
    assert!(plan_request(&all, to_size).unwrap().should_wait, "it is to take the result of the running merge");
    // Nothing else in this partition needs a compaction.
    let other_partition = ManualCompactionRequest { l0_compaction: true, partition_id: 7, ..Default::default() };
    assert_eq!(plan_request(&all, other_partition).unwrap(), ManualPlan::default());
}

#[test]
fn a_request_does_not_compact_its_own_output() {
    let request = ManualRequest { id_limit: 3, ..ManualRequest::from_proto(&ManualCompactionRequest::default()) };
    assert_eq!(
        summarize(&plan_with_defaults(&full_collection(), &request).unwrap().specs),
        [(Merge, 7, vec![1]), (Merge, 7, vec![2])]
    );
}

#[test]
fn many_small_segments_become_one() {
    let all = collection(vec![group(7, segments(&[1; 100]))]);
    for target_size in [0, 2048] {
        let request = ManualCompactionRequest { target_size, partition_id: -1, ..Default::default() };
        assert_eq!(plan_summary(&all, request), [(Merge, 7, (1..=100).collect())]);
    }
}

#[test]
fn the_nodes_limit_the_requested_size() {
    let all = collection(vec![group(7, segments(&[500; 16]))]);
    let sizes = |mib: u64, nodes| {
        let request =
            ManualRequest::from_proto(&ManualCompactionRequest { target_size: i64::MAX, ..Default::default() });
        let orders = plan_with_defaults(
            &all,
            &ManualRequest { capacity: NodeCapacity { segment_bytes: mib * MIB, query_nodes: nodes }, ..request },
        )
        .unwrap()
        .specs;
        orders.iter().map(|order| order.max_bytes >> 20).collect::<Vec<_>>()
    };
    assert_eq!(sizes(16_384, 1), [16_384]);
    assert_eq!(sizes(4096, 1), [4096; 2]);
    assert_eq!(sizes(0, 0), [1024; 8], "a full segment is always allowed");
    assert_eq!(sizes(16_384, 4), [2000; 4], "each query node gets a segment");
    assert_eq!(sizes(16_384, 8), [16_384], "unless they would be small");
}
