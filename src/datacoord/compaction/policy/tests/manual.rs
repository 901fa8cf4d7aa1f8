//! The forms of a user's request.

use roost_core::error::Rejection;
use roost_core::pb::milvus::ManualCompactionRequest;

use super::super::manual::{self, Chosen, ManualRequest, Room};
use super::*;
use TaskKind::{Cluster, Merge};

fn chosen(collection: &Collection, wanted: &ManualRequest) -> Result<Chosen, Rejection> {
    manual::chosen(collection, wanted, &Compaction::default())
}

/// Two partitions with segments of all kinds.
fn full_collection() -> Collection {
    let clustered = Segment { clustered: true, ..segment(4, 800) };
    let one = vec![segment(1, 900), segment(2, 300), segment(3, 100), clustered, segment(5, 1000)];
    let deletes = vec![deletes(8, 5, 1, 1), deletes(9, 4, 1, 1)];
    let two = Group { deletes, ..group(8, vec![segment(6, 700)]) };
    Collection { key: ClusteringKey::Scalar, ..collection(vec![group(7, one), two]) }
}

fn ask(collection: &Collection, request: ManualCompactionRequest) -> Result<Chosen, Rejection> {
    chosen(collection, &ManualRequest::of(&request))
}

fn done(collection: &Collection, request: ManualCompactionRequest) -> Vec<(TaskKind, i64, Vec<i64>)> {
    outline(&ask(collection, request).unwrap().orders)
}

#[test]
fn without_conditions_everything_is_rewritten() {
    let (all, request) = (full_collection(), ManualCompactionRequest::default());
    let first = [(Merge, 7, vec![5]), (Merge, 7, vec![1, 3]), (Merge, 7, vec![2])];
    let second = (Merge, 8, vec![6]);
    assert_eq!(done(&all, request.clone()), [&first[..], std::slice::from_ref(&second)].concat());
    assert_eq!(done(&all, ManualCompactionRequest { partition_id: 8, ..request.clone() }), [second]);
    assert_eq!(done(&all, ManualCompactionRequest { channel: "other".into(), ..request.clone() }), []);
    let some = ManualCompactionRequest { segment_ids: vec![1, 2], ..request.clone() };
    assert_eq!(done(&all, some), [(Merge, 7, vec![1]), (Merge, 7, vec![2])]);
    // The leader would not do it, a user may.
    let without_index = Collection { automatic: false, indexed: false, ..full_collection() };
    assert_eq!(done(&without_index, request).len(), 4);
}

#[test]
fn requested_segments_must_all_be_usable() {
    for segment_ids in [vec![1, 77], vec![4], vec![8]] {
        let request = ManualCompactionRequest { segment_ids, ..Default::default() };
        let refusal = ask(&full_collection(), request).unwrap_err();
        let text = "not all segment ids provided could be compacted: service internal error";
        assert_eq!((refusal.code(), refusal.reason().as_str()), (5, text));
    }
}

#[test]
fn level_0_and_major_compactions_need_no_reason() {
    let request = ManualCompactionRequest { l0_compaction: true, ..Default::default() };
    assert_eq!(done(&full_collection(), request), [(TaskKind::L0Compaction, 8, vec![8, 9])]);
    let request = ManualCompactionRequest { major_compaction: true, ..Default::default() };
    let expected = [(Cluster, 7, vec![1, 2, 3, 4, 5]), (Cluster, 8, vec![6])];
    assert_eq!(done(&full_collection(), request.clone()), expected);
    let without_key = Collection { key: ClusteringKey::None, ..full_collection() };
    assert_eq!(done(&without_key, request.clone()), []);
    let by_vector = Collection { key: ClusteringKey::Vector, ..full_collection() };
    assert_eq!(ask(&by_vector, request).unwrap_err().code(), 3000);
}

#[test]
fn segments_are_merged_up_to_a_requested_size() {
    let of = |target_size| ManualCompactionRequest { target_size, ..Default::default() };
    assert_eq!(done(&full_collection(), of(2048)), [(Merge, 7, vec![1, 3, 5])]);
    assert_eq!(done(&full_collection(), of(4096)), [(Merge, 7, vec![1, 2, 3, 5])]);
    assert_eq!(ask(&full_collection(), of(4096)).unwrap().orders[0].max_bytes, 4096 << 20);
    for too_small in [-1, 1, 1023] {
        assert_eq!(ask(&full_collection(), of(too_small)).unwrap_err().code(), 1100, "{too_small}");
    }
}

#[test]
fn a_request_waits_for_what_excludes_it() {
    let mut all = full_collection();
    all.channels[0].groups[1].deleting = 1;
    let rewrite = ask(&all, ManualCompactionRequest::default()).unwrap();
    assert_eq!((rewrite.orders.len(), rewrite.waits), (4, false), "merges wait in the queue");
    let upgrading = ManualRequest { queues_merges: false, ..ManualRequest::of(&ManualCompactionRequest::default()) };
    let rewrite = chosen(&all, &upgrading).unwrap();
    assert_eq!((rewrite.orders.len(), rewrite.waits), (3, true), "the log would discard the merge");
    all.channels[0].groups[1].merging = 1;
    let deletes = ManualRequest::of(&ManualCompactionRequest { l0_compaction: true, ..Default::default() });
    let queued = chosen(&all, &deletes).unwrap();
    assert_eq!((queued.orders.len(), queued.waits), (1, false), "deletes wait in the queue too");
    let upgrading = ManualRequest { queues_deletes: false, ..deletes };
    assert_eq!(chosen(&all, &upgrading).unwrap(), Chosen { orders: vec![], waits: true });
    let to_size = ManualCompactionRequest { target_size: 4096, ..Default::default() };
    assert!(ask(&all, to_size).unwrap().waits, "it is to take the result of the running merge");
    // Nothing else in this partition needs a compaction.
    let of_other = ManualCompactionRequest { l0_compaction: true, partition_id: 7, ..Default::default() };
    assert_eq!(ask(&all, of_other).unwrap(), Chosen::default());
}

#[test]
fn a_request_does_not_continue_with_its_own_results() {
    let wanted = ManualRequest { below: 3, ..ManualRequest::of(&ManualCompactionRequest::default()) };
    assert_eq!(
        outline(&chosen(&full_collection(), &wanted).unwrap().orders),
        [(Merge, 7, vec![1]), (Merge, 7, vec![2])]
    );
}

#[test]
fn many_small_segments_become_one() {
    let all = collection(vec![group(7, segments(&[1; 100]))]);
    for target_size in [0, 2048] {
        let request = ManualCompactionRequest { target_size, partition_id: -1, ..Default::default() };
        assert_eq!(done(&all, request), [(Merge, 7, (1..=100).collect())]);
    }
}

#[test]
fn the_nodes_limit_the_requested_size() {
    let all = collection(vec![group(7, segments(&[500; 16]))]);
    let sizes = |mib: u64, nodes| {
        let request = ManualRequest::of(&ManualCompactionRequest { target_size: i64::MAX, ..Default::default() });
        let orders = chosen(&all, &ManualRequest { room: Room { bytes: mib * MIB, nodes }, ..request }).unwrap().orders;
        orders.iter().map(|order| order.max_bytes >> 20).collect::<Vec<_>>()
    };
    assert_eq!(sizes(16_384, 1), [16_384]);
    assert_eq!(sizes(4096, 1), [4096; 2]);
    assert_eq!(sizes(0, 0), [1024; 8], "a full segment is always allowed");
    assert_eq!(sizes(16_384, 4), [2000; 4], "each query node gets a segment");
    assert_eq!(sizes(16_384, 8), [16_384], "unless they would be small");
}
