//! The leader's tasks with data nodes on real sockets that answer as Milvus' own do.

mod compact;
mod failing;
mod orders;
mod progress;
mod statistics;
mod stuck;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use roost_core::cluster::leader;
use roost_core::cluster::leader::clock::{GuardedClock, SystemClock};
use roost_core::cluster::proposer::Proposer;
use roost_core::cluster::replica::Replica;
use roost_core::config::{Compaction, Config, LiveConfig, ObjectStorage, StorageKind};
use roost_core::pb::common::{IndexState, SegmentState};
use roost_core::pb::store::{self, WorkerRole};
use roost_core::state::View;
use roost_core::state::task::AssignTask;
use roost_core::state::testing::create_collection;
use roost_core::state::testing::segments::{flushed, write};
use roost_core::state::{
    Command, CreateIndex, IndexCommand, RegisterWorker, Reply, TaskCommand, TaskReply, WorkerCommand, WorkerReply,
};
use roost_core::testing::{SoloReplica, holds_soon};

use crate::data_nodes::testing::FakeNode;
use crate::loops::Loops;

struct Solo {
    replica: Arc<SoloReplica>,
    clock: Arc<GuardedClock>,
    proposer: Arc<Proposer>,
    collection: store::Collection,
}

pub(super) fn storage() -> ObjectStorage {
    ObjectStorage { kind: StorageKind::Local, root_path: "/storage".into(), ..ObjectStorage::default() }
}

fn config() -> Config {
    Config { object_storage: storage(), ..Config::default() }
}

/// Returns a node that leads term 1, with a collection that has an index.
async fn solo() -> Solo {
    let replica = SoloReplica::new();
    let clock = Arc::new(GuardedClock::new(Arc::new(SystemClock::default()), 60_000));
    let proposer = Proposer::new(replica.clone(), clock.clone());
    clock.settled_for(1);
    replica.lead(1);
    let mut solo = Solo { replica: replica.clone(), clock, proposer, collection: store::Collection::default() };
    solo.run(Command::Worker(WorkerCommand::SetPrefix { root: "by-dev".into() })).await;
    let create = create_collection("", "c");
    let Reply::CollectionCreated { collection_id, .. } = solo.run(Command::CreateCollection(create)).await else {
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
    solo.run(Command::Index(IndexCommand::Create(index))).await;
    solo.collection = replica.view().unwrap().collection_by_id(collection_id).unwrap().unwrap();
    solo
}

async fn stop(working: tokio::task::JoinHandle<()>) {
    working.abort();
    assert!(working.await.unwrap_err().is_cancelled());
}

impl Solo {
    async fn run(&self, command: Command) -> Reply {
        let term = self.replica.leadership().borrow().term;
        self.proposer.propose_internal(term, command).await.unwrap()
    }

    fn lead(&self, term: u64) {
        self.clock.settled_for(term);
        self.replica.lead(term);
    }

    fn task(&self) -> tokio::task::JoinHandle<()> {
        self.task_with(Compaction::default())
    }

    fn task_with(&self, settings: Compaction) -> tokio::task::JoinHandle<()> {
        self.task_by(LiveConfig::new(Config { compaction: settings, ..config() }))
    }

    fn task_by(&self, config: LiveConfig) -> tokio::task::JoinHandle<()> {
        let loops = Loops::new("by-dev".into(), config);
        tokio::spawn(leader::run(self.proposer.clone(), loops.leader_tasks()))
    }

    /// Starts a data node and registers it.
    async fn node(&self) -> Arc<FakeNode> {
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
        let worker = self.replica.view().unwrap().workers().unwrap().remove(0);
        let assign = AssignTask { id, node: worker.id, node_revision: worker.created_revision, logs: 100 };
        match self.run(Command::Task(TaskCommand::Assign(assign))).await {
            Reply::Task(TaskReply::Assigned { attempt }) => attempt,
            reply => panic!("{reply:?}"),
        }
    }

    async fn leave(&self, node: &FakeNode) {
        self.run(Command::Worker(WorkerCommand::Leave { id: node.id.load(Ordering::Relaxed) })).await;
    }

    fn flush(&self, id: i64, rows: i64) {
        let (segment, files) = flushed(id, &self.collection, rows);
        self.replica.write(|txn| write(txn, &segment, &files));
    }

    /// Writes sorted segments of 2000 rows.
    fn add_sorted(&self, collection: &store::Collection, ids: std::ops::Range<i64>) {
        self.replica.write(|txn| {
            let add = |id| {
                let (segment, files) = flushed(id, collection, 2000);
                write(txn, &store::Segment { sorted: true, invisible: false, ..segment }, &files)
            };
            ids.flat_map(add).collect()
        });
    }

    fn view<T>(&self, read: impl FnOnce(&View<'_>) -> std::io::Result<T>) -> T {
        read(&self.replica.view().unwrap()).unwrap()
    }

    /// Returns the kinds of all unfinished tasks.
    fn kinds(&self) -> Vec<store::TaskKind> {
        self.view(|view| view.tasks().tasks(0, 100)).iter().map(store::Task::kind).collect()
    }

    /// Returns the flushed segments and the state of their index.
    fn segments(&self) -> Vec<(store::Segment, Option<store::SegmentIndex>)> {
        let view = self.replica.view().unwrap();
        let all = view.segments().of_channel_in(&self.collection.vchannels[0], SegmentState::Flushed).unwrap();
        let tasks = view.tasks();
        all.into_iter().map(|segment| (segment.clone(), tasks.indexes(segment.id).unwrap().pop())).collect()
    }

    async fn until(&self, what: &str, holds: impl Fn(&Self) -> bool) {
        assert!(holds_soon(async || holds(self)).await, "{what}: {:?}", self.segments());
    }

    /// Waits until `count` segments exist, and all of them are sorted and indexed.
    async fn done(&self, count: usize) {
        let is_done = |(segment, built): &(store::Segment, Option<store::SegmentIndex>)| {
            segment.sorted && built.as_ref().is_some_and(|built| built.state() == IndexState::Finished)
        };
        self.until("everything is built", |solo| {
            let all = solo.segments();
            all.len() == count && all.iter().all(is_done)
        })
        .await;
    }
}

#[tokio::test]
async fn flushed_segments_are_sorted_and_indexed_by_nodes_with_free_slots() {
    let solo = solo().await;
    let working = solo.task();
    solo.flush(5000, 2000);
    let (one, other) = (solo.node().await, solo.node().await);
    other.slots.store(0, Ordering::Relaxed);
    solo.flush(5001, 3000);
    solo.flush(5002, 10);
    solo.done(3).await;
    assert_eq!(one.count("Compaction"), 3);
    assert_eq!((one.count("Index"), other.count("Compaction") + other.count("Index")), (2, 0));
    solo.until("nothing is left on the node", |_| one.left() == 0).await;
    for (segment, built) in solo.segments() {
        let built = built.unwrap();
        assert_eq!(segment.state(), SegmentState::Flushed);
        assert_eq!(built.files.is_empty(), segment.rows == 10);
        let view = solo.replica.view().unwrap();
        let infos = crate::index::builds::infos(&view, "/storage", &[segment.id]).unwrap();
        let info = &infos[0].1[0];
        let folder = format!("/storage/index_files/{}/1/7/{}/part_0", built.build_id, segment.id);
        assert_eq!(info.index_file_paths, if segment.rows == 10 { vec![] } else { vec![folder] });
    }
    working.abort();
}

#[tokio::test]
async fn the_least_size_for_an_index_changes_while_the_leader_runs() {
    let solo = solo().await;
    solo.replica.raise_apply_version(10);
    let live = LiveConfig::new(config());
    let working = solo.task_by(live.clone());
    let node = solo.node().await;
    solo.flush(5000, 10);
    solo.done(1).await;
    assert_eq!(node.count("Index"), 0);
    let mut changed = config();
    changed.index.min_segment_rows = 10;
    live.replace(changed);
    solo.until("the log has the rule", |solo| solo.view(|view| view.tasks().rules()).min_indexed_rows == 10).await;
    solo.flush(5001, 10);
    solo.done(2).await;
    assert_eq!(node.count("Index"), 1);
    working.abort();
}

#[tokio::test]
async fn tasks_of_a_dead_node_go_to_others() {
    let solo = solo().await;
    let working = solo.task();
    let one = solo.node().await;
    one.slow.store(true, Ordering::Relaxed);
    solo.flush(5000, 2000);
    solo.until("the node has the task", |_| one.left() == 1).await;
    let other = solo.node().await;
    solo.leave(&one).await;
    solo.done(1).await;
    assert_eq!((other.count("Compaction"), other.count("Index")), (1, 1));
    // Results of the first node are ignored now.
    one.slow.store(false, Ordering::Relaxed);
    assert_eq!(solo.segments().len(), 1);
    working.abort();
}

#[tokio::test]
async fn lost_and_rejected_tasks_are_retried() {
    let solo = solo().await;
    let working = solo.task();
    let node = solo.node().await;
    node.refusals.store(2, Ordering::Relaxed);
    node.slow.store(true, Ordering::Relaxed);
    solo.flush(5000, 2000);
    solo.until("the node has the task", |_| node.left() == 1).await;
    node.forget();
    node.slow.store(false, Ordering::Relaxed);
    solo.done(1).await;
    assert_eq!(node.count("Compaction"), 2);
    working.abort();
}

#[tokio::test]
async fn the_next_leader_does_not_take_an_abandoned_attempt_for_the_last_one() {
    let solo = solo().await;
    let working = solo.task();
    let node = solo.node().await;
    node.slow.store(true, Ordering::Relaxed);
    let (segment, files) = flushed(5000, &solo.collection, 2000);
    solo.replica.write(|txn| write(txn, &store::Segment { sorted: true, invisible: false, ..segment }, &files));
    solo.until("the node builds the index", |_| node.left() == 1).await;
    let first = solo.segments().remove(0).1.unwrap().build_id;
    stop(working).await;
    assert_eq!(solo.assign_without_call(first).await, 2);

    node.slow.store(false, Ordering::Relaxed);
    solo.lead(2);
    let working = solo.task();
    solo.done(1).await;
    let built = solo.segments().remove(0).1.unwrap();
    assert_eq!(node.tasks(), [(first, 1), (built.build_id, built.version)], "the record names files that exist");
    assert_ne!(built.build_id, first);
    working.abort();
}

#[tokio::test]
async fn the_next_leader_continues_running_tasks() {
    let solo = solo().await;
    let working = solo.task();
    let node = solo.node().await;
    node.slow.store(true, Ordering::Relaxed);
    solo.flush(5000, 2000);
    solo.until("the node has the task", |_| node.left() == 1).await;
    solo.replica.follow(2, Some(2));
    solo.lead(3);
    node.slow.store(false, Ordering::Relaxed);
    solo.done(1).await;
    assert_eq!((node.count("Compaction"), node.count("Index")), (1, 1), "nothing was begun twice");
    working.abort();
}
