//! Tests the relay over loopback, with in-memory Raft nodes that the tests elect, stall and isolate.

use std::net::SocketAddr;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::future::join_all;
use roost_state_machine::pb::relay::RequestBatch;
use roost_state_machine::pb::relay::relay_client::RelayClient;
use roost_state_machine::pb::relay::relay_server::RelayServer;
use roost_state_machine::state::AllocId;
use tokio::net::TcpListener;
use tokio::runtime::{Handle, Runtime};
use tokio_stream::wrappers::TcpListenerStream;
use tonic::transport::Server;

use super::*;
use crate::leader::clock::{GuardedClock, SystemClock};
use crate::peers::CLUSTER_KEY;
use crate::raft_node::ClusterMember;
use crate::retry;
use crate::rpc::{ClusterSecretLayer, ForwardedCallLayer, Middleware};
use crate::testing::{SoloRaftNode, eventually};

const SECRET: &str = "one for all";

struct TestNode {
    raft: Arc<SoloRaftNode>,
    relay: Arc<Relay>,
    clock: Arc<GuardedClock>,
    address: SocketAddr,
    /// Dropping the runtime also closes all connections.
    listener: Option<Runtime>,
}

impl TestNode {
    async fn serve(&mut self) {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let arrival = ForwardedCallLayer::new(self.raft.clone(), Handle::current());
        let relay = arrival.wrap(RelayServer::new(self.relay.service()));
        let routes = Server::builder().add_service(ClusterSecretLayer::new(Some(SECRET)).wrap(relay));
        let address = self.address;
        // An earlier listener closes in the background.
        wait_until(async || std::net::TcpListener::bind(address).is_ok()).await;
        let bound = runtime.spawn(TcpListener::bind(address)).await.unwrap().unwrap();
        self.address = bound.local_addr().unwrap();
        runtime.spawn(routes.serve_with_incoming(TcpListenerStream::new(bound)));
        self.listener = Some(runtime);
    }

    fn disconnect(&mut self) {
        self.listener.take().unwrap().shutdown_background();
    }

    async fn alloc(&self, timeout: Duration) -> Result<i64, CallError> {
        let reply = self.relay.submit(&call(timeout), Command::AllocId(AllocId { count: 1 })).await?;
        let Reply::IdsAllocated { first, count: 1 } = reply else { panic!("{reply:?}") };
        Ok(first)
    }

    /// Returns whether exactly this many requests have been sent and are waiting for the leader.
    fn has_sent(&self, count: usize) -> bool {
        self.relay.stream.lock().as_ref().is_some_and(|stream| stream.pending_and_unsent() == (count, 0))
    }

    /// Returns the number of executed proposals.
    async fn applied_count(&self) -> u64 {
        self.raft.read_barrier(Instant::now()).await.unwrap()
    }
}

impl Drop for TestNode {
    fn drop(&mut self) {
        if let Some(runtime) = self.listener.take() {
            runtime.shutdown_background();
        }
    }
}

fn call(timeout: Duration) -> Call {
    let deadline = Instant::now() + timeout;
    Call { request: None, principal: "root".into(), source: "10.0.0.1:5".into(), deadline }
}

const LONG_TIMEOUT: Duration = Duration::from_secs(20);
/// Ends just before a retry would be due, so that the last attempt has time on a busy machine.
const SHORT_TIMEOUT: Duration = Duration::from_millis(1100);

/// Starts three nodes, the first of which leads term 1.
async fn cluster() -> Vec<TestNode> {
    let tables = Arc::default();
    let mut nodes = Vec::new();
    for id in 1..=3 {
        let raft = SoloRaftNode::with_tables(id, Arc::clone(&tables));
        let clock = Arc::new(GuardedClock::new(Arc::new(SystemClock::default()), 60_000));
        let proposer = Proposer::new(raft.clone(), clock.clone());
        let lessor = Lessor::new(raft.clone(), Arc::new(SystemClock::default()));
        let peers = Arc::new(Peers::new(Some(SECRET)));
        let requests = RequestTracker::new(id, 1);
        let relay =
            Relay::new(raft.clone(), proposer, lessor, Arc::default(), peers, requests, Arc::new(Metrics::new()));
        let address = "127.0.0.1:0".parse().unwrap();
        let mut node = TestNode { raft, relay, clock, address, listener: None };
        node.serve().await;
        nodes.push(node);
    }
    let member = |node: &TestNode| ClusterMember {
        id: node.raft.id,
        voter: true,
        peer: node.address.to_string(),
        ..ClusterMember::default()
    };
    let members: Vec<ClusterMember> = nodes.iter().map(member).collect();
    for node in nodes.iter() {
        *node.raft.members.lock() = members.clone();
    }
    elect(&nodes, 1, 1);
    nodes
}

fn elect(nodes: &[TestNode], term: u64, leader: u64) {
    for node in nodes {
        if node.raft.id == leader {
            node.clock.mark_verified(term);
            node.raft.lead(term);
        } else {
            node.raft.follow(term, Some(leader))
        }
    }
}

async fn wait_until(condition: impl AsyncFnMut() -> bool) {
    assert!(eventually(condition).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn many_requests_from_every_node_are_each_executed_once() {
    let nodes = cluster().await;
    let all = nodes.iter().flat_map(|node| (0..500).map(|_| node.alloc(LONG_TIMEOUT)));
    let mut ids: Vec<i64> = join_all(all).await.into_iter().map(Result::unwrap).collect();
    ids.sort_unstable();
    ids.dedup();
    assert_eq!((ids.len(), ids[1499] - ids[0]), (1500, 1499));
    assert_eq!(nodes[0].applied_count().await, 1500);
    for node in &nodes {
        assert_eq!(node.relay.request_permits.available_permits(), limits::RELAY_IN_FLIGHT_MAX);
        assert_eq!(node.relay.byte_permits.available_permits(), limits::RELAY_BYTES_MAX);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_is_retried_until_the_cluster_supports_its_command() {
    let nodes = cluster().await;
    nodes[0].raft.outdated.store(true, Ordering::Relaxed);
    for asker in [&nodes[0], &nodes[1]] {
        let refused = asker.alloc(SHORT_TIMEOUT).await.unwrap_err();
        assert!(matches!(refused, CallError::Rejected(Rejection::NotSupported { .. })), "{refused:?}");
    }
    let refused = || nodes[0].raft.rejected_count.load(Ordering::Relaxed);
    let before = refused();
    let asked = join_all(nodes.iter().map(|node| node.alloc(LONG_TIMEOUT)));
    let upgraded = async {
        wait_until(async || refused() >= before + 3).await;
        nodes[0].raft.outdated.store(false, Ordering::Relaxed);
    };
    assert!(tokio::join!(asked, upgraded).0.iter().all(Result::is_ok));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lost_answer_is_asked_for_again_and_not_executed_again() {
    let nodes = cluster().await;
    for asker in [&nodes[0], &nodes[1]] {
        nodes[0].raft.lose_replies.store(true, Ordering::Relaxed);
        let before = nodes[0].applied_count().await;
        let (found, ()) = tokio::join!(asker.alloc(LONG_TIMEOUT), async {
            wait_until(async || nodes[0].applied_count().await >= before + 2).await;
            nodes[0].raft.lose_replies.store(false, Ordering::Relaxed);
        });
        let found = found.unwrap();
        let next = asker.alloc(LONG_TIMEOUT).await.unwrap();
        assert_eq!(next, found + 1, "the copies took no id");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_move_to_the_next_leader_when_the_old_one_hangs() {
    let nodes = cluster().await;
    nodes[0].raft.stall.store(true, Ordering::Relaxed);
    let asked = join_all((0..20).map(|_| nodes[1].alloc(LONG_TIMEOUT)));
    let (ids, ()) = tokio::join!(asked, async {
        wait_until(async || nodes[1].has_sent(20)).await;
        assert_eq!(nodes[1].applied_count().await, 0);
        elect(&nodes, 2, 3);
    });
    let mut ids: Vec<i64> = ids.into_iter().map(Result::unwrap).collect();
    ids.sort_unstable();
    assert_eq!(ids[19] - ids[0], 19);
    elect(&nodes, 3, 2);
    assert_eq!(nodes[1].alloc(LONG_TIMEOUT).await.unwrap(), ids[19] + 1, "now at once");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_broken_stream_is_reopened_and_its_requests_are_resent() {
    let mut nodes = cluster().await;
    nodes[0].raft.stall.store(true, Ordering::Relaxed);
    let relay = nodes[1].relay.clone();
    let asked = tokio::spawn(async move {
        let submit = || async { relay.submit(&call(LONG_TIMEOUT), Command::AllocId(AllocId { count: 1 })).await };
        join_all((0..20).map(|_| submit())).await
    });
    wait_until(async || nodes[1].has_sent(20)).await;
    let first = nodes[1].relay.stream.lock().clone().unwrap();
    nodes[0].disconnect();
    wait_until(async || first.closed_at().is_some()).await;
    nodes[0].raft.stall.store(false, Ordering::Relaxed);
    nodes[0].serve().await;
    let first = |reply: Result<Reply, CallError>| match reply.unwrap() {
        Reply::IdsAllocated { first, .. } => first,
        reply => panic!("{reply:?}"),
    };
    let lowest = asked.await.unwrap().into_iter().map(first).min().unwrap();
    let id = nodes[0].alloc(LONG_TIMEOUT).await.unwrap();
    assert_eq!(nodes[2].alloc(LONG_TIMEOUT).await.unwrap(), id + 1);
    assert_eq!(id, lowest + 20, "each was executed once");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_timeout_reports_whether_the_command_may_take_effect() {
    let nodes = cluster().await;
    let not_done = |failure| matches!(failure, CallError::Retry(RaftNodeError::NoQuorum(_)));
    let unknown = |failure| matches!(failure, CallError::Retry(RaftNodeError::Unknown(_)));
    nodes[0].raft.stall.store(true, Ordering::Relaxed);
    assert!(unknown(nodes[0].alloc(SHORT_TIMEOUT).await.unwrap_err()));
    assert!(unknown(nodes[1].alloc(SHORT_TIMEOUT).await.unwrap_err()), "it was sent");
    nodes[0].raft.stall.store(false, Ordering::Relaxed);
    nodes[1].raft.follow(2, None);
    assert!(not_done(nodes[1].alloc(SHORT_TIMEOUT).await.unwrap_err()), "nobody was asked");
    nodes[1].raft.follow(2, Some(3));
    // The time suffices to connect on a busy machine. An attempt that the timeout interrupts has an unknown outcome.
    let refused = nodes[1].alloc(Duration::from_secs(2)).await.unwrap_err();
    assert!(not_done(refused), "node 3 does not lead");
    nodes[1].raft.members.lock()[2].peer = "127.0.0.1:1".into();
    nodes[1].raft.follow(3, Some(1));
    nodes[1].alloc(LONG_TIMEOUT).await.unwrap();
    nodes[1].raft.follow(4, Some(3));
    assert!(not_done(nodes[1].alloc(SHORT_TIMEOUT).await.unwrap_err()), "node 3 is not there");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_abandoned_request_leaves_nothing_behind() {
    let nodes = cluster().await;
    nodes[0].raft.stall.store(true, Ordering::Relaxed);
    let asking = nodes[1].alloc(LONG_TIMEOUT);
    assert!(tokio::time::timeout(SHORT_TIMEOUT, asking).await.is_err(), "the caller went away");
    let stream = nodes[1].relay.stream.lock().clone().unwrap();
    assert_eq!(stream.pending_and_unsent(), (0, 0));
    assert_eq!(nodes[1].relay.byte_permits.available_permits(), limits::RELAY_BYTES_MAX);
    nodes[0].raft.stall.store(false, Ordering::Relaxed);
    nodes[1].alloc(LONG_TIMEOUT).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn overload_is_rejected_at_once() {
    let nodes = cluster().await;
    let refused = |failure| matches!(failure, CallError::Rejected(Rejection::RateLimited { .. }));
    let all = u32::try_from(limits::RELAY_IN_FLIGHT_MAX).unwrap();
    let taken = nodes[1].relay.request_permits.acquire_many(all).await.unwrap();
    assert!(refused(nodes[1].alloc(LONG_TIMEOUT).await.unwrap_err()));
    drop(taken);
    let all = u32::try_from(limits::RELAY_BYTES_MAX).unwrap();
    let taken = nodes[1].relay.byte_permits.acquire_many(all).await.unwrap();
    assert!(refused(nodes[1].alloc(LONG_TIMEOUT).await.unwrap_err()));
    drop(taken);
    nodes[1].alloc(LONG_TIMEOUT).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn unknown_peers_are_rejected() {
    let nodes = cluster().await;
    *nodes[1].raft.cluster.lock() = "another".into();
    let failure = nodes[1].alloc(SHORT_TIMEOUT).await.unwrap_err();
    // The caller cannot know the outcome of an attempt that the timeout interrupted.
    assert!(matches!(failure, CallError::Retry(RaftNodeError::NoQuorum(_) | RaftNodeError::Unknown(_))), "{failure:?}");
    assert_eq!(nodes[0].applied_count().await, 0);

    let open = async |secret: Option<&str>, cluster: Option<&'static str>| {
        let peers = Peers::new(secret);
        let channel = peers.channel(&nodes[0].address.to_string()).unwrap();
        let mut request = tonic::Request::new(futures::stream::pending::<RequestBatch>());
        if let Some(cluster) = cluster {
            request.metadata_mut().insert(CLUSTER_KEY, cluster.parse().unwrap());
        }
        RelayClient::new(peers.authenticated(channel)).submit(request).await.map(|_| ())
    };
    open(Some(SECRET), Some("solo")).await.unwrap();
    for cluster in [None, Some("another")] {
        let refusal = open(Some(SECRET), cluster).await.unwrap_err();
        assert_eq!(refusal.metadata().get(retry::HINT_KEY).unwrap(), "not-done");
    }
    for secret in [None, Some("another")] {
        assert_eq!(open(secret, Some("solo")).await.unwrap_err().code(), tonic::Code::Unauthenticated);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn undecodable_requests_are_answered_and_not_executed() {
    use roost_state_machine::pb::relay::{self, Propose, response};
    let nodes = cluster().await;
    let to_request = |kind| relay::Request { id: 7, time_left_ms: 1000, kind };
    let garbage = Propose { command: vec![9; 20].into(), ..Propose::default() };
    let kinds = [None, Some(request::Kind::Propose(Propose::default())), Some(request::Kind::Propose(garbage))];
    let requests = kinds.into_iter().map(to_request).collect();
    let peers = Peers::new(Some(SECRET));
    let channel = peers.channel(&nodes[0].address.to_string()).unwrap();
    let batch = futures::stream::iter([RequestBatch { requests }]);
    let mut request = tonic::Request::new(futures::StreamExt::chain(batch, futures::stream::pending()));
    request.metadata_mut().insert(CLUSTER_KEY, "solo".parse().unwrap());
    let mut responses = RelayClient::new(peers.authenticated(channel)).submit(request).await.unwrap().into_inner();
    // All have the same id, so one answer may replace another.
    for response in responses.message().await.unwrap().unwrap().responses {
        assert!(matches!(response.kind.unwrap(), response::Kind::Retry(_) | response::Kind::Rejected(_)));
    }
    assert_eq!(nodes[0].applied_count().await, 0);
}
