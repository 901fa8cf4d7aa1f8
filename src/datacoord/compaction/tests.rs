//! The leader's planning over the replicated state.

use std::sync::Arc;
use std::time::Duration;

use roost_core::cluster::leader::Leader;
use roost_core::cluster::leader::clock::{GuardedClock, SystemClock};
use roost_core::cluster::proposer::Proposer;
use roost_core::cluster::replica::Replica;
use roost_core::config::{Compaction, Config, LiveConfig};
use roost_core::pb::common::{SegmentLevel, SegmentState};
use roost_core::pb::data::{Binlog, FieldBinlog};
use roost_core::pb::milvus::ManualCompactionRequest;
use roost_core::pb::msg::MsgPosition;
use roost_core::pb::store::{self, TaskKind};
use roost_core::state::tables::TASK_FAILURES;
use roost_core::state::task::DEFERRED_SINCE;
use roost_core::state::testing::segments::{flushed, write};
use roost_core::state::testing::{TS, TS_MS, alter, create_collection, index_of};
use roost_core::state::{Command, Event, IndexCommand, LOGICAL_BITS, Reply};
use roost_core::testing::{SoloReplica, holds_soon};

use super::picture::{ClusteringKey, Collection, NEVER};
use super::policy::manual::ManualRequest;
use super::*;
use crate::data_nodes::DataNodes;
use crate::limits::TASK_FAILURES_MIN;

struct Solo {
    replica: Arc<SoloReplica>,
    proposer: Arc<Proposer>,
    collection: store::Collection,
    settings: Compaction,
}

/// Returns a node that leads term 1, with a collection that has an index.
async fn solo() -> Solo {
    let replica = SoloReplica::new();
    let clock = Arc::new(GuardedClock::new(Arc::new(SystemClock::default()), 60_000));
    let proposer = Proposer::new(replica.clone(), clock.clone());
    clock.settled_for(1);
    replica.lead(1);
    let mut solo =
        Solo { replica, proposer, collection: store::Collection::default(), settings: Compaction::default() };
    let Reply::CollectionCreated { collection_id, .. } =
        solo.run(Command::CreateCollection(create_collection("", "c"))).await
    else {
        panic!("not created");
    };
    solo.run(Command::Index(IndexCommand::Create(index_of(collection_id, 101, "v")))).await;
    let view = solo.replica.view().unwrap();
    solo.collection = view.collection_by_id(collection_id).unwrap().unwrap();
    drop(view);
    solo
}

impl Solo {
    async fn run(&self, command: Command) -> Reply {
        self.proposer.propose_internal(1, command).await.unwrap()
    }

    /// Writes a sorted segment, changed by `change`. It is too small for an index.
    fn write(&self, id: i64, change: impl FnOnce(&mut store::Segment, &mut store::SegmentFiles)) {
        let (mut segment, mut files) = flushed(id, &self.collection, 10);
        (segment.sorted, segment.invisible, segment.memory_bytes) = (true, false, 1000);
        change(&mut segment, &mut files);
        self.replica.write(|txn| {
            let mut events = write(txn, &segment, &files);
            events.push(Event::SegmentsChanged { collection_id: segment.collection_id });
            events
        });
    }

    fn write_deletes(&self, id: i64) {
        self.write(id, |segment, files| {
            (segment.level, segment.sorted, segment.rows) = (SegmentLevel::L0.into(), false, 0);
            segment.dml_position = Some(position(TS));
            *files = store::SegmentFiles { deltalogs: vec![log(TS, 5, 50)], ..store::SegmentFiles::default() };
        });
    }

    fn read(&self) -> Collection {
        let view = self.replica.view().unwrap();
        read::collection(&view, self.collection.id, &self.settings, Default::default()).unwrap().unwrap()
    }

    fn compactions(&self) -> Vec<(TaskKind, Vec<i64>)> {
        let view = self.replica.view().unwrap();
        let tasks = view.tasks().compactions_of_channel(&self.collection.vchannels[0]).unwrap();
        let sorted = |mut ids: Vec<i64>| {
            ids.sort_unstable();
            ids
        };
        tasks.into_iter().map(|task| (task.kind(), sorted(task.inputs))).collect()
    }

    async fn until(&self, expected: &[(TaskKind, Vec<i64>)]) {
        assert!(holds_soon(async || self.compactions() == expected).await, "{:?}", self.compactions());
    }

    /// Plans as the leader does. Without data nodes, all compactions wait.
    fn lead(&self) -> tokio::task::JoinHandle<()> {
        self.lead_by(LiveConfig::new(Config { compaction: self.settings, ..Config::default() }))
    }

    fn lead_by(&self, config: LiveConfig) -> tokio::task::JoinHandle<()> {
        let shared = Arc::new(Shared {
            leader: Leader::new(self.proposer.clone(), 1),
            nodes: DataNodes::new(self.replica.clone(), "by-dev".into()),
            cluster: "by-dev".into(),
            config,
        });
        tokio::spawn(async move { plan(&shared, RoundMetrics::default(), Arc::default()).await })
    }
}

fn position(timestamp: u64) -> MsgPosition {
    MsgPosition { timestamp, ..MsgPosition::default() }
}

fn log(timestamp_to: u64, entries_num: i64, memory_size: i64) -> FieldBinlog {
    let log = Binlog { timestamp_to, entries_num, memory_size, ..Binlog::default() };
    FieldBinlog { field_id: 100, binlogs: vec![log], ..FieldBinlog::default() }
}

#[tokio::test(start_paused = true)]
async fn the_leader_merges_old_and_new_segments() {
    let solo = solo().await;
    (1..=3).for_each(|id| solo.write(5000 + id, |_, _| {}));
    let leading = solo.lead();
    let first = (TaskKind::Merge, vec![5001, 5002, 5003]);
    solo.until(std::slice::from_ref(&first)).await;
    (4..=6).for_each(|id| solo.write(5000 + id, |_, _| {}));
    solo.until(&[first, (TaskKind::Merge, vec![5004, 5005, 5006])]).await;
    leading.abort();
}

#[tokio::test(start_paused = true)]
async fn the_leader_compacts_idle_deletes() {
    let solo = solo().await;
    solo.write(5001, |segment, _| segment.start_position = Some(position(TS - 5)));
    solo.write_deletes(6001);
    let leading = solo.lead();
    solo.until(&[(TaskKind::L0Compaction, vec![6001])]).await;
    leading.abort();
}

#[tokio::test(start_paused = true)]
async fn the_leader_sees_the_flush_that_deletes_wait_for() {
    let solo = solo().await;
    let (mut segment, files) = flushed(5001, &solo.collection, 10);
    let mut save = |state| {
        segment.set_state(state);
        let event = Event::UnsortedSegmentsChanged { collection_id: segment.collection_id };
        solo.replica.write(|txn| [write(txn, &segment, &files), vec![event]].concat());
    };
    save(SegmentState::Growing);
    solo.write_deletes(6001);
    let leading = solo.lead();
    // The clock is paused, so this time passes only once the planner has nothing left to do.
    tokio::time::sleep(Duration::from_secs(30)).await;
    assert_eq!(solo.compactions(), []);
    save(SegmentState::Flushed);
    solo.until(&[(TaskKind::L0Compaction, vec![6001])]).await;
    leading.abort();
}

#[tokio::test(start_paused = true)]
async fn the_leader_sees_when_a_collection_may_be_compacted_again() {
    let solo = solo().await;
    solo.run(alter("c", &[("collection.autocompaction.enabled", "false")], &[])).await;
    (1..=3).for_each(|id| solo.write(5000 + id, |_, _| {}));
    assert!(!solo.read().automatic);
    solo.run(alter("c", &[("collection.autocompaction.enabled", "off")], &[])).await;
    assert!(!solo.read().automatic);
    let leading = solo.lead();
    solo.run(alter("c", &[("collection.autocompaction.enabled", "true")], &[])).await;
    solo.until(&[(TaskKind::Merge, vec![5001, 5002, 5003])]).await;
    leading.abort();
}

#[tokio::test(start_paused = true)]
async fn settings_choose_the_size_of_segments_and_enable_upgrades() {
    let mut solo = solo().await;
    solo.settings = Compaction { segment_bytes: 1 << 20, storage_upgrade: true, ..Compaction::default() };
    solo.write(5001, |segment, _| segment.storage_version = 1);
    assert_eq!(solo.read().full_bytes, 1 << 20);
    let leading = solo.lead();
    solo.until(&[(TaskKind::Merge, vec![5001])]).await;
    leading.abort();
}

#[tokio::test(start_paused = true)]
async fn the_leader_sees_a_change_of_the_settings() {
    let solo = solo().await;
    (1..=3).for_each(|id| solo.write(5000 + id, |_, _| {}));
    let compaction = Compaction { automatic: false, ..Compaction::default() };
    let live = LiveConfig::new(Config { compaction, ..Config::default() });
    let leading = solo.lead_by(live.clone());
    // The clock is paused, so this time passes only once the planner has nothing left to do.
    tokio::time::sleep(Duration::from_secs(30)).await;
    assert_eq!(solo.compactions(), []);
    live.replace(Config::default());
    solo.until(&[(TaskKind::Merge, vec![5001, 5002, 5003])]).await;
    leading.abort();
}

#[tokio::test]
async fn settings_let_rows_expire_and_properties_override_them() {
    let mut solo = solo().await;
    solo.write(5001, |segment, files| {
        segment.rows = 2000;
        files.binlogs = vec![log((TS_MS + 50) << LOGICAL_BITS, 2000, 100)];
        files.binlogs[0].binlogs[0].timestamp_from = TS_MS << LOGICAL_BITS;
    });
    let segment = |solo: &Solo| solo.read().channels[0].groups[0].segments[0];
    solo.settings.default_ttl_ms = 1000;
    solo.settings.automatic = false;
    solo.settings.only_indexed = false;
    assert!(segment(&solo).indexed && !solo.read().automatic);
    assert_eq!(segment(&solo).expires_ms, TS_MS + 50 + 1000 + 1);
    solo.settings.rewrite_expired_after_ms = Some(7);
    assert_eq!(segment(&solo).expires_ms, TS_MS + 7 + 1000 + 1);
    solo.run(alter("c", &[("collection.ttl.seconds", "0"), ("collection.autocompaction.enabled", "true")], &[])).await;
    assert_eq!(segment(&solo).expires_ms, NEVER);
    assert!(solo.read().automatic);
}

#[tokio::test]
async fn only_finished_segments_can_be_compacted() {
    let solo = solo().await;
    solo.write(5001, |_, _| {});
    solo.write(5002, |segment, _| segment.invisible = true);
    solo.write(5003, |segment, _| segment.sorted = false);
    solo.write(5004, |segment, _| segment.set_state(SegmentState::Dropped));
    solo.write(5005, |segment, _| segment.rows = 2000);
    let known = solo.read();
    let segments: Vec<_> = known.groups().flat_map(|group| &group.segments).map(|row| (row.id, row.indexed)).collect();
    assert_eq!(segments, [(5001, true), (5005, false)], "a large segment needs an index");
    assert_eq!((known.key, known.indexed, known.full_bytes), (ClusteringKey::None, true, 1 << 30));
    assert_eq!(known.channels[0].groups[0].unsaved_from, NEVER);
    solo.write(5006, |segment, _| {
        segment.set_state(SegmentState::Growing);
        segment.start_position = Some(position(TS));
    });
    assert_eq!(solo.read().channels[0].groups[0].unsaved_from, TS);
    solo.write(5007, |segment, _| segment.importing = true);
    assert_eq!(solo.read().channels[0].groups[0].unsaved_from, 0, "imported rows have no position yet");
}

#[tokio::test]
async fn a_request_waits_for_a_sort_unless_the_sort_itself_keeps_failing() {
    let solo = solo().await;
    solo.replica.raise_apply_version(DEFERRED_SINCE);
    solo.write(5001, |segment, _| (segment.sorted, segment.invisible) = (false, true));
    let wanted = ManualRequest::of(&ManualCompactionRequest::default());
    for (kind, waits) in [(TaskKind::Merge, true), (TaskKind::Sort, false)] {
        let failure = store::TaskFailure { kind: kind.into(), count: TASK_FAILURES_MIN, ..Default::default() };
        solo.replica.write(|txn| {
            TASK_FAILURES.put(txn, &(solo.collection.id, 0, (5001, u8::try_from(failure.kind).unwrap())), &failure);
            Vec::new()
        });
        let view = solo.replica.view().unwrap();
        let deferral = deferred::deferral(&view, solo.collection.id, &wanted, &solo.settings).unwrap();
        assert_eq!(deferral.is_some(), waits, "after failures of {kind:?}");
    }
}

#[tokio::test]
async fn deletes_stay_while_a_segment_of_storage_v3_may_have_their_rows() {
    let solo = solo().await;
    solo.write_deletes(6001);
    for (storage_version, expected) in [(3, 0), (2, 1)] {
        solo.write(5001, |segment, _| segment.storage_version = storage_version);
        assert_eq!(policy::due(&solo.read(), solo.settings, u64::MAX).len(), expected);
    }
}

#[tokio::test]
async fn rows_expire_log_by_log() {
    let solo = solo().await;
    let at = |after_ms: u64| (TS_MS + after_ms) << LOGICAL_BITS;
    solo.write(5001, |segment, files| {
        segment.rows = 100;
        files.binlogs = vec![log(at(1), 10, 100)];
        files.binlogs[0]
            .binlogs
            .extend([log(at(2), 10, 100), log(at(3), 80, 100)].map(|mut group| group.binlogs.remove(0)));
    });
    let expires = || solo.read().channels[0].groups[0].segments[0].expires_ms;
    assert_eq!(expires(), NEVER);
    solo.run(alter("c", &[("collection.ttl.seconds", "60")], &[])).await;
    assert_eq!(expires(), TS_MS + 2 + 60_000 + 1, "a fifth of the rows is in the first two logs");
    solo.write(5001, |segment, files| {
        segment.rows = 100;
        files.binlogs = vec![log(at(1), 10, 11 << 20), log(at(4), 90, 100)];
    });
    assert_eq!(expires(), TS_MS + 1 + 60_000 + 1, "many bytes are reason enough");
}

#[test]
fn log_entries_with_compactions_stay_small() {
    let order = |inputs: i64| OrderCompaction { inputs: (0..inputs).collect(), ..OrderCompaction::default() };
    let sizes = |orders: Vec<OrderCompaction>| portions(orders).iter().map(Vec::len).collect::<Vec<_>>();
    assert_eq!(sizes(vec![]), Vec::<usize>::new());
    assert_eq!(sizes(vec![order(1); 130]), [64, 64, 2]);
    assert_eq!(sizes(vec![order(200); 5]), [2, 2, 1]);
    assert_eq!(sizes(vec![order(1), order(4096), order(1)]), [1, 1, 1]);
    let deletes = OrderCompaction { kind: TaskKind::L0Compaction.into(), ..order(1) };
    assert_eq!(sizes(vec![deletes; 20]), [8, 8, 4], "each is compared with a whole vchannel");
}
