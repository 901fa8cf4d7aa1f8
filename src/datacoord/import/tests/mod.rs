//! The leader's part of imports, with data nodes on real sockets that answer as Milvus' own do.

mod answers;
mod attempts;
mod deletes;
mod requests;
mod space;

use std::sync::Arc;
use std::sync::atomic::Ordering;

use prost::Message;
use roost_core::cluster::leader::Leader;
use roost_core::cluster::leader::clock::{GuardedClock, SystemClock};
use roost_core::cluster::proposer::Proposer;
use roost_core::cluster::replica::Replica;
use roost_core::config::{Compaction, Config, LiveConfig, ObjectStorage, Quota, StorageKind};
use roost_core::pb::common::SegmentState;
use roost_core::pb::internal::ImportJobState;
use roost_core::pb::store::{self, ImportStage, TaskKind, WorkerRole};
use roost_core::state::import::SubmitImport;
use roost_core::state::task::{AssignTask, FinishTask, SortedSegment, TaskOutput};
use roost_core::state::testing::imports::{arrivals, enable_streaming, submit};
use roost_core::state::testing::{TS, create_collection};
use roost_core::state::{
    Command, CreateCollection, ImportCommand, ImportReply, RegisterWorker, Reply, TaskCommand, WorkerCommand,
};
use roost_core::testing::{SoloReplica, holds_soon};
use tokio::task::JoinHandle;

use super::{progress, run};
use crate::data_nodes::DataNodes;
use crate::data_nodes::testing::{FakeNode, ROWS};
use crate::shared::Shared;

/// The files of [`submit`].
const FILES: i64 = 3;

pub(super) fn storage() -> ObjectStorage {
    ObjectStorage { kind: StorageKind::Local, root_path: "/storage".into(), ..ObjectStorage::default() }
}

struct Solo {
    replica: Arc<SoloReplica>,
    clock: Arc<GuardedClock>,
    proposer: Arc<Proposer>,
    collection: store::Collection,
    partition: i64,
    quota: Quota,
    settings: Compaction,
}

/// Returns a node that leads term 1, with a collection of two shards.
async fn solo() -> Solo {
    let replica = SoloReplica::new();
    let clock = Arc::new(GuardedClock::new(Arc::new(SystemClock::default()), 60_000));
    let proposer = Proposer::new(replica.clone(), clock.clone());
    clock.settled_for(1);
    replica.lead(1);
    let (collection, partition) = (store::Collection::default(), 0);
    let mut solo = Solo {
        replica: replica.clone(),
        clock,
        proposer,
        collection,
        partition,
        quota: Quota::default(),
        settings: Compaction::default(),
    };
    solo.run(Command::Worker(WorkerCommand::SetPrefix { root: "by-dev".into() })).await;
    let create = CreateCollection { shards: 2, ..create_collection("", "c") };
    let Reply::CollectionCreated { collection_id, .. } = solo.run(Command::CreateCollection(create)).await else {
        panic!("not created");
    };
    {
        let view = replica.view().unwrap();
        solo.collection = view.collection_by_id(collection_id).unwrap().unwrap();
        solo.partition = view.partitions(collection_id).unwrap()[0].id;
    }
    replica.write(|txn| {
        enable_streaming(txn);
        Vec::new()
    });
    solo
}

impl Solo {
    async fn run(&self, command: Command) -> Reply {
        let term = self.replica.leadership().borrow().term;
        self.proposer.propose_internal(term, command).await.unwrap()
    }

    /// Executes imports as the leader of this term.
    fn lead(&self, term: u64) -> JoinHandle<()> {
        self.clock.settled_for(term);
        self.replica.lead(term);
        let shared = Arc::new(Shared {
            leader: Leader::new(self.proposer.clone(), term),
            nodes: DataNodes::new(self.replica.clone(), "by-dev".into()),
            cluster: "by-dev".into(),
            config: LiveConfig::new(Config {
                object_storage: storage(),
                quota: self.quota.clone(),
                compaction: self.settings,
                ..Config::default()
            }),
        });
        tokio::spawn(async move {
            tokio::join!(shared.nodes.run(), run(&shared));
        })
    }

    /// Starts a data node and registers it. Returns its id too.
    async fn node(&self) -> (i64, Arc<FakeNode>) {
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
            Reply::Worker(roost_core::state::WorkerReply::Registered { server_id, .. }) => (server_id, node),
            reply => panic!("{reply:?}"),
        }
    }

    /// Submits an import. Its message is not in the logs yet.
    async fn submit(&self, timeout_ms: u64) -> i64 {
        self.submit_as(SubmitImport { timeout_ms, ..submit(&self.collection, &[self.partition]) }).await
    }

    async fn submit_as(&self, submit: SubmitImport) -> i64 {
        match self.run(Command::Import(ImportCommand::Submit(Box::new(submit)))).await {
            Reply::Import(ImportReply::Submitted { job }) => job,
            reply => panic!("{reply:?}"),
        }
    }

    async fn announced(&self) -> i64 {
        self.announce(self.submit(0).await).await
    }

    async fn announce(&self, job: i64) -> i64 {
        let arrivals = arrivals(&self.replica.view().unwrap(), &self.collection, TS);
        for arrival in arrivals {
            self.run(Command::Broadcast(arrival)).await;
        }
        job
    }

    fn job(&self, id: i64) -> store::ImportJob {
        self.replica.view().unwrap().imports().job(id).unwrap().unwrap()
    }

    async fn until(&self, what: &str, holds: impl Fn(&Self) -> bool) {
        assert!(holds_soon(async || holds(self)).await, "{what}");
    }

    async fn at(&self, job: i64, stage: ImportStage) {
        self.until(stage.as_str_name(), |solo| solo.job(job).stage() == stage).await;
    }

    /// Sorts all segments that wait for it.
    async fn sort(&self) {
        let tasks: Vec<(store::Task, i64)> = {
            let view = self.replica.view().unwrap();
            let queue = view.tasks().queue(None, 100).unwrap();
            let task = |id| view.tasks().task(id).unwrap().unwrap();
            let rows = |task: &store::Task| view.segments().get(task.segment_id).unwrap().unwrap().rows;
            queue.into_iter().map(|(_, id)| task(id)).map(|task| (task.clone(), rows(&task))).collect()
        };
        for (task, rows) in tasks {
            assert_eq!(task.kind(), TaskKind::Sort);
            let assign = AssignTask { id: task.id, node: 3, node_revision: 9, logs: 10 };
            self.run(Command::Task(TaskCommand::Assign(assign))).await;
            let files = store::SegmentFiles::default().encode_to_vec();
            let made =
                TaskOutput::Sorted(SortedSegment { rows, storage_version: 2, manifest_path: String::new(), files });
            self.run(Command::Task(TaskCommand::Finish(FinishTask { id: task.id, attempt: 1, made }))).await;
        }
    }

    /// Returns the rows of flushed segments that are not hidden.
    fn visible_rows(&self) -> i64 {
        let view = self.replica.view().unwrap();
        let segments = view.segments().of_collection(self.collection.id, None).unwrap();
        let visible = segments.iter().filter(|row| row.state() == SegmentState::Flushed && !row.importing);
        visible.map(|row| row.rows).sum()
    }

    /// Waits until the segments are written, sorts them, and waits for the end.
    async fn finish(&self, job: i64) {
        self.at(job, ImportStage::Building).await;
        assert_eq!(self.visible_rows(), 0);
        self.sort().await;
        self.at(job, ImportStage::Completed).await;
        assert_eq!(self.visible_rows(), 2 * FILES * ROWS);
    }
}

#[tokio::test]
async fn an_import_is_executed_by_data_nodes() {
    let solo = solo().await;
    let leading = solo.lead(1);
    let (_, node) = solo.node().await;
    let job = solo.announced().await;
    solo.finish(job).await;
    assert_eq!((node.count("PreImport"), node.count("Import")), (2, 1));
    solo.until("nothing is left on the node", |_| node.left() == 0).await;

    let view = solo.replica.view().unwrap();
    let response = progress::response(&view.imports(), &solo.job(job)).unwrap();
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
    let solo = solo().await;
    let leading = solo.lead(1);
    let (id, one) = solo.node().await;
    one.slow.store(true, Ordering::Relaxed);
    let job = solo.announced().await;
    solo.until("the node has the tasks", |_| one.left() == 2).await;
    one.forget();
    solo.until("the node has them again", |_| one.left() == 2).await;
    assert!(progress::reason(&solo.job(job)).contains("after 2 failures, last: the node answered 2101"));
    let (_, other) = solo.node().await;
    solo.run(Command::Worker(WorkerCommand::Leave { id })).await;
    solo.finish(job).await;
    assert_eq!((other.count("PreImport"), other.count("Import")), (2, 1));
    assert_eq!(solo.job(job).failure, "");
    leading.abort();
}

#[tokio::test]
async fn the_next_leader_continues_at_every_stage() {
    let solo = solo().await;
    let (_, node) = solo.node().await;
    node.slow.store(true, Ordering::Relaxed);
    let mut leading = solo.lead(1);
    let job = solo.announced().await;
    solo.until("the rows are being counted", |_| node.left() == 2).await;
    leading.abort();
    leading = solo.lead(2);
    node.slow.store(false, Ordering::Relaxed);
    solo.until("the rows are being written", |_| node.count("Import") == 1).await;
    leading.abort();
    leading = solo.lead(3);
    solo.at(job, ImportStage::Building).await;
    leading.abort();
    leading = solo.lead(4);
    solo.finish(job).await;
    assert_eq!((node.count("PreImport"), node.count("Import")), (2, 1), "nothing was begun twice");
    solo.until("nothing is left on the node", |_| node.left() == 0).await;
    leading.abort();
}

#[tokio::test]
async fn a_broken_file_fails_the_import() {
    let solo = solo().await;
    let leading = solo.lead(1);
    let (_, node) = solo.node().await;
    node.broken.store(true, Ordering::Relaxed);
    let job = solo.announced().await;
    solo.at(job, ImportStage::Failed).await;
    assert_eq!(solo.job(job).reason, "the file is broken");
    let is_open = |solo: &Solo| !solo.replica.view().unwrap().imports().open().unwrap().is_empty();
    solo.until("nothing is left to do", |solo| !is_open(solo) && node.left() == 0).await;
    leading.abort();
}

#[tokio::test]
async fn an_import_fails_after_its_time_limit_or_with_its_collection() {
    let solo = solo().await;
    let leading = solo.lead(1);
    let late = solo.submit(1).await;
    solo.at(late, ImportStage::Failed).await;
    assert_eq!(solo.job(late).reason, "import timeout");
    let dropped = solo.submit(0).await;
    solo.run(roost_core::state::testing::drop_collection("", "c")).await;
    solo.at(dropped, ImportStage::Failed).await;
    assert_eq!(solo.job(dropped).reason, format!("collection {} dropped", solo.collection.id));
    leading.abort();
}
