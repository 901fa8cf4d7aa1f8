//! The test fixture: a leader with one collection, and mock query nodes served over sockets.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use prost::Message;
use roost_cluster::leader::LeaderTask;
use roost_cluster::leader::clock::{GuardedClock, SystemClock};
use roost_cluster::leader::tso::{PeerClocks, TsoAllocator, WindowExtender};
use roost_cluster::metastore::Metastore;
use roost_cluster::peers::Peers;
use roost_cluster::proposer::Proposer;
use roost_cluster::raft_node::RaftNode;
use roost_cluster::rpc::component::Component;
use roost_cluster::testing::SoloRaftNode;
pub use roost_cluster::testing::wait_until as until;
use roost_config::{Config, LiveConfig, QueryConfig};
use roost_milvus::inspect::system_info::SystemInfo;
use roost_state_machine::pb::common::{SegmentLevel, SegmentState, WalName};
use roost_state_machine::pb::etcd::api::PutRequest;
use roost_state_machine::pb::msg::MsgPosition;
use roost_state_machine::pb::store::{self, WorkerRole};
use roost_state_machine::state::cluster::worker::SetWorkerPrefix;
use roost_state_machine::state::cluster::worker::{SessionValue, role_name};
use roost_state_machine::state::engine::tables;
use roost_state_machine::state::keyspace::KeyspaceCommand;
use roost_state_machine::state::keyspace::{GrantLease, PutKey};
use roost_state_machine::state::streaming::pchannel::{AddPChannels, AssignPChannels};
use roost_state_machine::state::testing::{create_collection, index_command, load_command};
use roost_state_machine::state::*;
use tokio::task::JoinHandle;

use super::node::{MockNodes, RunningNode};
use crate::{QueryCoord, ServingTask};

const ROOT: &str = "by-dev";

pub struct Fixture {
    pub raft: Arc<SoloRaftNode>,
    clock: Arc<GuardedClock>,
    term: u64,
    proposer: Arc<Proposer>,
    pub nodes: Arc<MockNodes>,
    running: BTreeMap<i64, RunningNode>,
    pub collection: store::Collection,
    pub querycoord: QueryCoord,
    leader_task: JoinHandle<()>,
}

impl Drop for Fixture {
    fn drop(&mut self) {
        self.leader_task.abort();
        for node in self.running.values() {
            node.kill();
        }
    }
}

impl Fixture {
    /// Creates one streaming node, two query nodes, and a collection with one vchannel, an index and a WAL position.
    pub async fn new() -> Self {
        Self::with_load_timeout(Duration::MAX).await
    }

    pub async fn with_load_timeout(load_timeout: Duration) -> Self {
        Self::with_timeouts(load_timeout, Duration::ZERO).await
    }

    pub async fn with_timeouts(load_timeout: Duration, late_load_window: Duration) -> Self {
        let raft = SoloRaftNode::new();
        let clock = Arc::new(GuardedClock::new(Arc::new(SystemClock::default()), 60_000));
        let proposer = Proposer::new(raft.clone(), clock.clone());
        clock.mark_verified(1);
        raft.lead(1);
        let mut config = Config::default();
        config.query.load_timeout_ms = u64::try_from(load_timeout.as_millis()).unwrap_or(u64::MAX);
        let config = LiveConfig::new(config);
        let mut task =
            ServingTask::new(raft.clone(), ROOT, &ROOT.into(), "files", config.clone(), Arc::default(), Arc::default());
        Arc::get_mut(&mut task).unwrap().late_load_window = late_load_window;
        let oracle = TsoAllocator::new(raft.clone(), clock.clone(), 3000);
        let clocks = Arc::new(PeerClocks::new(raft.clone(), Arc::new(Peers::new(None))));
        let extender = WindowExtender::new(oracle.clone(), clocks);
        let metastore = Metastore::new(raft.clone(), proposer.clone(), oracle, config);
        let operations = SystemInfo::new(raft.clone(), Arc::new(Peers::new(None)), ROOT.into());
        let querycoord = QueryCoord {
            metastore,
            serving: task,
            system_info: operations,
            proxies: Arc::default(),
            load_requests: Default::default(),
        };
        let mut tasks: Vec<Arc<dyn LeaderTask>> = querycoord.leader_tasks();
        tasks.push(Arc::new(extender));
        let leader_task = tokio::spawn(roost_cluster::leader::run(proposer.clone(), tasks));
        let nodes = Arc::default();
        let running = BTreeMap::new();
        let collection = store::Collection::default();
        let mut fixture =
            Fixture { raft, clock, term: 1, proposer, nodes, running, collection, querycoord, leader_task };
        fixture.run(Command::Worker(WorkerCommand::SetPrefix(SetWorkerPrefix { root: ROOT.into() }))).await;
        let created = fixture.run(Command::CreateCollection(create_collection("", "books"))).await;
        let Reply::CollectionCreated { collection_id, .. } = created else { panic!("{created:?}") };
        fixture.run(Command::Index(IndexCommand::Create(index_command(collection_id, 101, "v")))).await;
        fixture.collection = fixture.view(|view| view.collection_by_id(collection_id).unwrap().unwrap());
        let vchannel = fixture.vchannel();
        let position = MsgPosition {
            channel_name: vchannel.clone(),
            // The first checkpoint of a new WAL.
            msg_id: Vec::new(),
            timestamp: 1 << 18,
            wal_name: WalName::WoodPecker.into(),
            ..Default::default()
        };
        let row = store::Checkpoint { position: Some(position) };
        fixture.raft.write(|txn| {
            tables::CHECKPOINTS.put(txn, &vchannel, &row);
            Vec::new()
        });
        fixture.start(1, true).await;
        fixture.session(1, WorkerRole::StreamingNode, "127.0.0.1:1", false).await;
        let names = fixture.collection.pchannels.clone();
        let actions = names.iter().map(|name| AssignPChannel { name: name.clone(), term: 1, node: 1 }).collect();
        fixture.run(Command::PChannel(PChannelCommand::Add(AddPChannels { names }))).await;
        fixture.run(Command::PChannel(PChannelCommand::Assign(AssignPChannels { assignments: actions }))).await;
        assert!(fixture.view(|view| view.streaming().unwrap().ever_enabled));
        fixture.start(2, false).await;
        fixture.start(3, false).await;
        fixture
    }

    /// Changes the settings of the running leader.
    pub fn configure(&self, change: impl FnOnce(&mut QueryConfig)) {
        let live = &self.querycoord.serving.config;
        let mut config = Config::clone(&live.get());
        change(&mut config.query);
        live.replace(config);
    }

    pub fn vchannel(&self) -> String {
        self.collection.vchannels[0].clone()
    }

    pub async fn run(&self, command: Command) -> Reply {
        self.try_run(command).await.unwrap()
    }

    pub async fn try_run(&self, command: Command) -> Result<Reply, String> {
        self.proposer.propose_internal(self.term, command).await.map_err(|error| error.to_string())
    }

    pub fn view<T>(&self, read: impl FnOnce(&View<'_>) -> T) -> T {
        let view = self.raft.view().unwrap();
        read(&view)
    }

    pub async fn session(&self, id: i64, role: WorkerRole, address: &str, is_embedded: bool) {
        let lease = id * 10 + i64::from(i32::from(role));
        self.run(Command::Keyspace(KeyspaceCommand::GrantLease(GrantLease { id: lease, ttl_s: 60 }))).await;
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
        self.run(Command::Keyspace(KeyspaceCommand::Put(PutKey { request: put }))).await;
    }

    pub async fn start(&mut self, id: i64, is_embedded: bool) {
        let running = self.nodes.start(id);
        self.session(id, WorkerRole::QueryNode, &running.address, is_embedded).await;
        self.running.insert(id, running);
    }

    pub fn start_new_term(&mut self) {
        self.term += 1;
        self.clock.mark_verified(self.term);
        self.raft.lead(self.term);
    }

    /// Kills a node; its session remains.
    pub fn kill(&mut self, id: i64) {
        self.running.remove(&id).unwrap().kill();
        self.nodes.remove_node(id);
    }

    pub async fn load(&self) {
        let load = LoadCollection { replicas: vec![DEFAULT_GROUP.into()], ..load_command(self.collection.id) };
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

    /// Drops a segment without an event, as if the leader had not been notified yet.
    pub fn drop_silently(&self, id: i64) {
        self.drop_silently_in(SegmentState::Flushed, id);
    }

    pub fn drop_silently_in(&self, state: SegmentState, id: i64) {
        let state = u8::try_from(i32::from(state)).unwrap();
        self.raft.write(|txn| {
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
        self.raft.write(|txn| {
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
        let view = self.raft.view().unwrap();
        let progress = crate::LoadProgress::read(&view, self.collection.id).unwrap();
        progress.is_some_and(|progress| progress.percent() == 100 && !progress.has_pending_replicas())
    }

    pub fn take_calls(&self) -> Vec<String> {
        std::mem::take(&mut self.nodes.calls.lock())
    }
}
