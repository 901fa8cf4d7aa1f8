//! A leader with one collection, and query nodes over sockets.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use prost::Message;
use roost_core::admin::operations::Operations;
use roost_core::cluster::leader::LeaderTask;
use roost_core::cluster::leader::clock::{GuardedClock, SystemClock};
use roost_core::cluster::leader::tso::{Oracle, PeerClocks, WindowExtender};
use roost_core::cluster::metastore::Metastore;
use roost_core::cluster::peers::Peers;
use roost_core::cluster::proposer::Proposer;
use roost_core::cluster::replica::Replica;
use roost_core::config::{Config, LiveConfig, Query};
use roost_core::pb::common::{SegmentLevel, SegmentState, WalName};
use roost_core::pb::etcd::api::PutRequest;
use roost_core::pb::msg::MsgPosition;
use roost_core::pb::store::{self, WorkerRole};
use roost_core::rpc::component::Component;
use roost_core::state::keyspace::KeyspaceCommand;
use roost_core::state::testing::{create_collection, index_of, load_of};
use roost_core::state::worker::{SessionValue, role_name};
use roost_core::state::*;
use roost_core::testing::SoloReplica;
pub use roost_core::testing::soon as until;
use tokio::task::JoinHandle;

use super::node::{Nodes, Running};
use crate::{QueryCoord, ServingTask};

const ROOT: &str = "by-dev";

pub struct Bench {
    pub replica: Arc<SoloReplica>,
    clock: Arc<GuardedClock>,
    term: u64,
    proposer: Arc<Proposer>,
    pub nodes: Arc<Nodes>,
    running: BTreeMap<i64, Running>,
    pub collection: store::Collection,
    pub querycoord: QueryCoord,
    leading: JoinHandle<()>,
}

impl Drop for Bench {
    fn drop(&mut self) {
        self.leading.abort();
        self.running.values().for_each(Running::kill);
    }
}

impl Bench {
    /// Creates a collection with one vchannel, an index and a position in the log, one streaming node and two query
    /// nodes.
    pub async fn new() -> Self {
        Self::giving_up_after(Duration::MAX).await
    }

    pub async fn giving_up_after(stalled_wait: Duration) -> Self {
        Self::with_waits(stalled_wait, Duration::ZERO).await
    }

    pub async fn with_waits(stalled_wait: Duration, late_loads_wait: Duration) -> Self {
        let replica = SoloReplica::new();
        let clock = Arc::new(GuardedClock::new(Arc::new(SystemClock::default()), 60_000));
        let proposer = Proposer::new(replica.clone(), clock.clone());
        clock.settled_for(1);
        replica.lead(1);
        let mut config = Config::default();
        config.query.load_timeout_ms = u64::try_from(stalled_wait.as_millis()).unwrap_or(u64::MAX);
        let config = LiveConfig::new(config);
        let mut task = ServingTask::new(replica.clone(), ROOT, &ROOT.into(), "files", config.clone());
        Arc::get_mut(&mut task).unwrap().late_loads_wait = late_loads_wait;
        let oracle = Oracle::new(replica.clone(), clock.clone(), 3000);
        let clocks = Arc::new(PeerClocks::new(replica.clone(), Arc::new(Peers::new(None))));
        let extender = WindowExtender::new(oracle.clone(), clocks);
        let metastore = Metastore::new(replica.clone(), proposer.clone(), oracle, config);
        let operations = Operations::new(replica.clone(), Arc::new(Peers::new(None)), ROOT.into());
        let querycoord = QueryCoord {
            metastore,
            serving: task,
            operations,
            proxies: Arc::default(),
            load_requests: Default::default(),
        };
        let mut tasks: Vec<Arc<dyn LeaderTask>> = querycoord.leader_tasks();
        tasks.push(Arc::new(extender));
        let leading = tokio::spawn(roost_core::cluster::leader::run(proposer.clone(), tasks));
        let (nodes, running, collection) = (Arc::default(), BTreeMap::new(), store::Collection::default());
        let mut bench = Bench { replica, clock, term: 1, proposer, nodes, running, collection, querycoord, leading };
        bench.run(Command::Worker(WorkerCommand::SetPrefix { root: ROOT.into() })).await;
        let created = bench.run(Command::CreateCollection(create_collection("", "books"))).await;
        let Reply::CollectionCreated { collection_id, .. } = created else { panic!("{created:?}") };
        bench.run(Command::Index(IndexCommand::Create(index_of(collection_id, 101, "v")))).await;
        bench.collection = bench.view(|view| view.collection_by_id(collection_id).unwrap().unwrap());
        let vchannel = bench.vchannel();
        let position = MsgPosition {
            channel_name: vchannel.clone(),
            // The first checkpoint of a new log.
            msg_id: Vec::new(),
            timestamp: 1 << 18,
            wal_name: WalName::WoodPecker.into(),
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

    /// Changes the settings of the running leader.
    pub fn configure(&self, change: impl FnOnce(&mut Query)) {
        let live = &self.querycoord.serving.config;
        let mut config = Config::clone(&live.get());
        change(&mut config.query);
        live.replace(config);
    }

    pub fn vchannel(&self) -> String {
        self.collection.vchannels[0].clone()
    }

    pub async fn run(&self, command: Command) -> Reply {
        self.proposer.propose_internal(self.term, command).await.unwrap()
    }

    pub fn view<T>(&self, read: impl FnOnce(&View<'_>) -> T) -> T {
        let view = self.replica.view().unwrap();
        read(&view)
    }

    pub async fn session(&self, id: i64, role: WorkerRole, address: &str, is_embedded: bool) {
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

    pub async fn start(&mut self, id: i64, is_embedded: bool) {
        let running = self.nodes.start(id);
        self.session(id, WorkerRole::QueryNode, &running.address, is_embedded).await;
        self.running.insert(id, running);
    }

    pub fn lead_anew(&mut self) {
        self.term += 1;
        self.clock.settled_for(self.term);
        self.replica.lead(self.term);
    }

    /// Kills a node; its session remains.
    pub fn kill(&mut self, id: i64) {
        self.running.remove(&id).unwrap().kill();
        self.nodes.forget(id);
    }

    pub async fn load(&self) {
        let load = LoadCollection { replicas: vec![DEFAULT_GROUP.into()], ..load_of(self.collection.id) };
        self.run(Command::Load(LoadCommand::Collection(load))).await;
    }

    pub fn flush(&self, id: i64, rows: i64) {
        self.flush_at(SegmentLevel::L1, id, rows);
    }

    pub fn flush_at(&self, level: SegmentLevel, id: i64, rows: i64) {
        self.flush_into(DEFAULT_PARTITION, level, id, rows);
    }

    pub fn partition(&self, name: &str) -> i64 {
        self.view(|view| view.partition(self.collection.id, name).unwrap().unwrap().id)
    }

    /// Drops a segment without an event, as if the leader had not heard of it yet.
    pub fn forget(&self, id: i64) {
        self.forget_in(SegmentState::Flushed, id);
    }

    pub fn forget_in(&self, state: SegmentState, id: i64) {
        let state = u8::try_from(i32::from(state)).unwrap();
        self.replica.write(|txn| {
            tables::CHANNEL_SEGMENTS.delete(txn, &(self.vchannel().into(), (state, id)));
            Vec::new()
        });
    }

    pub fn flush_into(&self, partition: &str, level: SegmentLevel, id: i64, rows: i64) {
        self.put_segment(partition, level, SegmentState::Flushed, id, rows);
    }

    pub fn put_segment(&self, partition: &str, level: SegmentLevel, state: SegmentState, id: i64, rows: i64) {
        let vchannel = self.vchannel();
        let partition_id = self.partition(partition);
        let at = MsgPosition { channel_name: vchannel.clone(), timestamp: 2 << 18, ..Default::default() };
        let row = store::Segment {
            id,
            collection_id: self.collection.id,
            partition_id,
            vchannel: vchannel.clone(),
            state: state.into(),
            level: level.into(),
            rows,
            start_position: Some(at.clone()),
            dml_position: Some(at),
            sorted: true,
            ..Default::default()
        };
        let state = u8::try_from(i32::from(state)).unwrap();
        self.replica.write(|txn| {
            tables::SEGMENTS.put(txn, &id, &row);
            tables::CHANNEL_SEGMENTS.put(txn, &(vchannel.into(), (state, id)), &row);
            vec![Event::SegmentsChanged { collection_id: self.collection.id }]
        });
    }

    /// Returns the rows that a proxy finds through the recorded delegator, or `None` after an error.
    pub fn search(&self) -> Option<i64> {
        let served = self.view(|view| view.serving(self.collection.id).unwrap());
        let delegator = served.replicas.first()?.delegators.first()?;
        let (rows, partitions) = self.nodes.search(delegator.node, &delegator.channel)?;
        (delegator.serviceable && !partitions.is_empty()).then_some(rows)
    }

    pub fn is_loaded(&self) -> bool {
        let view = self.replica.view().unwrap();
        let progress = crate::Progress::read(&view, self.collection.id).unwrap();
        progress.is_some_and(|progress| progress.collection() == 100 && !progress.lacks_replicas())
    }

    pub fn asked(&self) -> Vec<String> {
        std::mem::take(&mut self.nodes.asked.lock())
    }
}
