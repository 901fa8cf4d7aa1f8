//! Tasks that keep failing.

use roost_state_machine::state::testing::index_command;

use super::*;

impl Fixture {
    async fn other_collection(&self) -> store::Collection {
        let created = self.run(Command::CreateCollection(create_collection("", "other"))).await;
        let Reply::CollectionCreated { collection_id, .. } = created else { panic!("{created:?}") };
        self.run(Command::Index(IndexCommand::Create(index_command(collection_id, 101, "v")))).await;
        self.view(|view| view.collection_by_id(collection_id)).unwrap()
    }
}

#[tokio::test]
async fn failing_tasks_do_not_stop_those_of_another_collection() {
    const FAILING: usize = 300;
    let fixture = setup().await;
    let other = fixture.other_collection().await;
    let node = fixture.add_node().await;
    node.broken_collection.store(other.id, Ordering::Relaxed);
    fixture.add_sorted(&other, 10_000..10_000 + FAILING as i64);
    let handle = fixture.spawn_leader();
    fixture.wait_until("the builds fail", |_| node.count("Index") > 0).await;
    fixture.add_sorted(&fixture.collection, 5000..5001);
    fixture.wait_indexed(1).await;
    let build_id = fixture.segments().remove(0).1.unwrap().build_id;
    let position = node.index_builds().iter().position(|(id, _)| *id == build_id).unwrap();
    assert!(position < FAILING, "the collections take turns at the node");
    handle.abort();
}

#[tokio::test]
async fn more_failing_sorts_than_permits_block_no_other_task() {
    // More than the permits of both pools together, including their reserves.
    const FAILING: usize = 200;
    let fixture = setup().await;
    let other = fixture.other_collection().await;
    let node = fixture.add_node().await;
    node.slots.store(1000, Ordering::Relaxed);
    node.broken_collection.store(other.id, Ordering::Relaxed);
    fixture.raft.write(|txn| {
        let add = |id| {
            let (segment, files) = flushed(id, &other, 2000);
            write(txn, &segment, &files)
        };
        (10_000..).take(FAILING).flat_map(add).collect()
    });
    let handle = fixture.spawn_leader();
    fixture
        .wait_until("each sort has failed", |fixture| {
            fixture.view(|view| view.tasks().failures(0, 999)).len() == FAILING
        })
        .await;
    fixture.flush(5000, 2000);
    fixture.wait_indexed(1).await;
    handle.abort();
}

#[tokio::test]
async fn the_reason_is_recorded_until_the_task_succeeds() {
    let fixture = setup().await;
    let node = fixture.add_node().await;
    node.broken_collection.store(fixture.collection.id, Ordering::Relaxed);
    fixture.add_sorted(&fixture.collection, 5000..5001);
    let handle = fixture.spawn_leader();
    let failures = |fixture: &Fixture| fixture.view(|view| view.tasks().failures(0, 9));
    fixture
        .wait_until("two attempts have failed", |fixture| failures(fixture).iter().any(|failure| failure.count >= 2))
        .await;
    let failure = failures(&fixture).remove(0);
    assert_eq!((failure.reason.as_str(), failure.node), ("m must divide dim", node.id.load(Ordering::Relaxed)));
    node.broken_collection.store(0, Ordering::Relaxed);
    fixture.wait_indexed(1).await;
    assert_eq!(failures(&fixture), []);
    handle.abort();
}

#[tokio::test]
async fn a_failed_task_goes_to_another_node_although_that_has_fewer_slots() {
    let fixture = setup().await;
    let broken = fixture.add_node().await;
    let _sound = fixture.add_node().await;
    broken.slots.store(1000, Ordering::Relaxed);
    broken.broken_collection.store(fixture.collection.id, Ordering::Relaxed);
    fixture.add_sorted(&fixture.collection, 5000..5001);
    let handle = fixture.spawn_leader();
    fixture.wait_indexed(1).await;
    assert_eq!(broken.count("Index"), 1);
    handle.abort();
}
