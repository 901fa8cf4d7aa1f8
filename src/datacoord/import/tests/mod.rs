//! Tests of import execution on the leader, against fake data nodes on real sockets.

mod attempts;
mod deletes;
mod requests;
mod responses;
mod space;

use std::sync::Arc;
use std::sync::atomic::Ordering;

use prost::Message;
use roost_cluster::leader::Leader;
use roost_cluster::leader::clock::{GuardedClock, SystemClock};
use roost_cluster::proposer::Proposer;
use roost_cluster::raft_node::RaftNode;
use roost_cluster::testing::{SoloRaftNode, eventually};
use roost_config::{CompactionConfig, Config, LiveConfig, ObjectStoreConfig, QuotaConfig, StorageKind};
use roost_state_machine::pb::common::SegmentState;
use roost_state_machine::pb::internal::ImportJobState;
use roost_state_machine::pb::store::{self, ImportStage, TaskKind, WorkerRole};
use roost_state_machine::state::cluster::worker::{DeregisterWorker, SetWorkerPrefix};
use roost_state_machine::state::data::import::SubmitImport;
use roost_state_machine::state::data::task::{AssignTask, FinishTask, SortedSegment, TaskOutput};
use roost_state_machine::state::testing::imports::{acks, enable_streaming, submit};
use roost_state_machine::state::testing::{TS, create_collection};
use roost_state_machine::state::{
    Command, CreateCollection, ImportCommand, ImportReply, RegisterWorker, Reply, TaskCommand, WorkerCommand,
};
use tokio::task::JoinHandle;

use super::{progress, run};
use crate::context::TermContext;
use crate::data_nodes::DataNodes;
use crate::data_nodes::testing::{FakeNode, ROWS};

/// The number of files in each submitted import.
const FILES: i64 = 3;

pub(super) fn storage() -> ObjectStoreConfig {
    ObjectStoreConfig { kind: StorageKind::Local, root_path: "/storage".into(), ..ObjectStoreConfig::default() }
}

struct Fixture {
    raft: Arc<SoloRaftNode>,
    clock: Arc<GuardedClock>,
    proposer: Arc<Proposer>,
    collection: store::Collection,
    partition: i64,
    quota: QuotaConfig,
    settings: CompactionConfig,
}

/// Returns a node that leads term 1, with a collection of two shards.
async fn fixture() -> Fixture {
    fixture_with(&[]).await
}

/// Also creates these collections, before streaming is on, so that their creation leaves no broadcast.
async fn fixture_with(others: &[&str]) -> Fixture {
    let raft = SoloRaftNode::new();
    let clock = Arc::new(GuardedClock::new(Arc::new(SystemClock::default()), 60_000));
    let proposer = Proposer::new(raft.clone(), clock.clone());
    clock.mark_verified(1);
    raft.lead(1);
    let collection = store::Collection::default();
    let partition = 0;
    let mut fixture = Fixture {
        raft: raft.clone(),
        clock,
        proposer,
        collection,
        partition,
        quota: QuotaConfig::default(),
        settings: CompactionConfig::default(),
    };
    fixture.run(Command::Worker(WorkerCommand::SetPrefix(SetWorkerPrefix { root: "by-dev".into() }))).await;
    let create = CreateCollection { shards: 2, ..create_collection("", "c") };
    let Reply::CollectionCreated { collection_id, .. } = fixture.run(Command::CreateCollection(create)).await else {
        panic!("not created");
    };
    {
        let view = raft.view().unwrap();
        fixture.collection = view.collection_by_id(collection_id).unwrap().unwrap();
        fixture.partition = view.partitions(collection_id).unwrap()[0].id;
    }
    for name in others {
        fixture.run(CreateCollection { shards: 2, ..create_collection("", name) }.into()).await;
    }
    raft.write(|txn| {
        enable_streaming(txn);
        Vec::new()
    });
    fixture
}

impl Fixture {
    async fn run(&self, command: Command) -> Reply {
        let term = self.raft.leadership().borrow().term;
        self.proposer.propose_internal(term, command).await.unwrap()
    }

    /// Executes imports as the leader of this term.
    fn spawn_leader(&self, term: u64) -> JoinHandle<()> {
        self.clock.mark_verified(term);
        self.raft.lead(term);
        let ctx = Arc::new(TermContext {
            compaction_gate: Arc::default(),
            manifests: Default::default(),
            admitted_jobs: Default::default(),
            leader: Leader::new(self.proposer.clone(), term),
            nodes: DataNodes::new(self.raft.clone(), "by-dev".into()),
            cluster: "by-dev".into(),
            config: LiveConfig::new(Config {
                object_storage: storage(),
                quota: self.quota.clone(),
                compaction: self.settings,
                ..Config::default()
            }),
        });
        tokio::spawn(async move {
            tokio::join!(ctx.nodes.run(), run(&ctx));
        })
    }

    /// Starts a data node and registers it. Returns its id too.
    async fn add_node(&self) -> (i64, Arc<FakeNode>) {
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
            Reply::Worker(roost_state_machine::state::WorkerReply::Registered { server_id, .. }) => (server_id, node),
            reply => panic!("{reply:?}"),
        }
    }

    /// Submits an import without appending its message to the WALs.
    async fn submit(&self, timeout_ms: u64) -> i64 {
        self.submit_with(SubmitImport { timeout_ms, ..submit(&self.collection, &[self.partition]) }).await
    }

    async fn submit_with(&self, submit: SubmitImport) -> i64 {
        match self.run(Command::Import(ImportCommand::Submit(Box::new(submit)))).await {
            Reply::Import(ImportReply::Submitted { job }) => job,
            reply => panic!("{reply:?}"),
        }
    }

    async fn submit_and_announce(&self) -> i64 {
        self.announce(self.submit(0).await).await
    }

    async fn announce(&self, job: i64) -> i64 {
        let arrivals = acks(&self.raft.view().unwrap(), &self.collection, TS);
        for arrival in arrivals {
            self.run(Command::Broadcast(arrival)).await;
        }
        job
    }

    fn job(&self, id: i64) -> store::ImportJob {
        self.raft.view().unwrap().imports().job(id).unwrap().unwrap()
    }

    async fn wait_until(&self, what: &str, condition: impl Fn(&Self) -> bool) {
        assert!(eventually(async || condition(self)).await, "{what}");
    }

    async fn wait_for_stage(&self, job: i64, stage: ImportStage) {
        self.wait_until(stage.as_str_name(), |fixture| fixture.job(job).stage() == stage).await;
    }

    /// Completes all pending sort tasks.
    async fn sort(&self) {
        let tasks: Vec<(store::Task, i64)> = {
            let view = self.raft.view().unwrap();
            let queue = view.tasks().queue(None, 100).unwrap();
            let task = |id| view.tasks().task(id).unwrap().unwrap();
            let rows = |task: &store::Task| view.segments().get(task.segment_id).unwrap().unwrap().rows;
            queue.into_iter().map(|(_, id)| task(id)).map(|task| (task.clone(), rows(&task))).collect()
        };
        for (task, rows) in tasks {
            assert_eq!(task.kind(), TaskKind::Sort);
            let assign = AssignTask { id: task.id, node: 3, node_revision: 9, log_id_count: 10 };
            self.run(Command::Task(TaskCommand::Assign(assign))).await;
            let files = store::SegmentFiles::default().encode_to_vec();
            let made =
                TaskOutput::Sorted(SortedSegment { rows, storage_version: 2, manifest_path: String::new(), files });
            self.run(Command::Task(TaskCommand::Finish(FinishTask { id: task.id, attempt: 1, output: made }))).await;
        }
    }

    /// Returns the rows of flushed segments that are not hidden.
    fn visible_rows(&self) -> i64 {
        let view = self.raft.view().unwrap();
        let segments = view.segments().by_collection(self.collection.id, None).unwrap();
        let visible = segments.iter().filter(|row| row.state() == SegmentState::Flushed && !row.importing);
        visible.map(|row| row.rows).sum()
    }

    /// Waits until the segments are written, sorts them, and waits for the end.
    async fn finish(&self, job: i64) {
        self.wait_for_stage(job, ImportStage::Building).await;
        assert_eq!(self.visible_rows(), 0);
        self.sort().await;
        self.wait_for_stage(job, ImportStage::Completed).await;
        assert_eq!(self.visible_rows(), 2 * FILES * ROWS);
    }
}

#[tokio::test]
async fn an_import_is_executed_by_data_nodes() {
    let fixture = fixture().await;
    let leading = fixture.spawn_leader(1);
    let (_, node) = fixture.add_node().await;
    let job = fixture.submit_and_announce().await;
    fixture.finish(job).await;
    assert_eq!((node.count("PreImport"), node.count("Import")), (2, 1));
    fixture.wait_until("nothing is left on the node", |_| node.task_count() == 0).await;

    let view = fixture.raft.view().unwrap();
    let response = progress::build_response(&view.imports(), &fixture.job(job)).unwrap();
    assert_eq!((response.state(), response.progress), (ImportJobState::Completed, 100));
    assert_eq!((response.imported_rows, response.total_rows), (2 * FILES * ROWS, 2 * FILES * ROWS));
    assert_eq!(response.collection_name, "c");
    let files: Vec<&str> = response.task_progresses.iter().map(|line| line.file_name.as_str()).collect();
    assert_eq!(files, ["[/import/a.json]", "[/import/b.json]", "[/import/c.json]"]);
    assert!(response.task_progresses.iter().all(|line| line.state == "Completed" && line.imported_rows == 2 * ROWS));
    leading.abort();
}

#[tokio::test]
async fn lost_tasks_are_assigned_to_another_node() {
    let fixture = fixture().await;
    let leading = fixture.spawn_leader(1);
    let (id, one) = fixture.add_node().await;
    one.stalled.store(true, Ordering::Relaxed);
    let job = fixture.submit_and_announce().await;
    fixture.wait_until("the node has the tasks", |_| one.task_count() == 2).await;
    one.clear_tasks();
    fixture.wait_until("the node has them again", |_| one.task_count() == 2).await;
    assert!(progress::failure_reason(&fixture.job(job)).contains("after 2 failures, last: the node answered 2101"));
    let (_, other) = fixture.add_node().await;
    fixture.run(Command::Worker(WorkerCommand::Leave(DeregisterWorker { id }))).await;
    fixture.finish(job).await;
    assert_eq!((other.count("PreImport"), other.count("Import")), (2, 1));
    assert_eq!(fixture.job(job).failure, "");
    leading.abort();
}

#[tokio::test]
async fn the_next_leader_continues_at_every_stage() {
    let fixture = fixture().await;
    let (_, node) = fixture.add_node().await;
    node.stalled.store(true, Ordering::Relaxed);
    let mut leading = fixture.spawn_leader(1);
    let job = fixture.submit_and_announce().await;
    fixture.wait_until("the rows are being counted", |_| node.task_count() == 2).await;
    leading.abort();
    leading = fixture.spawn_leader(2);
    node.stalled.store(false, Ordering::Relaxed);
    fixture.wait_until("the rows are being written", |_| node.count("Import") == 1).await;
    leading.abort();
    leading = fixture.spawn_leader(3);
    fixture.wait_for_stage(job, ImportStage::Building).await;
    leading.abort();
    leading = fixture.spawn_leader(4);
    fixture.finish(job).await;
    assert_eq!((node.count("PreImport"), node.count("Import")), (2, 1), "nothing was begun twice");
    fixture.wait_until("nothing is left on the node", |_| node.task_count() == 0).await;
    leading.abort();
}

#[tokio::test]
async fn a_broken_file_fails_the_import() {
    let fixture = fixture().await;
    let leading = fixture.spawn_leader(1);
    let (_, node) = fixture.add_node().await;
    node.fails_imports.store(true, Ordering::Relaxed);
    let job = fixture.submit_and_announce().await;
    fixture.wait_for_stage(job, ImportStage::Failed).await;
    assert_eq!(fixture.job(job).reason, "the file is broken");
    let is_open = |fixture: &Fixture| !fixture.raft.view().unwrap().imports().open_job_ids().unwrap().is_empty();
    fixture.wait_until("nothing is left to do", |fixture| !is_open(fixture) && node.task_count() == 0).await;
    leading.abort();
}

#[tokio::test]
async fn an_import_fails_after_its_time_limit_or_with_its_collection() {
    let fixture = fixture().await;
    let leading = fixture.spawn_leader(1);
    let late = fixture.submit(1).await;
    fixture.wait_for_stage(late, ImportStage::Failed).await;
    assert_eq!(fixture.job(late).reason, "import timeout");
    let dropped = fixture.submit(0).await;
    fixture.run(roost_state_machine::state::testing::drop_collection("", "c")).await;
    fixture.wait_for_stage(dropped, ImportStage::Failed).await;
    assert_eq!(fixture.job(dropped).reason, format!("collection {} dropped", fixture.collection.id));
    leading.abort();
}
