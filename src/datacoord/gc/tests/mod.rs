//! The fixture for GC tests against an in-memory object store.

mod backups;
mod examples;
mod faulty;
mod guards;
mod model;
mod quirks;
mod referenced;
mod storage_v3;
mod stores;

use std::collections::BTreeSet;
use std::sync::atomic::AtomicU32;

use faulty::FaultyStore;
use futures::TryStreamExt;
use object_store::memory::InMemory;
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt, PutPayload};
use parking_lot::Mutex;
use roost_cluster::leader::Leader;
use roost_cluster::leader::clock::{GuardedClock, SystemClock};
use roost_cluster::proposer::Proposer;
use roost_cluster::raft_node::RaftNode;
use roost_cluster::testing::SoloRaftNode;
use roost_raft::kv::Txn;
use roost_state_machine::pb::common::SegmentState;
use roost_state_machine::pb::msg::MsgPosition;
use roost_state_machine::pb::store::{self as rows, GarbageRun};
use roost_state_machine::state::engine::tables::CHECKPOINTS;
use roost_state_machine::state::testing::segments::{flushed, write};
use roost_state_machine::state::testing::{create_collection, index_command};
use roost_state_machine::state::{Command, IndexCommand, Reply, View};
use tonic::async_trait;

use super::usage::{InUse, UsageSource};
use super::*;

/// A leader with one collection and an object store. Files can be deleted regardless of their age.
struct Fixture {
    raft: Arc<SoloRaftNode>,
    proposer: Arc<Proposer>,
    collection: rows::Collection,
    files: Arc<FaultyStore>,
    settings: ObjectStoreConfig,
    loaded: Arc<FakeUsage>,
}

/// What the query nodes report: their segment ids and their index build ids.
struct FakeUsage(Mutex<Result<BTreeSet<i64>, String>>, Mutex<BTreeSet<i64>>);

#[async_trait]
impl UsageSource for FakeUsage {
    async fn in_use(&self) -> Result<InUse, String> {
        Ok(InUse { segments: self.0.lock().clone()?, builds: self.1.lock().clone() })
    }
}

impl Fixture {
    /// Tests may use any id from 2^52 up to the allocated range.
    async fn new() -> Self {
        let env = Fixture::bootstrapped().await;
        env.write(|txn| roost_state_machine::state::data::garbage::set_first_id(txn, 1 << 52).unwrap());
        env
    }

    async fn bootstrapped() -> Self {
        let raft = SoloRaftNode::new();
        let clock = Arc::new(GuardedClock::new(Arc::new(SystemClock::default()), 60_000));
        let proposer = Proposer::new(raft.clone(), clock.clone());
        clock.mark_verified(1);
        raft.lead(1);
        let files = Arc::new(FaultyStore {
            inner: InMemory::new(),
            raft: raft.clone(),
            clock,
            failures: AtomicU32::new(0),
            depose_after: AtomicU32::new(0),
        });
        let settings = ObjectStoreConfig {
            gc_drop_tolerance_ms: 0,
            gc_missing_tolerance_ms: 0,
            gc_files_per_s: 0,
            gc_heartbeat_ms: 0,
            ..ObjectStoreConfig::default()
        };
        let loaded = Arc::new(FakeUsage(Mutex::new(Ok(BTreeSet::new())), Mutex::default()));
        let mut env = Fixture { raft, proposer, collection: rows::Collection::default(), files, settings, loaded };
        let create = Command::CreateCollection(create_collection("", "c"));
        let Reply::CollectionCreated { collection_id, .. } = env.run(create).await else { panic!("not created") };
        env.run(Command::Index(IndexCommand::Create(index_command(collection_id, 101, "v")))).await;
        env.collection = env.view(|view| view.collection_by_id(collection_id).unwrap().unwrap());
        let vchannel = env.collection.vchannels[0].clone();
        let position = Some(MsgPosition { timestamp: 1 << 40, ..MsgPosition::default() });
        env.write(|txn| CHECKPOINTS.put(txn, &vchannel, &rows::Checkpoint { position }));
        env
    }

    fn leader(&self) -> Leader {
        Leader::current(&self.proposer).unwrap()
    }

    async fn run(&self, command: impl Into<Command>) -> Reply {
        self.leader().propose::<Command>(command.into()).await.unwrap()
    }

    fn view<T>(&self, read: impl FnOnce(&View<'_>) -> T) -> T {
        read(&self.raft.view().unwrap())
    }

    fn write(&self, change: impl FnOnce(&mut Txn<'_>)) {
        self.raft.write(|txn| {
            change(txn);
            Vec::new()
        });
    }

    /// Begins the next run and executes it. Returns `None` if it was interrupted, or if none is due.
    async fn collect(&self) -> Option<GarbageRun> {
        let at_once = GcSchedule { interval_ms: 0, scan_interval_ms: 0 };
        let run = self.leader().propose(at_once).await.unwrap().run;
        let files: Arc<dyn ObjectStore> = self.files.clone();
        self.execute(run?, StorageClient::new(Box::new(files), "files").unwrap()).await
    }

    async fn execute(&self, run: i64, store: StorageClient) -> Option<GarbageRun> {
        let read = || self.raft.view().unwrap().garbage().run(run).unwrap().unwrap();
        let collector = Collector {
            leader: self.leader(),
            settings: Arc::new(self.settings.clone()),
            store,
            temp_dir: std::env::temp_dir(),
            usage: self.loaded.clone(),
            run: read(),
            progress: GcProgress::default(),
            failed_steps: 0,
            store_now_ms: None,
        };
        collector.execute().await.ok().map(|()| read())
    }

    /// Writes a sorted segment with its files. It is small, so queries need no index.
    async fn add(&self, id: i64, inputs: &[i64]) -> rows::Segment {
        self.add_with_rows(id, inputs, 10).await
    }

    async fn add_with_rows(&self, id: i64, inputs: &[i64], count: i64) -> rows::Segment {
        let (segment, files) = flushed(id, &self.collection, count);
        let position = Some(MsgPosition { timestamp: 5, ..MsgPosition::default() });
        let inputs = inputs.to_vec();
        let segment = rows::Segment {
            sorted: true,
            invisible: false,
            dml_position: position,
            compaction_from: inputs,
            ..segment
        };
        self.raft.write(|txn| write(txn, &segment, &files));
        for name in self.names(id) {
            self.put(&name).await;
        }
        segment
    }

    fn drop_segment(&self, id: i64) {
        let (mut row, files) =
            self.view(|view| (view.segments().get(id).unwrap().unwrap(), view.segments().files(id).unwrap()));
        row.set_state(SegmentState::Dropped);
        self.raft.write(|txn| write(txn, &row, &files));
    }

    /// Returns the names of a segment's files.
    fn names(&self, id: i64) -> Vec<String> {
        let row = self.view(|view| rows::DiscardedSegment {
            segment: view.segments().get(id).unwrap(),
            files: Some(view.segments().files(id).unwrap()),
            ..rows::DiscardedSegment::default()
        });
        paths::segment_files(&row).objects.into_iter().map(|(name, _)| name).collect()
    }

    async fn put(&self, name: &str) {
        let path = Path::from(format!("files/{name}"));
        self.files.put(&path, PutPayload::from_static(b"data")).await.unwrap();
    }

    /// Returns the names of all files in the store.
    async fn all_files(&self) -> BTreeSet<String> {
        let files: Vec<_> = self.files.list(None).try_collect().await.unwrap();
        files.iter().map(|file| file.location.as_ref().strip_prefix("files/").unwrap().to_owned()).collect()
    }
}
