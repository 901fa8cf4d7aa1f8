//! Tests of the whole task with query nodes over sockets. They search after each change.

use roost_core::pb::common::SegmentLevel;
use roost_core::state::{Command, LoadCommand, ReleaseCollection};

use super::bench::{Bench, until};

#[tokio::test(flavor = "multi_thread")]
async fn an_empty_collection_is_loaded_served_and_released() {
    let bench = Bench::new().await;
    bench.load().await;
    until("loaded", || bench.is_loaded()).await;
    assert_eq!(bench.search(), Some(0));
    assert_eq!(bench.asked(), ["1 watch", "1 sync"]);
    bench
        .run(Command::Load(LoadCommand::ReleaseCollection(ReleaseCollection { collection_id: bench.collection.id })))
        .await;
    until("released", || bench.nodes.has(1) == 0).await;
    assert!(bench.search().is_none());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_search_finds_everything_again_soon_after_a_node_died() {
    let mut bench = Bench::new().await;
    bench.flush(1001, 10);
    bench.flush(1002, 20);
    bench.load().await;
    until("loaded", || bench.is_loaded()).await;
    assert_eq!(bench.search(), Some(30));
    // A worker whose first report came after the load gets its part by a move.
    until("each worker has a part", || (bench.nodes.has(2), bench.nodes.has(3)) == (1, 1)).await;

    // The cluster does not wait for the end of the node's session.
    bench.kill(3);
    until("all rows on one worker", || bench.search() == Some(30)).await;
    bench.kill(1);
    assert_eq!(bench.search(), None);
    bench.start(4, true).await;
    until("another delegator", || bench.search() == Some(30)).await;

    // A new leader does not disturb the nodes.
    bench.asked();
    bench.lead_anew();
    bench.flush(1003, 5);
    until("new rows", || bench.search() == Some(35)).await;
    assert!(bench.asked().iter().all(|call| call == "4 load on 2" || call == "4 sync"));
}

/// Regression: a switch after a compaction of deletes overtook a move, whose files were from before it.
#[tokio::test(flavor = "multi_thread")]
async fn a_delegator_keeps_the_deletes_that_a_load_may_lack() {
    let mut bench = Bench::new().await;
    (1001..=1004).for_each(|id| bench.flush(id, 10));
    bench.load().await;
    let nodes = bench.nodes.clone();
    until("each worker has a part", || bench.is_loaded() && (nodes.has(2), nodes.has(3)) == (2, 2)).await;
    let kept_from = async |bench: &Bench, id| {
        nodes.deletes_kept_from.lock().clear();
        bench.flush_at(SegmentLevel::L0, id, 0);
        until("a switch", || !nodes.deletes_kept_from.lock().is_empty()).await;
        nodes.deletes_kept_from.lock()[0]
    };
    let held = nodes.loads.lock().await;
    bench.start(4, false).await;
    until("a move", || bench.asked().contains(&"1 load on 4".to_owned())).await;
    assert_eq!(kept_from(&bench, 2001).await, 0);
    drop(held);
    until("the move is over", || nodes.has(4) == 1 && nodes.has(2) + nodes.has(3) == 3).await;
    assert_eq!(kept_from(&bench, 2002).await, 1 << 18, "the checkpoint is older than the deletes in files");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deposed_leader_gives_no_orders() {
    let bench = Bench::new().await;
    *bench.replica.deposed.lock() = Some(0);
    bench.load().await;
    until("an order is tried again", || *bench.replica.deposed.lock() >= Some(2)).await;
    assert_eq!(bench.asked(), [""; 0]);
    *bench.replica.deposed.lock() = None;
    until("loaded", || bench.is_loaded()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_segment_that_a_late_order_released_is_searched_again() {
    let bench = Bench::new().await;
    bench.flush(1001, 10);
    bench.load().await;
    until("loaded", || bench.search() == Some(10)).await;
    bench.nodes.release(1, 1001);
    until("all rows again", || bench.search() == Some(10)).await;
}
