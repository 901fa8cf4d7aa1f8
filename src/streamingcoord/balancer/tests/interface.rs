//! The balancer's public interface: notifiers, the location of a channel, watches, reports of lost channels, triggers
//! and closing.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use roost_cluster::call_error::CallError;
use roost_cluster::leader::LeaderTask;
use roost_cluster::leader::clock::{GuardedClock, SystemClock};
use roost_cluster::proposer::Proposer;
use roost_cluster::raft_node::{RaftNode, RaftNodeError};
use roost_cluster::relay::Relay;
use roost_cluster::testing::{SoloRaftNode, call, eventually};
use roost_milvus::nodes::streaming::StreamingNodeClients;
use roost_platform::process::metrics::Metrics;
use roost_state_machine::state::cluster::worker::RegisterWorker;
use roost_state_machine::state::cluster::worker::SetWorkerPrefix;
use roost_state_machine::state::streaming::pchannel::{AddPChannels, AssignPChannels, FinishAssignments};
use roost_state_machine::state::{
    AssignPChannel, Command, PChannelCommand, Reply, WorkerCommand, WorkerReply, pchannel_name,
};

use super::*;
use crate::balancer::{Balancer, BalancerDeps};
use crate::discovery::AssignmentPublisher;
use crate::policy::PolicyRegistry;

/// A leader of term 1 without streaming nodes, and its balancer, which is not running yet.
struct Fixture {
    raft: Arc<SoloRaftNode>,
    proposer: Arc<Proposer>,
    assignments: Arc<AssignmentPublisher>,
    balancer: Arc<Balancer>,
}

impl Fixture {
    async fn new() -> Self {
        let raft = SoloRaftNode::new();
        let clock = Arc::new(GuardedClock::new(Arc::new(SystemClock::default()), 60_000));
        let proposer = Proposer::new(raft.clone(), clock.clone());
        let lessor = roost_cluster::lessor::Lessor::new(raft.clone(), Arc::new(SystemClock::default()));
        let peers = Arc::new(roost_cluster::peers::Peers::new(None));
        let requests = roost_cluster::call::RequestTracker::new(1, 1);
        let loads = Arc::<WorkerLoads>::default();
        let metrics = Arc::new(Metrics::new());
        let relay = Relay::new(raft.clone(), proposer.clone(), lessor, loads.clone(), peers, requests, metrics);
        clock.mark_verified(1);
        raft.lead(1);
        let assignments = AssignmentPublisher::new(raft.clone());
        let deps = BalancerDeps {
            raft: raft.clone(),
            relay,
            clock: Arc::new(SystemClock::default()),
            nodes: Arc::new(StreamingNodeClients::new("by-dev".into())),
            proxies: Arc::default(),
            loads,
            assignments: assignments.clone(),
            config: config::LiveConfig::default(),
            channel_prefix: "by-dev-rootcoord-dml".into(),
            root: "by-dev".into(),
            policies: PolicyRegistry::default(),
        };
        let balancer = Balancer::new(deps, Vec::new());
        let leader = Fixture { raft, proposer, assignments, balancer };
        leader.propose(Command::Worker(WorkerCommand::SetPrefix(SetWorkerPrefix { root: "by-dev".into() }))).await;
        leader
    }

    async fn propose(&self, command: Command) -> Reply {
        self.proposer.propose_internal(1, command).await.unwrap()
    }

    async fn join(&self) -> i64 {
        let register = RegisterWorker {
            request: b"one".to_vec(),
            role: WorkerRole::StreamingNode.into(),
            address: "127.0.0.1:1".into(),
            version: "2.6.0".into(),
            hostname: "h".into(),
            labels: BTreeMap::new(),
            capacity: None,
            ttl_s: 60,
        };
        match self.propose(Command::Worker(WorkerCommand::Register(register))).await {
            Reply::Worker(WorkerReply::Registered { server_id, .. }) => server_id,
            reply => panic!("{reply:?}"),
        }
    }

    /// Assigns the first channel to a node, which takes it under term 2.
    async fn assign(&self, node: i64) {
        let name = pchannel_name(0);
        self.propose(Command::PChannel(PChannelCommand::Add(AddPChannels { names: vec![name.clone()] }))).await;
        let assignments = vec![AssignPChannel { name: name.clone(), term: 1, node }];
        self.propose(Command::PChannel(PChannelCommand::Assign(AssignPChannels { assignments }))).await;
        self.propose(Command::PChannel(PChannelCommand::AssignDone(FinishAssignments { accepted: vec![(name, 2)] })))
            .await;
        self.assignments.refresh().unwrap();
    }

    fn location(&self) -> Option<(i64, i64)> {
        self.balancer.latest_wal_located(&pchannel_name(0)).unwrap()
    }
}

async fn wait_until(condition: impl Fn() -> bool) {
    assert!(eventually(async || condition()).await);
}

#[tokio::test]
async fn notifiers_are_called_once_when_a_node_was_given_a_channel() {
    let leader = Fixture::new().await;
    let calls: Arc<[AtomicUsize; 2]> = Arc::default();
    let notify = |lookup: usize| {
        let calls = calls.clone();
        leader.balancer.register_streaming_enabled_notifier(move || _ = calls[lookup].fetch_add(1, Ordering::SeqCst));
    };
    let called = |lookup: usize| calls[lookup].load(Ordering::SeqCst);
    notify(0);
    let node = leader.join().await;
    leader.assignments.refresh().unwrap();
    tokio::task::yield_now().await;
    assert_eq!(called(0), 0, "a node alone is not enough");
    leader.assign(node).await;
    wait_until(|| called(0) == 1).await;
    leader.assignments.refresh().unwrap();
    // A streaming node already has a channel.
    notify(1);
    wait_until(|| called(1) == 1).await;
    assert_eq!(called(0), 1);
}

#[tokio::test]
async fn channels_are_located_and_marked_as_lost_under_their_term() {
    let leader = Fixture::new().await;
    let mut told = leader.balancer.watch_channel_assignments();
    let node = leader.join().await;
    assert_eq!((leader.location(), leader.balancer.latest_wal_located("nonsense").unwrap()), (None, None));
    leader.assign(node).await;
    assert_eq!(leader.location(), Some((node, 2)));
    assert!(told.has_changed().unwrap());
    let version = told.borrow_and_update().version;
    let lost = |term| (pchannel_name(0), term);
    leader.balancer.mark_as_unavailable(&call(), vec![lost(1)]).await.unwrap();
    assert_eq!(leader.location(), Some((node, 2)), "that term is over");
    leader.balancer.mark_as_unavailable(&call(), vec![lost(2)]).await.unwrap();
    assert_eq!(leader.location(), None);
    leader.assignments.refresh().unwrap();
    assert!(told.has_changed().unwrap() && told.borrow().version > version);
}

fn is_not_leader(failure: &CallError) -> bool {
    matches!(failure, CallError::Retry(RaftNodeError::NotLeader))
}

#[tokio::test]
async fn the_balancer_runs_while_it_leads_until_it_is_closed() {
    let leader = Fixture::new().await;
    assert!(leader.balancer.trigger().is_err_and(|failure| is_not_leader(&failure)), "it is not running");
    let tasks: Vec<Arc<dyn LeaderTask>> = vec![leader.balancer.clone()];
    let running = tokio::spawn(roost_cluster::leader::run(leader.proposer.clone(), tasks));
    wait_until(|| leader.balancer.trigger().is_ok()).await;
    assert!(leader.balancer.plan(&call(), true).await.unwrap().moves.is_empty());
    leader.balancer.close();
    wait_until(|| leader.balancer.trigger().is_err()).await;
    assert!(leader.balancer.plan(&call(), true).await.is_err_and(|failure| is_not_leader(&failure)));
    // The balancer stays closed in the next leader term as well.
    leader.raft.follow(1, None);
    leader.raft.lead(2);
    tokio::time::sleep(limits::BALANCER_RESTART_DELAY * 2).await;
    assert!(leader.balancer.trigger().is_err());
    running.abort();
}

#[tokio::test]
async fn a_request_waits_while_the_balancer_restarts() {
    let leader = Fixture::new().await;
    leader.join().await;
    // The balancer fails when it cannot commit the channel configuration.
    leader.raft.outdated.store(true, Ordering::SeqCst);
    let tasks: Vec<Arc<dyn LeaderTask>> = vec![leader.balancer.clone()];
    let running = tokio::spawn(roost_cluster::leader::run(leader.proposer.clone(), tasks));
    wait_until(|| leader.raft.rejected_count.load(Ordering::SeqCst) > 2).await;
    leader.raft.outdated.store(false, Ordering::SeqCst);
    leader.balancer.plan(&call(), true).await.unwrap();
    running.abort();
}

#[tokio::test]
async fn the_running_balancer_follows_its_settings() {
    let leader = Fixture::new().await;
    let configure = |pchannels, policy: &str| {
        let streaming = config::StreamingConfig { pchannels, balancer_policy: policy.into(), ..Default::default() };
        leader.balancer.deps.config.replace(config::Config { streaming, ..Default::default() });
    };
    let stored = || leader.raft.view().unwrap().streaming().unwrap();
    let tasks: Vec<Arc<dyn LeaderTask>> = vec![leader.balancer.clone()];
    let running = tokio::spawn(roost_cluster::leader::run(leader.proposer.clone(), tasks));
    wait_until(|| stored().generation > 0).await;
    configure(2, "vchannelFair");
    wait_until(|| stored().initial_pchannel_count() == 2).await;
    leader.join().await;
    wait_until(|| stored().pchannels == 2).await;
    configure(3, "pchannelCountFair");
    wait_until(|| stored().pchannels == 3).await;
    assert_eq!(leader.balancer.plan(&call(), true).await.unwrap().policy, "pchannelCountFair");
    running.abort();
}

#[test]
fn the_number_of_listeners_is_limited() {
    let assignments = AssignmentPublisher::new(SoloRaftNode::new());
    let mut held: Vec<_> =
        (0..limits::ASSIGNMENT_LISTENERS_MAX).map(|_| assignments.reserve_listener().unwrap()).collect();
    assert_eq!(assignments.listener_count(), limits::ASSIGNMENT_LISTENERS_MAX);
    let refused = assignments.reserve_listener().unwrap_err();
    assert_eq!((refused.code(), refused.message()), (tonic::Code::ResourceExhausted, "10000 listeners on this node"));
    held.pop();
    assert!(assignments.reserve_listener().is_ok(), "one has gone");
}
