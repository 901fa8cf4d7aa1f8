//! Tests of task scheduling against fake data nodes, which listen on real sockets and respond like Milvus' own.

mod compact;
mod failing;
mod progress;
mod requests;
mod statistics;
mod stuck;

use std::sync::Arc;
use std::sync::atomic::Ordering;

use roost_cluster::leader;
use roost_cluster::leader::clock::{GuardedClock, SystemClock};
use roost_cluster::proposer::Proposer;
use roost_cluster::raft_node::RaftNode;
use roost_cluster::testing::{SoloRaftNode, eventually};
use roost_config::{CompactionConfig, Config, LiveConfig, ObjectStoreConfig, StorageKind};
use roost_state_machine::pb::common::{IndexState, SegmentState};
use roost_state_machine::pb::store::{self, WorkerRole};
use roost_state_machine::state::View;
use roost_state_machine::state::cluster::worker::{DeregisterWorker, SetWorkerPrefix};
use roost_state_machine::state::data::task::AssignTask;
use roost_state_machine::state::testing::create_collection;
use roost_state_machine::state::testing::segments::{flushed, write};
use roost_state_machine::state::{
    Command, CreateIndex, IndexCommand, RegisterWorker, Reply, TaskCommand, TaskReply, WorkerCommand, WorkerReply,
};

use crate::data_nodes::testing::FakeNode;
use crate::loops::LeaderLoops;

struct Fixture {
    raft: Arc<SoloRaftNode>,
    clock: Arc<GuardedClock>,
    proposer: Arc<Proposer>,
    collection: store::Collection,
}

pub(super) fn storage() -> ObjectStoreConfig {
    ObjectStoreConfig { kind: StorageKind::Local, root_path: "/storage".into(), ..ObjectStoreConfig::default() }
}

fn config() -> Config {
    Config { object_storage: storage(), ..Config::default() }
}

/// Returns a node that leads term 1, with a collection that has an index.
async fn setup() -> Fixture {
    let raft = SoloRaftNode::new();
    let clock = Arc::new(GuardedClock::new(Arc::new(SystemClock::default()), 60_000));
    let proposer = Proposer::new(raft.clone(), clock.clone());
    clock.mark_verified(1);
    raft.lead(1);
    let mut fixture = Fixture { raft: raft.clone(), clock, proposer, collection: store::Collection::default() };
    fixture.run(Command::Worker(WorkerCommand::SetPrefix(SetWorkerPrefix { root: "by-dev".into() }))).await;
    let create = create_collection("", "c");
    let Reply::CollectionCreated { collection_id, .. } = fixture.run(Command::CreateCollection(create)).await else {
        panic!("not created");
    };
    let index = CreateIndex {
        collection_id,
        field_id: 101,
        name: "v".into(),
        default_name: String::new(),
        type_params: vec![("dim".into(), "8".into())],
        index_params: vec![("index_type".into(), "HNSW".into()), ("metric_type".into(), "L2".into())],
        user_params: Vec::new(),
        is_auto: false,
        metric_is_default: false,
        ts: 2,
    };
    fixture.run(Command::Index(IndexCommand::Create(index))).await;
    fixture.collection = raft.view().unwrap().collection_by_id(collection_id).unwrap().unwrap();
    fixture
}

async fn stop(handle: tokio::task::JoinHandle<()>) {
    handle.abort();
    assert!(handle.await.unwrap_err().is_cancelled());
}

impl Fixture {
    async fn run(&self, command: Command) -> Reply {
        let term = self.raft.leadership().borrow().term;
        self.proposer.propose_internal(term, command).await.unwrap()
    }

    fn lead(&self, term: u64) {
        self.clock.mark_verified(term);
        self.raft.lead(term);
    }

    fn spawn_leader(&self) -> tokio::task::JoinHandle<()> {
        self.spawn_with(CompactionConfig::default())
    }

    fn spawn_with(&self, settings: CompactionConfig) -> tokio::task::JoinHandle<()> {
        self.spawn_with_config(LiveConfig::new(Config { compaction: settings, ..config() }))
    }

    fn spawn_with_config(&self, config: LiveConfig) -> tokio::task::JoinHandle<()> {
        let loops = LeaderLoops::new("by-dev".into(), config);
        tokio::spawn(leader::run(self.proposer.clone(), loops.leader_tasks()))
    }

    /// Starts a data node and registers it.
    async fn add_node(&self) -> Arc<FakeNode> {
        let node = FakeNode::listen().await;
        let command = RegisterWorker {
            request: node.address.clone().into_bytes(),
            role: WorkerRole::DataNode.into(),
            address: node.address.clone(),
            version: "2.6.20".into(),
            hostname: "h".into(),
            labels: Default::default(),
            capacity: None,
            ttl_s: 60,
        };
        match self.run(Command::Worker(WorkerCommand::Register(command))).await {
            Reply::Worker(WorkerReply::Registered { server_id, .. }) => node.id.store(server_id, Ordering::Relaxed),
            reply => panic!("{reply:?}"),
        }
        node
    }

    /// Assigns a task to the only node, like a leader that dies before it calls the node. Returns the attempt.
    async fn assign_without_call(&self, id: i64) -> i64 {
        let worker = self.raft.view().unwrap().workers().unwrap().remove(0);
        let assign = AssignTask { id, node: worker.id, node_revision: worker.created_revision, log_id_count: 100 };
        match self.run(Command::Task(TaskCommand::Assign(assign))).await {
            Reply::Task(TaskReply::Assigned { attempt }) => attempt,
            reply => panic!("{reply:?}"),
        }
    }

    async fn leave(&self, node: &FakeNode) {
        self.run(Command::Worker(WorkerCommand::Leave(DeregisterWorker { id: node.id.load(Ordering::Relaxed) }))).await;
    }

    fn flush(&self, id: i64, rows: i64) {
        let (segment, files) = flushed(id, &self.collection, rows);
        self.raft.write(|txn| write(txn, &segment, &files));
    }

    /// Writes sorted segments of 2000 rows.
    fn add_sorted(&self, collection: &store::Collection, ids: std::ops::Range<i64>) {
        self.raft.write(|txn| {
            let add = |id| {
                let (segment, files) = flushed(id, collection, 2000);
                write(txn, &store::Segment { sorted: true, invisible: false, ..segment }, &files)
            };
            ids.flat_map(add).collect()
        });
    }

    fn view<T>(&self, read: impl FnOnce(&View<'_>) -> std::io::Result<T>) -> T {
        read(&self.raft.view().unwrap()).unwrap()
    }

    /// Returns the kinds of all unfinished tasks.
    fn kinds(&self) -> Vec<store::TaskKind> {
        self.view(|view| view.tasks().tasks(0, 100)).iter().map(store::Task::kind).collect()
    }

    /// Returns the flushed segments and the state of their index.
    fn segments(&self) -> Vec<(store::Segment, Option<store::SegmentIndex>)> {
        let view = self.raft.view().unwrap();
        let all = view.segments().by_channel_state(&self.collection.vchannels[0], SegmentState::Flushed).unwrap();
        let tasks = view.tasks();
        all.into_iter().map(|segment| (segment.clone(), tasks.indexes(segment.id).unwrap().pop())).collect()
    }

    async fn wait_until(&self, what: &str, condition: impl Fn(&Self) -> bool) {
        assert!(eventually(async || condition(self)).await, "{what}: {:?}", self.segments());
    }

    /// Waits until `count` segments exist, and all of them are sorted and indexed.
    async fn wait_indexed(&self, count: usize) {
        let is_done = |(segment, built): &(store::Segment, Option<store::SegmentIndex>)| {
            segment.sorted && built.as_ref().is_some_and(|built| built.state() == IndexState::Finished)
        };
        self.wait_until("everything is built", |fixture| {
            let all = fixture.segments();
            all.len() == count && all.iter().all(is_done)
        })
        .await;
    }
}

#[tokio::test]
async fn flushed_segments_are_sorted_and_indexed_by_nodes_with_free_slots() {
    let fixture = setup().await;
    let handle = fixture.spawn_leader();
    fixture.flush(5000, 2000);
    let first = fixture.add_node().await;
    let other = fixture.add_node().await;
    other.slots.store(0, Ordering::Relaxed);
    fixture.flush(5001, 3000);
    fixture.flush(5002, 10);
    fixture.wait_indexed(3).await;
    assert_eq!(first.count("Compaction"), 3);
    assert_eq!((first.count("Index"), other.count("Compaction") + other.count("Index")), (2, 0));
    fixture.wait_until("nothing is left on the node", |_| first.task_count() == 0).await;
    for (segment, built) in fixture.segments() {
        let built = built.unwrap();
        assert_eq!(segment.state(), SegmentState::Flushed);
        assert_eq!(built.files.is_empty(), segment.rows == 10);
        let view = fixture.raft.view().unwrap();
        let infos = crate::index::builds::path_infos(&view, "/storage", &[segment.id]).unwrap();
        let info = &infos[0].1[0];
        let folder = format!("/storage/index_files/{}/1/7/{}/part_0", built.build_id, segment.id);
        assert_eq!(info.index_file_paths, if segment.rows == 10 { vec![] } else { vec![folder] });
    }
    handle.abort();
}

#[tokio::test]
async fn the_minimum_indexed_size_changes_at_runtime() {
    let fixture = setup().await;
    let live = LiveConfig::new(config());
    let handle = fixture.spawn_with_config(live.clone());
    let node = fixture.add_node().await;
    fixture.flush(5000, 10);
    fixture.wait_indexed(1).await;
    assert_eq!(node.count("Index"), 0);
    let mut changed = config();
    changed.index.min_segment_rows = 10;
    live.replace(changed);
    fixture
        .wait_until("the log has the rule", |fixture| fixture.view(|view| view.tasks().rules()).min_indexed_rows == 10)
        .await;
    fixture.flush(5001, 10);
    fixture.wait_indexed(2).await;
    assert_eq!(node.count("Index"), 1);
    handle.abort();
}

#[tokio::test]
async fn tasks_of_a_dead_node_go_to_others() {
    let fixture = setup().await;
    let handle = fixture.spawn_leader();
    let first = fixture.add_node().await;
    first.stalled.store(true, Ordering::Relaxed);
    fixture.flush(5000, 2000);
    fixture.wait_until("the node has the task", |_| first.task_count() == 1).await;
    let other = fixture.add_node().await;
    fixture.leave(&first).await;
    fixture.wait_indexed(1).await;
    assert_eq!((other.count("Compaction"), other.count("Index")), (1, 1));
    // Results of the first node are ignored now.
    first.stalled.store(false, Ordering::Relaxed);
    assert_eq!(fixture.segments().len(), 1);
    handle.abort();
}

#[tokio::test]
async fn lost_and_rejected_tasks_are_retried() {
    let fixture = setup().await;
    let handle = fixture.spawn_leader();
    let node = fixture.add_node().await;
    node.rejections.store(2, Ordering::Relaxed);
    node.stalled.store(true, Ordering::Relaxed);
    fixture.flush(5000, 2000);
    fixture.wait_until("the node has the task", |_| node.task_count() == 1).await;
    node.clear_tasks();
    node.stalled.store(false, Ordering::Relaxed);
    fixture.wait_indexed(1).await;
    assert_eq!(node.count("Compaction"), 2);
    handle.abort();
}

#[tokio::test]
async fn the_next_leader_does_not_take_an_abandoned_attempt_for_the_last_one() {
    let fixture = setup().await;
    let handle = fixture.spawn_leader();
    let node = fixture.add_node().await;
    node.stalled.store(true, Ordering::Relaxed);
    let (segment, files) = flushed(5000, &fixture.collection, 2000);
    fixture.raft.write(|txn| write(txn, &store::Segment { sorted: true, invisible: false, ..segment }, &files));
    fixture.wait_until("the node builds the index", |_| node.task_count() == 1).await;
    let first = fixture.segments().remove(0).1.unwrap().build_id;
    stop(handle).await;
    assert_eq!(fixture.assign_without_call(first).await, 2);

    node.stalled.store(false, Ordering::Relaxed);
    fixture.lead(2);
    let handle = fixture.spawn_leader();
    fixture.wait_indexed(1).await;
    let built = fixture.segments().remove(0).1.unwrap();
    assert_eq!(node.index_builds(), [(first, 1), (built.build_id, built.version)], "the record names files that exist");
    assert_ne!(built.build_id, first);
    handle.abort();
}

#[tokio::test]
async fn the_next_leader_continues_running_tasks() {
    let fixture = setup().await;
    let handle = fixture.spawn_leader();
    let node = fixture.add_node().await;
    node.stalled.store(true, Ordering::Relaxed);
    fixture.flush(5000, 2000);
    fixture.wait_until("the node has the task", |_| node.task_count() == 1).await;
    fixture.raft.follow(2, Some(2));
    fixture.lead(3);
    node.stalled.store(false, Ordering::Relaxed);
    fixture.wait_indexed(1).await;
    assert_eq!((node.count("Compaction"), node.count("Index")), (1, 1), "nothing was begun twice");
    handle.abort();
}
