//! Tasks that keep failing.

use roost_core::state::testing::index_of;

use super::*;

impl Solo {
    async fn other_collection(&self) -> store::Collection {
        let created = self.run(Command::CreateCollection(create_collection("", "other"))).await;
        let Reply::CollectionCreated { collection_id, .. } = created else { panic!("{created:?}") };
        self.run(Command::Index(IndexCommand::Create(index_of(collection_id, 101, "v")))).await;
        self.view(|view| view.collection_by_id(collection_id)).unwrap()
    }
}

#[tokio::test]
async fn failing_tasks_do_not_stop_those_of_another_collection() {
    const FAILING: usize = 300;
    let solo = solo().await;
    let other = solo.other_collection().await;
    let node = solo.node().await;
    node.broken_collection.store(other.id, Ordering::Relaxed);
    solo.add_sorted(&other, 10_000..10_000 + FAILING as i64);
    let working = solo.task();
    solo.until("the builds fail", |_| node.count("Index") > 0).await;
    solo.add_sorted(&solo.collection, 5000..5001);
    solo.done(1).await;
    let build_id = solo.segments().remove(0).1.unwrap().build_id;
    let position = node.tasks().iter().position(|(id, _)| *id == build_id).unwrap();
    assert!(position < FAILING, "the collections take turns at the node");
    working.abort();
}

#[tokio::test]
async fn more_failing_sorts_than_places_stop_no_sort_and_no_index() {
    // More than the places of sorts and of all other tasks together, with their reserves.
    const FAILING: usize = 200;
    let solo = solo().await;
    let other = solo.other_collection().await;
    let node = solo.node().await;
    node.slots.store(1000, Ordering::Relaxed);
    node.broken_collection.store(other.id, Ordering::Relaxed);
    solo.replica.write(|txn| {
        let add = |id| {
            let (segment, files) = flushed(id, &other, 2000);
            write(txn, &segment, &files)
        };
        (10_000..).take(FAILING).flat_map(add).collect()
    });
    let working = solo.task();
    solo.until("each sort has failed", |solo| solo.view(|view| view.tasks().failures(0, 999)).len() == FAILING).await;
    solo.flush(5000, 2000);
    solo.done(1).await;
    working.abort();
}

#[tokio::test]
async fn the_reason_is_recorded_until_the_task_succeeds() {
    let solo = solo().await;
    let node = solo.node().await;
    node.broken_collection.store(solo.collection.id, Ordering::Relaxed);
    solo.add_sorted(&solo.collection, 5000..5001);
    let working = solo.task();
    let failures = |solo: &Solo| solo.view(|view| view.tasks().failures(0, 9));
    solo.until("two attempts have failed", |solo| failures(solo).iter().any(|failure| failure.count >= 2)).await;
    let failure = failures(&solo).remove(0);
    assert_eq!((failure.reason.as_str(), failure.node), ("m must divide dim", node.id.load(Ordering::Relaxed)));
    node.broken_collection.store(0, Ordering::Relaxed);
    solo.done(1).await;
    assert_eq!(failures(&solo), []);
    working.abort();
}

#[tokio::test]
async fn a_failed_task_goes_to_another_node_although_that_has_fewer_slots() {
    let solo = solo().await;
    let (broken, _sound) = (solo.node().await, solo.node().await);
    broken.slots.store(1000, Ordering::Relaxed);
    broken.broken_collection.store(solo.collection.id, Ordering::Relaxed);
    solo.add_sorted(&solo.collection, 5000..5001);
    let working = solo.task();
    solo.done(1).await;
    assert_eq!(broken.count("Index"), 1);
    working.abort();
}
