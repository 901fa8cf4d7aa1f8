//! Tests of the whole task with query nodes over sockets. They search after each change.

use roost_state_machine::pb::common::SegmentLevel;
use roost_state_machine::state::{Command, LoadCommand, ReleaseCollection};

use super::fixture::{Fixture, until};

#[tokio::test(flavor = "multi_thread")]
async fn an_empty_collection_is_loaded_served_and_released() {
    let fixture = Fixture::new().await;
    fixture.load().await;
    until("loaded", || fixture.is_loaded()).await;
    assert_eq!(fixture.search(), Some(0));
    assert_eq!(fixture.take_calls(), ["1 watch", "1 sync"]);
    fixture
        .run(Command::Load(LoadCommand::ReleaseCollection(ReleaseCollection { collection_id: fixture.collection.id })))
        .await;
    until("released", || fixture.nodes.data_count(1) == 0).await;
    assert!(fixture.search().is_none());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_search_finds_everything_again_soon_after_a_node_died() {
    let mut fixture = Fixture::new().await;
    fixture.flush(1001, 10);
    fixture.flush(1002, 20);
    fixture.load().await;
    until("loaded", || fixture.is_loaded()).await;
    assert_eq!(fixture.search(), Some(30));
    // A worker whose first report came after the load gets its share through balancing.
    until("each worker has a part", || (fixture.nodes.data_count(2), fixture.nodes.data_count(3)) == (1, 1)).await;

    // The cluster does not wait for the end of the node's session.
    fixture.kill(3);
    until("all rows on one worker", || fixture.search() == Some(30)).await;
    fixture.kill(1);
    assert_eq!(fixture.search(), None);
    fixture.start(4, true).await;
    until("another delegator", || fixture.search() == Some(30)).await;

    // A new leader does not disturb the nodes.
    fixture.take_calls();
    fixture.start_new_term();
    fixture.flush(1003, 5);
    until("new rows", || fixture.search() == Some(35)).await;
    assert!(fixture.take_calls().iter().all(|call| call == "4 load on 2" || call == "4 sync"));
}

/// Regression: a target switch after an L0 compaction overtook a segment move that used pre-compaction files.
#[tokio::test(flavor = "multi_thread")]
async fn a_delegator_keeps_the_deletes_that_a_load_may_lack() {
    let mut fixture = Fixture::new().await;
    for id in 1001..=1004 {
        fixture.flush(id, 10);
    }
    fixture.load().await;
    let nodes = fixture.nodes.clone();
    until("each worker has a part", || fixture.is_loaded() && (nodes.data_count(2), nodes.data_count(3)) == (2, 2))
        .await;
    let kept_from = async |fixture: &Fixture, id| {
        nodes.delete_checkpoints.lock().clear();
        fixture.flush_at(SegmentLevel::L0, id, 0);
        until("a switch", || !nodes.delete_checkpoints.lock().is_empty()).await;
        nodes.delete_checkpoints.lock()[0]
    };
    let held = nodes.loads.lock().await;
    fixture.start(4, false).await;
    until("a move", || fixture.take_calls().contains(&"1 load on 4".to_owned())).await;
    assert_eq!(kept_from(&fixture, 2001).await, 0);
    drop(held);
    until("the move is over", || nodes.data_count(4) == 1 && nodes.data_count(2) + nodes.data_count(3) == 3).await;
    assert_eq!(kept_from(&fixture, 2002).await, 1 << 18, "the checkpoint is older than the deletes in files");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deposed_leader_sends_no_actions() {
    let fixture = Fixture::new().await;
    *fixture.raft.deposed.lock() = Some(0);
    fixture.load().await;
    until("an order is tried again", || *fixture.raft.deposed.lock() >= Some(2)).await;
    assert_eq!(fixture.take_calls(), [""; 0]);
    *fixture.raft.deposed.lock() = None;
    until("loaded", || fixture.is_loaded()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_segment_released_by_a_late_action_is_searched_again() {
    let fixture = Fixture::new().await;
    fixture.flush(1001, 10);
    fixture.load().await;
    until("loaded", || fixture.search() == Some(10)).await;
    fixture.nodes.release(1, 1001);
    until("all rows again", || fixture.search() == Some(10)).await;
}
