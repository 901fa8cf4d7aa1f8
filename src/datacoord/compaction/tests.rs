//! Tests of the compaction planner against the replicated state.

use std::sync::Arc;
use std::time::Duration;

use prost::Message;
use roost_cluster::leader::Leader;
use roost_cluster::leader::clock::{GuardedClock, SystemClock};
use roost_cluster::proposer::Proposer;
use roost_cluster::raft_node::RaftNode;
use roost_cluster::testing::{SoloRaftNode, eventually};
use roost_config::{CompactionConfig, Config, LiveConfig};
use roost_state_machine::pb::common::{IndexState, SegmentLevel, SegmentState};
use roost_state_machine::pb::data::{Binlog, FieldBinlog};
use roost_state_machine::pb::milvus::ManualCompactionRequest;
use roost_state_machine::pb::msg::MsgPosition;
use roost_state_machine::pb::schema::{DataType, FunctionSchema, FunctionType};
use roost_state_machine::pb::store::{self, TaskKind};
use roost_state_machine::state::engine::tables::{CHECKPOINTS, TASK_FAILURES};
use roost_state_machine::state::testing::segments::{flushed, write};
use roost_state_machine::state::testing::{TS, TS_MS, alter, create_collection, field, index_command, schema};
use roost_state_machine::state::{Command, CreateCollection, Event, IndexCommand, LOGICAL_BITS, Reply};

use super::policy::manual::ManualRequest;
use super::summary::{ClusteringKey, Collection, NEVER};
use super::*;
use crate::data_nodes::DataNodes;
use crate::index::progress::IndexProgress;
use crate::limits::TASK_FAILURES_MIN;

struct Fixture {
    raft: Arc<SoloRaftNode>,
    proposer: Arc<Proposer>,
    collection: store::Collection,
    settings: CompactionConfig,
}

/// Returns a node that leads term 1, with a collection that has an index.
async fn fixture() -> Fixture {
    let raft = SoloRaftNode::new();
    let clock = Arc::new(GuardedClock::new(Arc::new(SystemClock::default()), 60_000));
    let proposer = Proposer::new(raft.clone(), clock.clone());
    clock.mark_verified(1);
    raft.lead(1);
    let mut fixture =
        Fixture { raft, proposer, collection: store::Collection::default(), settings: CompactionConfig::default() };
    let Reply::CollectionCreated { collection_id, .. } =
        fixture.run(Command::CreateCollection(create_collection("", "c"))).await
    else {
        panic!("not created");
    };
    fixture.run(Command::Index(IndexCommand::Create(index_command(collection_id, 101, "v")))).await;
    let view = fixture.raft.view().unwrap();
    fixture.collection = view.collection_by_id(collection_id).unwrap().unwrap();
    drop(view);
    fixture
}

impl Fixture {
    async fn run(&self, command: Command) -> Reply {
        self.proposer.propose_internal(1, command).await.unwrap()
    }

    /// Stores a sorted segment that is too small to need an index. `change` can adjust it first.
    fn write(&self, id: i64, change: impl FnOnce(&mut store::Segment, &mut store::SegmentFiles)) {
        let (mut segment, mut files) = flushed(id, &self.collection, 10);
        (segment.sorted, segment.invisible, segment.memory_bytes) = (true, false, 1000);
        change(&mut segment, &mut files);
        self.raft.write(|txn| {
            let mut events = write(txn, &segment, &files);
            events.push(Event::SegmentsChanged { collection_id: segment.collection_id });
            events
        });
    }

    fn write_l0(&self, id: i64) {
        self.write(id, |segment, files| {
            (segment.level, segment.sorted, segment.rows) = (SegmentLevel::L0.into(), false, 0);
            segment.dml_position = Some(position(TS));
            *files = store::SegmentFiles { deltalogs: vec![binlog(TS, 5, 50)], ..store::SegmentFiles::default() };
        });
    }

    fn read(&self) -> Collection {
        let view = self.raft.view().unwrap();
        read::collection(&view, self.collection.id, &self.settings, Default::default()).unwrap().unwrap()
    }

    fn compactions(&self) -> Vec<(TaskKind, Vec<i64>)> {
        let view = self.raft.view().unwrap();
        let tasks = view.tasks().channel_compactions(&self.collection.vchannels[0]).unwrap();
        let sorted = |mut ids: Vec<i64>| {
            ids.sort_unstable();
            ids
        };
        tasks.into_iter().map(|task| (task.kind(), sorted(task.inputs))).collect()
    }

    async fn wait_for(&self, expected: &[(TaskKind, Vec<i64>)]) {
        assert!(eventually(async || self.compactions() == expected).await, "{:?}", self.compactions());
    }

    /// Runs the planner. There are no data nodes, so all compactions stay queued.
    fn spawn_planner(&self) -> tokio::task::JoinHandle<()> {
        self.spawn_planner_with(LiveConfig::new(Config { compaction: self.settings, ..Config::default() }))
    }

    fn spawn_planner_with(&self, config: LiveConfig) -> tokio::task::JoinHandle<()> {
        let ctx = Arc::new(TermContext {
            compaction_gate: Arc::default(),
            manifests: Default::default(),
            admitted_jobs: Default::default(),
            leader: Leader::new(self.proposer.clone(), 1),
            nodes: DataNodes::new(self.raft.clone(), "by-dev".into()),
            cluster: "by-dev".into(),
            config,
        });
        tokio::spawn(async move { run_planner(&ctx, RoundMetrics::default(), Arc::default()).await })
    }
}

fn position(timestamp: u64) -> MsgPosition {
    MsgPosition { timestamp, ..MsgPosition::default() }
}

fn binlog(timestamp_to: u64, entries_num: i64, memory_size: i64) -> FieldBinlog {
    let binlog = Binlog { timestamp_to, entries_num, memory_size, ..Binlog::default() };
    FieldBinlog { field_id: 100, binlogs: vec![binlog], ..FieldBinlog::default() }
}

#[tokio::test(start_paused = true)]
async fn the_leader_merges_old_and_new_segments() {
    let fixture = fixture().await;
    for id in 1..=3 {
        fixture.write(5000 + id, |_, _| {});
    }
    let leading = fixture.spawn_planner();
    let first = (TaskKind::Merge, vec![5001, 5002, 5003]);
    fixture.wait_for(std::slice::from_ref(&first)).await;
    for id in 4..=6 {
        fixture.write(5000 + id, |_, _| {});
    }
    fixture.wait_for(&[first, (TaskKind::Merge, vec![5004, 5005, 5006])]).await;
    leading.abort();
}

#[tokio::test(start_paused = true)]
async fn the_leader_sees_the_checkpoint_that_a_merge_waits_for() {
    let fixture = fixture().await;
    let save_checkpoint = |ts| {
        fixture.raft.write(|txn| {
            let row = store::Checkpoint { position: Some(position(ts)) };
            CHECKPOINTS.put(txn, &fixture.collection.vchannels[0], &row);
            vec![Event::CheckpointsChanged { collection_id: fixture.collection.id }]
        });
    };
    save_checkpoint(TS - 1);
    for id in 1..=3 {
        fixture.write(5000 + id, |segment, _| segment.dml_position = Some(position(TS)));
    }
    let leading = fixture.spawn_planner();
    // The clock is paused, so this time passes only once the planner has nothing left to do.
    tokio::time::sleep(Duration::from_secs(30)).await;
    assert_eq!(fixture.compactions(), []);
    save_checkpoint(TS);
    fixture.wait_for(&[(TaskKind::Merge, vec![5001, 5002, 5003])]).await;
    leading.abort();
}

#[tokio::test(start_paused = true)]
async fn the_leader_compacts_idle_deletes() {
    let fixture = fixture().await;
    fixture.write(5001, |segment, _| segment.start_position = Some(position(TS - 5)));
    fixture.write_l0(6001);
    let leading = fixture.spawn_planner();
    fixture.wait_for(&[(TaskKind::L0Compaction, vec![6001])]).await;
    leading.abort();
}

#[tokio::test(start_paused = true)]
async fn the_leader_sees_the_flush_that_deletes_wait_for() {
    let fixture = fixture().await;
    let (mut segment, files) = flushed(5001, &fixture.collection, 10);
    let mut save = |state| {
        segment.set_state(state);
        let event = Event::UnsortedSegmentsChanged { collection_id: segment.collection_id };
        fixture.raft.write(|txn| [write(txn, &segment, &files), vec![event]].concat());
    };
    save(SegmentState::Growing);
    fixture.write_l0(6001);
    let leading = fixture.spawn_planner();
    // The clock is paused, so this time passes only once the planner has nothing left to do.
    tokio::time::sleep(Duration::from_secs(30)).await;
    assert_eq!(fixture.compactions(), []);
    save(SegmentState::Flushed);
    fixture.wait_for(&[(TaskKind::L0Compaction, vec![6001])]).await;
    leading.abort();
}

#[tokio::test(start_paused = true)]
async fn the_leader_sees_when_a_collection_may_be_compacted_again() {
    let fixture = fixture().await;
    fixture.run(alter("c", &[("collection.autocompaction.enabled", "false")], &[])).await;
    for id in 1..=3 {
        fixture.write(5000 + id, |_, _| {});
    }
    assert!(!fixture.read().auto_compaction);
    fixture.run(alter("c", &[("collection.autocompaction.enabled", "off")], &[])).await;
    assert!(!fixture.read().auto_compaction);
    let leading = fixture.spawn_planner();
    fixture.run(alter("c", &[("collection.autocompaction.enabled", "true")], &[])).await;
    fixture.wait_for(&[(TaskKind::Merge, vec![5001, 5002, 5003])]).await;
    leading.abort();
}

#[tokio::test(start_paused = true)]
async fn settings_choose_the_size_of_segments_and_enable_upgrades() {
    let mut fixture = fixture().await;
    fixture.settings =
        CompactionConfig { segment_bytes: 1 << 20, storage_upgrade: Some(true), ..CompactionConfig::default() };
    fixture.write(5001, |segment, _| segment.storage_version = 1);
    assert_eq!(fixture.read().max_bytes, 1 << 20);
    let leading = fixture.spawn_planner();
    fixture.wait_for(&[(TaskKind::Merge, vec![5001])]).await;
    leading.abort();
}

#[tokio::test(start_paused = true)]
async fn the_leader_sees_a_change_of_the_settings() {
    let fixture = fixture().await;
    for id in 1..=3 {
        fixture.write(5000 + id, |_, _| {});
    }
    let compaction = CompactionConfig { automatic: false, ..CompactionConfig::default() };
    let live = LiveConfig::new(Config { compaction, ..Config::default() });
    let leading = fixture.spawn_planner_with(live.clone());
    // The clock is paused, so this time passes only once the planner has nothing left to do.
    tokio::time::sleep(Duration::from_secs(30)).await;
    assert_eq!(fixture.compactions(), []);
    live.replace(Config::default());
    fixture.wait_for(&[(TaskKind::Merge, vec![5001, 5002, 5003])]).await;
    leading.abort();
}

/// A restored collection has its functions from the beginning, and an older version of Roost recorded no feature.
#[tokio::test(start_paused = true)]
async fn a_segment_that_lacks_an_output_is_backfilled_wherever_it_came_from() {
    let mut fixture = fixture().await;
    let mut schema = schema("restored");
    schema.fields.push(field(102, "scores", DataType::SparseFloatVector));
    let r#type = FunctionType::Bm25.into();
    schema.functions.push(FunctionSchema { r#type, output_field_ids: vec![102], ..Default::default() });
    let create = CreateCollection { schema: schema.encode_to_vec(), ..create_collection("", "restored") };
    let reply = fixture.run(Command::CreateCollection(create)).await;
    let Reply::CollectionCreated { collection_id, .. } = reply else { panic!("{reply:?}") };
    fixture.run(Command::Index(IndexCommand::Create(index_command(collection_id, 102, "scores")))).await;
    fixture.collection = fixture.raft.view().unwrap().collection_by_id(collection_id).unwrap().unwrap();
    fixture.write(5001, |_, _| {});
    fixture.write(5002, |_, files| files.binlogs[0].child_fields.push(102));
    {
        let view = fixture.raft.view().unwrap();
        let progress = IndexProgress::read(&view, &view.indexes(collection_id).unwrap()[0]).unwrap();
        assert_eq!((progress.state, progress.indexed_rows, progress.pending_rows), (IndexState::InProgress, 10, 10));
        let stats = crate::statistics::collection_stats(&view, collection_id).unwrap();
        assert_eq!(Vec::from_iter(stats.iter().map(|pair| pair.value.as_str())), ["20", "1", "2"]);
    }
    let leading = fixture.spawn_planner();
    fixture.wait_for(&[(TaskKind::Merge, vec![5001])]).await;
    leading.abort();
}

#[tokio::test]
async fn settings_let_rows_expire_and_properties_override_them() {
    let mut fixture = fixture().await;
    fixture.write(5001, |segment, files| {
        segment.rows = 2000;
        files.binlogs = vec![binlog((TS_MS + 50) << LOGICAL_BITS, 2000, 100)];
        files.binlogs[0].binlogs[0].timestamp_from = TS_MS << LOGICAL_BITS;
    });
    let segment = |fixture: &Fixture| fixture.read().channels[0].groups[0].segments[0];
    fixture.settings.default_ttl_ms = 1000;
    fixture.settings.automatic = false;
    fixture.settings.only_indexed = false;
    assert!(segment(&fixture).indexed && !fixture.read().auto_compaction);
    assert_eq!(segment(&fixture).expires_ms, TS_MS + 50 + 1000 + 1);
    fixture.settings.rewrite_expired_after_ms = Some(7);
    assert_eq!(segment(&fixture).expires_ms, TS_MS + 7 + 1000 + 1);
    fixture
        .run(alter("c", &[("collection.ttl.seconds", "0"), ("collection.autocompaction.enabled", "true")], &[]))
        .await;
    assert_eq!(segment(&fixture).expires_ms, NEVER);
    assert!(fixture.read().auto_compaction);
}

#[tokio::test]
async fn only_finished_segments_can_be_compacted() {
    let fixture = fixture().await;
    fixture.write(5001, |_, _| {});
    fixture.write(5002, |segment, _| segment.invisible = true);
    fixture.write(5003, |segment, _| segment.sorted = false);
    fixture.write(5004, |segment, _| segment.set_state(SegmentState::Dropped));
    fixture.write(5005, |segment, _| segment.rows = 2000);
    let known = fixture.read();
    let segments: Vec<_> = known.groups().flat_map(|group| &group.segments).map(|row| (row.id, row.indexed)).collect();
    assert_eq!(segments, [(5001, true), (5005, false)], "a large segment needs an index");
    assert_eq!((known.clustering_key, known.indexed, known.max_bytes), (ClusteringKey::None, true, 1 << 30));
    assert_eq!(known.channels[0].groups[0].unflushed_ts, NEVER);
    fixture.write(5006, |segment, _| {
        segment.set_state(SegmentState::Growing);
        segment.start_position = Some(position(TS));
    });
    assert_eq!(fixture.read().channels[0].groups[0].unflushed_ts, TS);
    fixture.write(5007, |segment, _| segment.importing = true);
    assert_eq!(fixture.read().channels[0].groups[0].unflushed_ts, 0, "imported rows have no position yet");
}

#[tokio::test]
async fn a_request_waits_for_a_sort_unless_the_sort_itself_keeps_failing() {
    let fixture = fixture().await;
    fixture.write(5001, |segment, _| (segment.sorted, segment.invisible) = (false, true));
    let wanted = ManualRequest::from_proto(&ManualCompactionRequest::default());
    for (kind, waits) in [(TaskKind::Merge, true), (TaskKind::Sort, false)] {
        let failure = store::TaskFailure { kind: kind.into(), count: TASK_FAILURES_MIN, ..Default::default() };
        fixture.raft.write(|txn| {
            TASK_FAILURES.put(txn, &(fixture.collection.id, 0, (5001, u8::try_from(failure.kind).unwrap())), &failure);
            Vec::new()
        });
        let view = fixture.raft.view().unwrap();
        let deferral = deferred::build_command(&view, fixture.collection.id, &wanted, &fixture.settings).unwrap();
        assert_eq!(deferral.is_some(), waits, "after failures of {kind:?}");
    }
}

#[tokio::test]
async fn deletes_are_applied_to_segments_of_storage_v3() {
    let fixture = fixture().await;
    fixture.write_l0(6001);
    fixture.write(5001, |segment, _| segment.storage_version = 3);
    assert_eq!(policy::plan(&fixture.read(), fixture.settings, u64::MAX).len(), 1);
}

#[tokio::test]
async fn rows_expire_binlog_by_binlog() {
    let fixture = fixture().await;
    let at = |after_ms: u64| (TS_MS + after_ms) << LOGICAL_BITS;
    fixture.write(5001, |segment, files| {
        segment.rows = 100;
        files.binlogs = vec![binlog(at(1), 10, 100)];
        files.binlogs[0]
            .binlogs
            .extend([binlog(at(2), 10, 100), binlog(at(3), 80, 100)].map(|mut group| group.binlogs.remove(0)));
    });
    let expires = || fixture.read().channels[0].groups[0].segments[0].expires_ms;
    assert_eq!(expires(), NEVER);
    fixture.run(alter("c", &[("collection.ttl.seconds", "60")], &[])).await;
    assert_eq!(expires(), TS_MS + 2 + 60_000 + 1, "a fifth of the rows is in the first two logs");
    fixture.write(5001, |segment, files| {
        segment.rows = 100;
        files.binlogs = vec![binlog(at(1), 10, 11 << 20), binlog(at(4), 90, 100)];
    });
    assert_eq!(expires(), TS_MS + 1 + 60_000 + 1, "many bytes are reason enough");
}

#[test]
fn log_entries_with_compactions_stay_small() {
    let order = |inputs: i64| CompactionSpec { inputs: (0..inputs).collect(), ..CompactionSpec::default() };
    let sizes = |orders: Vec<CompactionSpec>| into_batches(orders).iter().map(Vec::len).collect::<Vec<_>>();
    assert_eq!(sizes(vec![]), Vec::<usize>::new());
    assert_eq!(sizes(vec![order(1); 130]), [64, 64, 2]);
    assert_eq!(sizes(vec![order(200); 5]), [2, 2, 1]);
    assert_eq!(sizes(vec![order(1), order(4096), order(1)]), [1, 1, 1]);
    let deletes = CompactionSpec { kind: TaskKind::L0Compaction.into(), ..order(1) };
    assert_eq!(sizes(vec![deletes; 20]), [8, 8, 4], "each is compared with a whole vchannel");
}
