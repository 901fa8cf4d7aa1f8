//! Tests of the whole task with query nodes over sockets. They search after each change.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use prost::Message;
use roost_core::cluster::leader::LeaderTask;
use roost_core::cluster::leader::clock::{GuardedClock, SystemClock};
use roost_core::cluster::proposer::Proposer;
use roost_core::cluster::replica::Replica;
use roost_core::pb::common::{SegmentLevel, SegmentState, WalName};
use roost_core::pb::etcd::api::PutRequest;
use roost_core::pb::msg::MsgPosition;
use roost_core::pb::store::{self, WorkerRole};
use roost_core::state::keyspace::KeyspaceCommand;
use roost_core::state::testing::{create_collection, index_of, load_of};
use roost_core::state::worker::{SessionValue, role_name};
use roost_core::state::*;
use roost_core::testing::SoloReplica;
use tokio::task::JoinHandle;

use super::node::{Nodes, Running};
use crate::ServingTask;

const ROOT: &str = "by-dev";

struct Bench {
    replica: Arc<SoloReplica>,
    clock: Arc<GuardedClock>,
    term: u64,
    proposer: Arc<Proposer>,
    nodes: Arc<Nodes>,
    running: BTreeMap<i64, Running>,
    collection: store::Collection,
    leading: JoinHandle<()>,
}

impl Drop for Bench {
    fn drop(&mut self) {
        self.leading.abort();
        self.running.values().for_each(Running::kill);
    }
}

async fn until(what: &str, mut is_so: impl FnMut() -> bool) {
    let waited = async {
        while !is_so() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    assert!(tokio::time::timeout(Duration::from_secs(20), waited).await.is_ok(), "timed out: {what}");
}

impl Bench {
    /// Creates a collection with one vchannel, an index and a position in the log, one streaming node and two query
    /// nodes.
    async fn new() -> Self {
        let replica = SoloReplica::new();
        let clock = Arc::new(GuardedClock::new(Arc::new(SystemClock::default()), 60_000));
        let proposer = Proposer::new(replica.clone(), clock.clone());
        clock.settled_for(1);
        replica.lead(1);
        let task = ServingTask::new(replica.clone(), proposer.clone(), ROOT, ROOT, "files", Default::default());
        let leading =
            tokio::spawn(roost_core::cluster::leader::run(replica.clone(), vec![task as Arc<dyn LeaderTask>]));
        let (nodes, running, collection) = (Arc::default(), BTreeMap::new(), store::Collection::default());
        let mut bench = Bench { replica, clock, term: 1, proposer, nodes, running, collection, leading };
        bench.run(Command::Worker(WorkerCommand::SetPrefix { root: ROOT.into() })).await;
        let created = bench.run(Command::CreateCollection(create_collection("", "books"))).await;
        let Reply::CollectionCreated { collection_id, .. } = created else { panic!("{created:?}") };
        bench.run(Command::Index(IndexCommand::Create(index_of(collection_id, 101, "v")))).await;
        bench.collection = bench.view(|view| view.collection_by_id(collection_id).unwrap().unwrap());
        let vchannel = bench.vchannel();
        let position = MsgPosition {
            channel_name: vchannel.clone(),
            msg_id: vec![1],
            timestamp: 1 << 18,
            wal_name: WalName::RocksMq.into(),
            ..Default::default()
        };
        let row = store::Checkpoint { position: Some(position) };
        bench.replica.write(|txn| {
            tables::CHECKPOINTS.put(txn, &vchannel, &row);
            Vec::new()
        });
        bench.start(1, true).await;
        bench.session(1, WorkerRole::StreamingNode, "127.0.0.1:1", false).await;
        let names = bench.collection.pchannels.clone();
        let orders = names.iter().map(|name| AssignOrder { name: name.clone(), term: 1, node: 1 }).collect();
        bench.run(Command::PChannel(PChannelCommand::Add { names })).await;
        bench.run(Command::PChannel(PChannelCommand::Assign { orders })).await;
        assert!(bench.view(|view| view.streaming().unwrap().ever_enabled));
        bench.start(2, false).await;
        bench.start(3, false).await;
        bench
    }

    fn vchannel(&self) -> String {
        self.collection.vchannels[0].clone()
    }

    async fn run(&self, command: Command) -> Reply {
        self.proposer.propose_internal(self.term, command).await.unwrap()
    }

    fn view<T>(&self, read: impl FnOnce(&View<'_>) -> T) -> T {
        let view = self.replica.view().unwrap();
        read(&View::new(view.as_ref()))
    }

    async fn session(&self, id: i64, role: WorkerRole, address: &str, is_embedded: bool) {
        let lease = id * 10 + i64::from(i32::from(role));
        self.run(Command::Keyspace(KeyspaceCommand::GrantLease { id: lease, ttl_s: 60 })).await;
        let labels = is_embedded.then(|| ("STREAMING-EMBEDDED".to_owned(), "1".to_owned()));
        let value = SessionValue {
            server_id: id,
            server_name: role_name(role).into(),
            address: address.into(),
            version: "2.6.20".into(),
            server_labels: labels.into_iter().collect(),
            ..Default::default()
        };
        let key = format!("{ROOT}/meta/session/{}-{id}", role_name(role)).into_bytes();
        let value = serde_json::to_vec(&value).unwrap();
        let put = PutRequest { key, value, lease, ..Default::default() }.encode_to_vec();
        self.run(Command::Keyspace(KeyspaceCommand::Put(put))).await;
    }

    async fn start(&mut self, id: i64, is_embedded: bool) {
        let running = self.nodes.start(id);
        self.session(id, WorkerRole::QueryNode, &running.address, is_embedded).await;
        self.running.insert(id, running);
    }

    fn lead_anew(&mut self) {
        self.term += 1;
        self.clock.settled_for(self.term);
        self.replica.lead(self.term);
    }

    /// Kills a node; its session remains.
    fn kill(&mut self, id: i64) {
        self.running.remove(&id).unwrap().kill();
        self.nodes.forget(id);
    }

    async fn load(&self) {
        let load = LoadCollection { replicas: vec![DEFAULT_GROUP.into()], ..load_of(self.collection.id) };
        self.run(Command::Load(LoadCommand::Collection(load))).await;
    }

    fn flush(&self, id: i64, rows: i64) {
        self.flush_at(SegmentLevel::L1, id, rows);
    }

    fn flush_at(&self, level: SegmentLevel, id: i64, rows: i64) {
        let vchannel = self.vchannel();
        let partition_id = self.view(|view| view.partitions(self.collection.id).unwrap()[0].id);
        let at = MsgPosition { channel_name: vchannel.clone(), timestamp: 2 << 18, ..Default::default() };
        let row = store::Segment {
            id,
            collection_id: self.collection.id,
            partition_id,
            vchannel: vchannel.clone(),
            state: SegmentState::Flushed.into(),
            level: level.into(),
            rows,
            start_position: Some(at.clone()),
            dml_position: Some(at),
            sorted: true,
            ..Default::default()
        };
        let state = u8::try_from(i32::from(SegmentState::Flushed)).unwrap();
        self.replica.write(|txn| {
            tables::SEGMENTS.put(txn, &id, &row);
            tables::CHANNEL_SEGMENTS.put(txn, &(vchannel.into(), (state, id)), &row);
            vec![Event::SegmentsChanged { collection_id: self.collection.id }]
        });
    }

    /// Returns the rows that a proxy finds through the recorded delegator, or `None` after an error.
    fn search(&self) -> Option<i64> {
        let served = self.view(|view| view.serving(self.collection.id).unwrap());
        let delegator = served.replicas.first()?.delegators.first()?;
        let (rows, partitions) = self.nodes.search(delegator.node, &delegator.channel)?;
        (delegator.serviceable && !partitions.is_empty()).then_some(rows)
    }

    fn is_loaded(&self) -> bool {
        let view = self.replica.view().unwrap();
        let progress = crate::Progress::read(&View::new(view.as_ref()), self.collection.id).unwrap();
        progress.is_some_and(|progress| progress.collection() == 100)
    }

    fn asked(&self) -> Vec<String> {
        std::mem::take(&mut self.nodes.asked.lock())
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_empty_collection_is_loaded_served_and_released() {
    let bench = Bench::new().await;
    bench.load().await;
    until("loaded", || bench.is_loaded()).await;
    assert_eq!(bench.search(), Some(0));
    assert_eq!(bench.asked(), ["1 watch", "1 sync"]);
    bench
        .run(Command::Load(LoadCommand::ReleaseCollection(ReleaseCollection { collection_id: bench.collection.id })))
        .await;
    until("released", || bench.nodes.has(1) == 0).await;
    assert!(bench.search().is_none());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_search_finds_everything_again_soon_after_a_node_died() {
    let mut bench = Bench::new().await;
    bench.flush(1001, 10);
    bench.flush(1002, 20);
    bench.load().await;
    until("loaded", || bench.is_loaded()).await;
    assert_eq!(bench.search(), Some(30));
    // A worker whose first report came after the load gets its part by a move.
    until("each worker has a part", || (bench.nodes.has(2), bench.nodes.has(3)) == (1, 1)).await;

    // The cluster does not wait for the end of the node's session.
    bench.kill(3);
    until("all rows on one worker", || bench.search() == Some(30)).await;
    bench.kill(1);
    assert_eq!(bench.search(), None);
    bench.start(4, true).await;
    until("another delegator", || bench.search() == Some(30)).await;

    // A new leader does not disturb the nodes.
    bench.asked();
    bench.lead_anew();
    bench.flush(1003, 5);
    until("new rows", || bench.search() == Some(35)).await;
    assert!(bench.asked().iter().all(|call| call == "4 load on 2" || call == "4 sync"));
}

/// Regression: a switch after a compaction of deletes overtook a move, whose files were from before it.
#[tokio::test(flavor = "multi_thread")]
async fn a_delegator_keeps_the_deletes_that_a_load_may_lack() {
    let mut bench = Bench::new().await;
    (1001..=1004).for_each(|id| bench.flush(id, 10));
    bench.load().await;
    let nodes = bench.nodes.clone();
    until("each worker has a part", || bench.is_loaded() && (nodes.has(2), nodes.has(3)) == (2, 2)).await;
    let kept_from = async |bench: &Bench, id| {
        nodes.deletes_kept_from.lock().clear();
        bench.flush_at(SegmentLevel::L0, id, 0);
        until("a switch", || !nodes.deletes_kept_from.lock().is_empty()).await;
        nodes.deletes_kept_from.lock()[0]
    };
    let held = nodes.loads.lock().await;
    bench.start(4, false).await;
    until("a move", || bench.asked().contains(&"1 load on 4".to_owned())).await;
    assert_eq!(kept_from(&bench, 2001).await, 0);
    drop(held);
    until("the move is over", || nodes.has(4) == 1 && nodes.has(2) + nodes.has(3) == 3).await;
    assert_eq!(kept_from(&bench, 2002).await, 1 << 18, "the checkpoint is older than the deletes in files");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deposed_leader_gives_no_orders() {
    let bench = Bench::new().await;
    *bench.replica.deposed.lock() = Some(0);
    bench.load().await;
    until("an order is tried again", || *bench.replica.deposed.lock() >= Some(2)).await;
    assert_eq!(bench.asked(), [""; 0]);
    *bench.replica.deposed.lock() = None;
    until("loaded", || bench.is_loaded()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_segment_that_a_late_order_released_is_searched_again() {
    let bench = Bench::new().await;
    bench.flush(1001, 10);
    bench.load().await;
    until("loaded", || bench.search() == Some(10)).await;
    bench.nodes.release(1, 1001);
    until("all rows again", || bench.search() == Some(10)).await;
}
