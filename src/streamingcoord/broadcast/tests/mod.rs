//! Test fixture for broadcasts: a leader and fake gRPC streaming nodes with in-memory WALs.

mod change_barrier;
mod faults;
mod lifecycle;
mod node;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use node::{StreamingNode, Wals};
use parking_lot::Mutex;
use roost_cluster::call::{Call, OpenRequest, RequestTracker};
use roost_cluster::leader::LeaderTask;
use roost_cluster::leader::clock::{GuardedClock, SystemClock};
use roost_cluster::leader::tso::TsoAllocator;
use roost_cluster::metastore::Metastore;
use roost_cluster::proposer::Proposer;
use roost_cluster::raft_node::RaftNode;
use roost_cluster::testing::{SoloRaftNode, call, wait_until};
use roost_config as config;
use roost_milvus::nodes::streaming::StreamingNodeClients;
use roost_platform::process::metrics::Metrics;
use roost_state_machine::pb::messages::{BroadcastHeader, Message, MessageType, ResourceKey as WireKey};
use roost_state_machine::pb::store::{self, WorkerRole};
use roost_state_machine::pb::streaming::streaming_coord_broadcast_service_server::StreamingCoordBroadcastService;
use roost_state_machine::pb::streaming::{BroadcastAckRequest, BroadcastRequest, BroadcastResponse};
use roost_state_machine::state::cluster::worker::RegisterWorker;
use roost_state_machine::state::cluster::worker::SetWorkerPrefix;
use roost_state_machine::state::streaming::broadcast::message;
use roost_state_machine::state::streaming::pchannel::{AddPChannels, AssignPChannels, FinishAssignments};
use roost_state_machine::state::{
    AssignPChannel, BroadcastCommand, Command, PChannelCommand, PChannelReply, Reply, WorkerCommand, WorkerReply,
};
use tokio::task::JoinHandle;

use super::*;

/// A leader of term 1 with streaming nodes.
struct Fixture {
    raft: Arc<SoloRaftNode>,
    proposer: Arc<Proposer>,
    clock: Arc<GuardedClock>,
    service: BroadcastService,
    settings: config::BroadcastConfig,
    wals: Arc<Wals>,
    leading: JoinHandle<()>,
    requests: Arc<RequestTracker>,
    /// Keeps all requests open, because some calls are sent again.
    open_requests: Mutex<Vec<OpenRequest>>,
}

impl Fixture {
    async fn new(settings: config::BroadcastConfig) -> Self {
        let raft = SoloRaftNode::new();
        let clock = Arc::new(GuardedClock::new(Arc::new(SystemClock::default()), 60_000));
        let proposer = Proposer::new(raft.clone(), clock.clone());
        let oracle = TsoAllocator::new(raft.clone(), clock.clone(), 3000);
        let metastore = Metastore::new(raft.clone(), proposer.clone(), oracle, Default::default());
        let progress = Arc::<BroadcastProgress>::default();
        let service = BroadcastService { metastore, raft: raft.clone(), progress, cluster: "by-dev".into() };
        let leading = tokio::spawn(async {});
        let wals = Arc::<Wals>::default();
        let requests = RequestTracker::new(1, 1);
        let mut fixture = Fixture {
            raft,
            proposer,
            clock,
            service,
            settings,
            wals,
            leading,
            requests,
            open_requests: Mutex::default(),
        };
        fixture.lead(1);
        fixture.propose(Command::Worker(WorkerCommand::SetPrefix(SetWorkerPrefix { root: "by-dev".into() }))).await;
        fixture
    }

    /// Begins a new leader term and ends the previous one.
    fn lead(&mut self, term: u64) {
        self.leading.abort();
        self.clock.mark_verified(term);
        self.raft.lead(term);
        let metrics = BroadcastMetrics::new(&Metrics::new(), self.raft.clone());
        let broadcaster = Arc::new(Broadcaster {
            partition_gate: None,
            progress: self.service.progress.clone(),
            metrics,
            config: config::LiveConfig::new(config::Config { broadcast: self.settings, ..Default::default() }),
            nodes: Arc::new(StreamingNodeClients::new("by-dev".into())),
        });
        let tasks: Vec<Arc<dyn LeaderTask>> = vec![broadcaster];
        self.leading = tokio::spawn(roost_cluster::leader::run(self.proposer.clone(), tasks));
    }

    async fn propose(&self, command: Command) -> Reply {
        let term = self.raft.leadership().borrow().term;
        self.proposer.propose_internal(term, command).await.unwrap()
    }

    /// Starts and registers a streaming node.
    async fn node(&self) -> StreamingNode {
        let mut node = StreamingNode::start(self.wals.clone()).await;
        let register = RegisterWorker {
            request: node.address.clone().into_bytes(),
            role: WorkerRole::StreamingNode.into(),
            address: node.address.clone(),
            version: "2.6.0".into(),
            hostname: "h".into(),
            labels: BTreeMap::new(),
            capacity: None,
            ttl_s: 60,
        };
        match self.propose(Command::Worker(WorkerCommand::Register(register))).await {
            Reply::Worker(WorkerReply::Registered { server_id, .. }) => node.server_id = server_id,
            reply => panic!("{reply:?}"),
        }
        node
    }

    /// Assigns these pchannels to the node, as the balancer does, and returns their term.
    async fn assign(&self, node: &StreamingNode, numbers: &[u16]) -> i64 {
        let names: Vec<String> = numbers.iter().map(|number| pchannel(*number)).collect();
        self.propose(Command::PChannel(PChannelCommand::Add(AddPChannels { names: names.clone() }))).await;
        let term = |name: &str| {
            let view = self.raft.view().unwrap();
            view.pchannel(name).unwrap().unwrap().term
        };
        let order = |name: &String| AssignPChannel { name: name.clone(), term: term(name), node: node.server_id };
        let assignments = names.iter().map(order).collect();
        let reply = self.propose(Command::PChannel(PChannelCommand::Assign(AssignPChannels { assignments }))).await;
        let Reply::PChannel(PChannelReply::Assigning { terms }) = reply else { panic!("{reply:?}") };
        let taken: Vec<(String, i64)> =
            names.into_iter().zip(terms).map(|(name, term)| (name, term.unwrap())).collect();
        for (name, term) in &taken {
            self.wals.fence(name, *term);
        }
        let term = taken[0].1;
        self.propose(Command::PChannel(PChannelCommand::AssignDone(FinishAssignments { accepted: taken }))).await;
        term
    }

    fn call(&self) -> Call {
        let open_requests = self.requests.begin();
        let request = Some(open_requests.id);
        self.open_requests.lock().push(open_requests);
        Call { request, ..call() }
    }

    async fn broadcast(&self, message: Message) -> Result<BroadcastResponse, tonic::Status> {
        self.broadcast_as(self.call(), message).await
    }

    async fn broadcast_as(&self, call: Call, message: Message) -> Result<BroadcastResponse, tonic::Status> {
        let mut request = tonic::Request::new(BroadcastRequest { message: Some(message) });
        request.extensions_mut().insert(call);
        self.service.broadcast(request).await.map(tonic::Response::into_inner)
    }

    fn spawn_broadcast(&self, message: Message) -> JoinHandle<Result<BroadcastResponse, tonic::Status>> {
        let service = self.service.clone();
        let call = self.call();
        tokio::spawn(async move {
            let mut request = tonic::Request::new(BroadcastRequest { message: Some(message) });
            request.extensions_mut().insert(call);
            service.broadcast(request).await.map(tonic::Response::into_inner)
        })
    }

    async fn acknowledge(&self, request: BroadcastAckRequest) -> Result<(), tonic::Status> {
        let mut request = tonic::Request::new(request);
        request.extensions_mut().insert(self.call());
        self.service.ack(request).await.map(|_| ())
    }

    fn task(&self, id: i64) -> Option<store::BroadcastTask> {
        let view = self.raft.view().unwrap();
        view.broadcasts().task(id).unwrap()
    }

    fn tasks(&self) -> Vec<store::BroadcastTask> {
        let view = self.raft.view().unwrap();
        view.broadcasts().tasks(None, usize::MAX).unwrap()
    }

    fn totals(&self) -> store::BroadcastTotals {
        let view = self.raft.view().unwrap();
        view.broadcasts().totals().unwrap()
    }
}

impl Drop for Fixture {
    fn drop(&mut self) {
        self.leading.abort();
    }
}

fn pchannel(number: u16) -> String {
    format!("by-dev-rootcoord-dml_{number}")
}

fn vchannel(number: u16) -> String {
    format!("{}_450v{number}", pchannel(number))
}

/// Returns a message to the vchannels of these pchannels, which locks its own collection.
fn message(numbers: &[u16], collection: &str) -> Message {
    let key = WireKey { domain: 2, key: format!("default:{collection}"), shared: false };
    let header = BroadcastHeader {
        broadcast_id: 0,
        vchannels: numbers.iter().map(|number| vchannel(*number)).collect(),
        resource_keys: vec![key],
        ack_sync_up: false,
    };
    message_with_header(header)
}

fn message_with_header(header: BroadcastHeader) -> Message {
    let own = message::properties(MessageType::CreateCollection, &header);
    let header = (message::BROADCAST_HEADER.to_owned(), message::encode_header(&header));
    Message { payload: vec![1, 2, 3], properties: own.into_iter().chain([header]).collect() }
}
