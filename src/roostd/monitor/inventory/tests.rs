//! Tests that the incrementally updated inventory matches a full scan.

use std::time::Duration;

use roost_config::ObjectStoreConfig;
use roost_raft::kv::Txn;
use roost_state_machine::pb::common::{IndexState, SegmentState};
use roost_state_machine::pb::inventory::{CollectionStorage, ListStorageRequest, ListStorageResponse, Order};
use roost_state_machine::pb::store;
use roost_state_machine::state::data::garbage::{DiscardRecords, PurgeRecords};
use roost_state_machine::state::data::garbage::{PauseGc, RequestGc};
use roost_state_machine::state::data::segment;
use roost_state_machine::state::testing::segments::flushed;
use roost_state_machine::state::testing::*;
use roost_state_machine::state::{Command, Event, GarbageCommand, IndexCommand};

use super::dirty::DirtySet;
use super::tracker::InventoryTracker;
use super::{InventorySummary, list};

struct Fixture {
    world: World,
    tracker: InventoryTracker,
    stale: DirtySet,
    next_segment: i64,
}

impl Fixture {
    fn new() -> Self {
        Fixture {
            world: World::default(),
            tracker: InventoryTracker::default(),
            stale: DirtySet::everything(),
            next_segment: 1 << 40,
        }
    }

    fn run(&mut self, command: Command) {
        let (_, events) = self.world.apply(&entry(START_MS, None, command));
        for event in events.iter() {
            self.stale.record_event(event);
        }
    }

    fn create(&mut self, name: &str) -> store::Collection {
        self.run(Command::CreateCollection(create_collection("", name)));
        self.world.view().collection(roost_state_machine::state::DEFAULT_DATABASE_ID, name).unwrap().unwrap()
    }

    /// Adds segments of 10 rows and 100 bytes, each with 7 bytes of the index. Returns the last id.
    fn add(&mut self, collection: &store::Collection, count: usize, state: SegmentState, index_id: i64) -> i64 {
        let mut txn = Txn::new(&self.world.tables);
        for _ in 0..count {
            self.next_segment += 1;
            let (row, files) = flushed(self.next_segment, collection, 10);
            let row = store::Segment { state: state.into(), disk_bytes: 100, dropped_at_ms: START_MS, ..row };
            let segment_id = row.id;
            let collection_id = collection.id;
            let state = IndexState::Finished.into();
            let index = store::SegmentIndex { segment_id, collection_id, index_id, state, ..Default::default() };
            segment::insert(&mut txn, &row, &files, &[store::SegmentIndex { disk_bytes: 7, ..index }]).unwrap();
        }
        let rows = txn.into_rows();
        self.world.tables.commit(rows);
        self.stale.record_event(&Event::SegmentsChanged { collection_id: collection.id });
        self.next_segment
    }

    fn round(&mut self, now_ms: u64, budget: Duration) {
        self.tracker.run_round(&self.world.view(), std::mem::take(&mut self.stale), now_ms, budget).unwrap();
    }

    fn list(&self, request: &ListStorageRequest) -> ListStorageResponse {
        list::page(&self.world.view(), &self.tracker, &ObjectStoreConfig::default(), request).unwrap()
    }

    /// Returns all collections, after a check that a new leader would find the same.
    fn list_verified(&mut self) -> Vec<CollectionStorage> {
        self.round(1, Duration::MAX);
        let mut successor = Fixture { world: self.world.clone(), ..Fixture::new() };
        successor.round(1, Duration::MAX);
        let listed = self.list(&ListStorageRequest::default());
        assert_eq!(listed.total, successor.list(&ListStorageRequest::default()).total);
        listed.collections
    }
}

#[test]
fn files_count_as_data_indexes_or_garbage_until_they_are_deleted() {
    let mut site = Fixture::new();
    let books = site.create("books");
    site.run(Command::Index(IndexCommand::Create(index_command(books.id, 101, "v"))));
    let index = site.world.view().indexes(books.id).unwrap()[0].id;
    site.add(&books, 300, SegmentState::Flushed, index);
    site.add(&books, 1, SegmentState::Flushed, index + 1);
    site.add(&books, 2, SegmentState::Dropped, index);
    let line = site.list_verified().remove(0);
    assert_eq!((line.rows, line.segments, line.data_bytes), (3010, 301, 30_100));
    assert_eq!((line.index_bytes, line.garbage_bytes, line.garbage_waits_for), (2100, 7 + 2 * 107, None));
    assert_eq!((line.history_bytes, line.window_ms), (2 * 107, ObjectStoreConfig::default().gc_drop_tolerance_ms));
    assert_eq!(site.list(&ListStorageRequest::default()).total.unwrap().history_bytes, 2 * 107);

    site.run(Command::Garbage(GarbageCommand::Pause(PauseGc {
        collection_id: books.id,
        ticket: "t".into(),
        for_ms: 60_000,
    })));
    assert!(site.list_verified()[0].garbage_waits_for.as_ref().unwrap().contains("pause"));
}

#[test]
fn a_dropped_collection_is_listed_while_it_has_files() {
    let mut site = Fixture::new();
    let books = site.create("books");
    let _ = site.create("empty");
    let segments = vec![site.add(&books, 1, SegmentState::Dropped, 1)];
    site.list_verified();
    site.run(drop_collection("", "books"));
    site.run(drop_collection("", "empty"));
    let [line] = &site.list_verified()[..] else { panic!("one is left") };
    assert_eq!((line.collection.as_str(), line.dropped, line.garbage_bytes), ("books", true, 107));
    assert_eq!(line.garbage_due_ms, Some(START_MS + ObjectStoreConfig::default().gc_drop_tolerance_ms));

    site.run(Command::Garbage(GarbageCommand::Discard(DiscardRecords {
        segments: segments.clone(),
        ..DiscardRecords::default()
    })));
    assert!(site.world.view().garbage().discarded_segment(segments[0]).unwrap().is_some());
    assert_eq!(site.list_verified()[0].garbage_bytes, 107);
    site.run(Command::Garbage(GarbageCommand::Purge(PurgeRecords { segments, ..PurgeRecords::default() })));
    site.run(Command::Garbage(GarbageCommand::Request(RequestGc { dry: false })));
    assert_eq!(site.list_verified(), []);
    assert!(site.tracker.entries.is_empty());
}

#[test]
fn a_large_collection_does_not_delay_a_small_one_and_the_time_says_so() {
    let mut site = Fixture::new();
    let large = site.create("large");
    let small = site.create("small");
    site.add(&large, 1000, SegmentState::Dropped, 1);
    site.add(&small, 1, SegmentState::Dropped, 1);
    for now_ms in 1..=2 {
        site.round(now_ms, Duration::ZERO);
    }
    let garbage = |site: &Fixture| [large.id, small.id].map(|id| site.tracker.entries[&id].garbage().segments);
    assert_eq!((garbage(&site), site.tracker.counted_ms()), ([0, 1], None));
    site.round(3, Duration::MAX);
    site.add(&large, 1, SegmentState::Dropped, 1);
    site.round(4, Duration::ZERO);
    assert_eq!((garbage(&site), site.tracker.counted_ms()), ([1000, 1], Some(3)));
    site.round(5, Duration::MAX);
    assert_eq!((garbage(&site), site.tracker.counted_ms()), ([1001, 1], Some(5)));
}

#[test]
fn pages_follow_the_order_and_folded_series_keep_the_sum() {
    let mut site = Fixture::new();
    for number in 0..120 {
        let collection = site.create(&format!("Shelf{number:03}"));
        site.add(&collection, 1 + number % 3, SegmentState::Flushed, 1);
    }
    site.list_verified();
    let names = |order: Order, text: &str, offset, limit| {
        let request =
            ListStorageRequest { order: order.into(), text: text.into(), offset, limit, ..Default::default() };
        Vec::from_iter(site.list(&request).collections.into_iter().map(|line| line.collection))
    };
    assert_eq!(names(Order::Name, "", 118, 5), ["Shelf118", "Shelf119"]);
    assert_eq!(names(Order::Bytes, "", 39, 2), ["Shelf119", "Shelf001"]);
    assert_eq!(names(Order::Rows, "T.sHELF01", 0, 2), ["Shelf011", "Shelf014"]);
    assert_eq!(names(Order::Name, "", u32::MAX, u32::MAX), [""; 0]);

    let stored = InventorySummary::new(&site.tracker).stored;
    let rows: u64 = stored.iter().flat_map(|one| one.states.values()).map(|amount| amount.rows).sum();
    assert_eq!((stored.len(), rows), (101, 2400));
}
