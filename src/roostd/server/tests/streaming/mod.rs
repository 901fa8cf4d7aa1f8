//! Tests of channel assignment, using fake streaming nodes that serve the manager API and share one WAL per channel.

mod management;
mod starts;
mod triggers;
mod unfenced;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::AtomicBool;

use parking_lot::Mutex;
use roost_milvus::nodes::streaming_error::streaming_status;
use roost_state_machine::pb::etcd::api::lease_client::LeaseClient;
use roost_state_machine::pb::etcd::api::{LeaseGrantRequest, LeaseRevokeRequest, PutRequest};
use roost_state_machine::pb::roost_streaming::streaming_client::StreamingClient;
use roost_state_machine::pb::roost_streaming::{
    BalanceRequest, Channel as ChannelLine, DescribeChannelRequest, ListChannelsRequest, MoveChannelRequest,
    PlanRequest,
};
use roost_state_machine::pb::streaming::streaming_coord_assignment_service_client as assignment;
use roost_state_machine::pb::streaming::streaming_node_manager_service_server::{
    StreamingNodeManagerService, StreamingNodeManagerServiceServer,
};
use roost_state_machine::pb::streaming::*;
use roost_state_machine::state::pchannel_name;
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio_stream::wrappers::{TcpListenerStream, UnboundedReceiverStream};
use tonic::transport::Server;
use tonic::{Response, Status, Streaming};

use super::etcd::kv;
use super::*;

/// The actions of all nodes in order, e.g. `assign 3 by-dev-rootcoord-dml_0@2`.
#[derive(Default)]
struct ActionLog {
    lines: Mutex<Vec<String>>,
}

/// A streaming node.
#[derive(Default)]
struct FakeNode {
    id: i64,
    actions: Arc<ActionLog>,
    /// The term of each open pchannel.
    channels: Mutex<BTreeMap<String, i64>>,
    rejects: AtomicBool,
    hangs: AtomicBool,
    /// The node does not even respond to health checks.
    is_unresponsive: AtomicBool,
    /// The node failed to open its pchannels at their first term, and ignores that term from then on.
    broken: AtomicBool,
    /// The node is still closing its WALs, and ignores repeated removals.
    is_closing: AtomicBool,
    /// The task that accepts connections.
    listener: Mutex<Option<tokio::task::AbortHandle>>,
}

impl FakeNode {
    async fn record_call<T>(&self, request: &Request<T>, action: &str, info: &PChannelInfo) -> Result<(), Status> {
        let shown = |key: &str| request.metadata().get(key).unwrap().to_str().unwrap().to_owned();
        assert_eq!((shown("cluster"), shown("serverid")), ("by-dev".to_owned(), self.id.to_string()));
        self.actions.lines.lock().push(format!("{action} {} {}@{}", self.id, info.name, info.term));
        while self.hangs.load(Ordering::Relaxed) || self.is_unresponsive.load(Ordering::Relaxed) {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
        if self.rejects.load(Ordering::Relaxed) {
            Err(streaming_status(StreamingCode::Inner, "it does not want to"))
        } else {
            Ok(())
        }
    }
}

struct Manager(Arc<FakeNode>);

#[tonic::async_trait]
impl StreamingNodeManagerService for Manager {
    async fn assign(
        &self,
        request: Request<StreamingNodeManagerAssignRequest>,
    ) -> Result<Response<StreamingNodeManagerAssignResponse>, Status> {
        let info = request.get_ref().pchannel.clone().unwrap();
        self.0.record_call(&request, "assign", &info).await?;
        if self.0.broken.load(Ordering::Relaxed) && info.term == 2 {
            return Err(streaming_status(StreamingCode::IgnoredOperation, "it has heard of the term"));
        }
        match self.0.channels.lock().insert(info.name, info.term) {
            Some(before) if before >= info.term => Err(streaming_status(StreamingCode::IgnoredOperation, "it has it")),
            _ => Ok(Response::new(StreamingNodeManagerAssignResponse {})),
        }
    }

    async fn remove(
        &self,
        request: Request<StreamingNodeManagerRemoveRequest>,
    ) -> Result<Response<StreamingNodeManagerRemoveResponse>, Status> {
        let info = request.get_ref().pchannel.clone().unwrap();
        self.0.record_call(&request, "remove", &info).await?;
        if self.0.is_closing.load(Ordering::Relaxed) {
            return Err(streaming_status(StreamingCode::IgnoredOperation, "it was told before"));
        }
        match self.0.channels.lock().remove(&info.name) {
            Some(_) => Ok(Response::new(StreamingNodeManagerRemoveResponse {})),
            None => Err(streaming_status(StreamingCode::ChannelNotExist, "it has it not")),
        }
    }

    async fn collect_status(
        &self,
        _: Request<StreamingNodeManagerCollectStatusRequest>,
    ) -> Result<Response<StreamingNodeManagerCollectStatusResponse>, Status> {
        while self.0.is_unresponsive.load(Ordering::Relaxed) {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
        let wal = |(name, term): (&String, &i64)| StreamingNodeWalMetrics {
            info: Some(PChannelInfo { name: name.clone(), term: *term, access_mode: 0 }),
            metrics: None,
        };
        let wals = self.0.channels.lock().iter().map(wal).collect();
        Ok(Response::new(StreamingNodeManagerCollectStatusResponse { metrics: Some(StreamingNodeMetrics { wals }) }))
    }
}

/// Returns the settings of a balancer that does not wait.
fn eager_config() -> roost_config::StreamingConfig {
    roost_config::StreamingConfig {
        balancer_check_interval_ms: 100,
        balancer_operation_timeout_ms: 500,
        balancer_min_interval_ms: 0,
        ..Default::default()
    }
}

/// Servers and streaming nodes.
struct TestCluster {
    nodes: Vec<TestNode>,
    actions: Arc<ActionLog>,
}

impl TestCluster {
    /// Starts a cluster whose WALs support fencing.
    async fn start(streaming: roost_config::StreamingConfig) -> Self {
        let cluster = TestCluster::start_without_wals(streaming).await;
        cluster.record_wals(roost_state_machine::pb::common::WalName::WoodPecker).await;
        cluster
    }

    async fn start_without_wals(streaming: roost_config::StreamingConfig) -> Self {
        let security = SecurityConfig { bcrypt_cost: 4, ..SecurityConfig::default() };
        let nodes = cluster_with_balancer(Some(EtcdGuard::open()), security, QuotaConfig::default(), streaming).await;
        TestCluster { nodes, actions: Arc::default() }
    }

    /// Starts a streaming node and registers it as Milvus does, with the node id as the lease id.
    async fn join(&self, id: i64) -> Arc<FakeNode> {
        let fake = Arc::new(FakeNode { id, actions: self.actions.clone(), ..FakeNode::default() });
        self.register(&fake).await;
        fake
    }

    async fn register(&self, fake: &Arc<FakeNode>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let id = fake.id;
        let service = StreamingNodeManagerServiceServer::new(Manager(fake.clone()));
        let serving = Server::builder().add_service(service).serve_with_incoming(TcpListenerStream::new(listener));
        *fake.listener.lock() = Some(tokio::spawn(serving).abort_handle());
        let client = dial(&self.nodes[1].client).await;
        LeaseClient::new(client).lease_grant(LeaseGrantRequest { id, ttl: 600 }).await.unwrap();
        let value = format!(
            r#"{{"ServerID":{id},"ServerName":"streamingnode","Address":"{address}","Version":"2.6","LeaseID":{id}}}"#
        );
        let key = format!("by-dev/meta/session/streamingnode-{id}");
        let request = PutRequest { key: key.into(), value: value.into(), lease: id, ..Default::default() };
        kv(&self.nodes[1]).await.put(request).await.unwrap();
    }

    /// Ends the node's lease.
    async fn expire_session(&self, id: i64) {
        let client = dial(&self.nodes[1].client).await;
        LeaseClient::new(client).lease_revoke(LeaseRevokeRequest { id }).await.unwrap();
    }

    async fn operator(&self) -> StreamingClient<tonic::transport::Channel> {
        StreamingClient::new(dial(&self.nodes[2].internal).await)
    }

    async fn channels(&self) -> Vec<ChannelLine> {
        self.operator().await.list_channels(ListChannelsRequest {}).await.unwrap().into_inner().channels
    }

    /// Waits until all channels are assigned to these nodes, each of which has some, and returns the channels.
    async fn wait_assigned(&self, owners: &[i64]) -> Vec<ChannelLine> {
        self.wait_assigned_with(owners, |_| true).await
    }

    /// Waits until the balancer, which moves a few channels at a time, has nothing left to move.
    async fn wait_balanced(&self, owners: [i64; 2]) -> Vec<ChannelLine> {
        self.wait_assigned_with(&owners, |channels| {
            channels.iter().filter(|one| one.server_id == owners[0]).count() == 8
        })
        .await
    }

    async fn wait_assigned_with(&self, owners: &[i64], condition: impl Fn(&[ChannelLine]) -> bool) -> Vec<ChannelLine> {
        let owners: BTreeSet<i64> = owners.iter().copied().collect();
        let waiting = async {
            loop {
                let channels = self.channels().await;
                let have: BTreeSet<i64> = channels.iter().map(|one| one.server_id).collect();
                if channels.len() == 16
                    && channels.iter().all(|one| one.state == "assigned")
                    && have == owners
                    && condition(&channels)
                {
                    return channels;
                }
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        match tokio::time::timeout(Duration::from_secs(30), waiting).await {
            Ok(channels) => channels,
            Err(_) => panic!("not settled on {owners:?}: {:#?}", self.channels().await),
        }
    }

    async fn listen(&self, server: usize) -> AssignmentWatcher {
        let (requests, stream) = mpsc::unbounded_channel();
        let mut client =
            assignment::StreamingCoordAssignmentServiceClient::new(dial(&self.nodes[server].internal).await);
        let told = client.assignment_discover(UnboundedReceiverStream::new(stream)).await.unwrap().into_inner();
        AssignmentWatcher { requests, told, version: 0 }
    }
}

/// A client of AssignmentDiscover.
struct AssignmentWatcher {
    requests: mpsc::UnboundedSender<AssignmentDiscoverRequest>,
    told: Streaming<AssignmentDiscoverResponse>,
    version: i64,
}

type ClusterSnapshot = BTreeMap<i64, BTreeMap<String, i64>>;

impl AssignmentWatcher {
    async fn next(&mut self) -> Option<assignment_discover_response::Response> {
        let message = tokio::time::timeout(Duration::from_secs(30), self.told.message()).await.unwrap();
        message.unwrap().map(|message| message.response.unwrap())
    }

    /// Returns the next snapshot: channels with their terms, by node. Its version must be above all earlier ones.
    async fn next_snapshot(&mut self) -> ClusterSnapshot {
        let full = match self.next().await {
            Some(assignment_discover_response::Response::FullAssignment(full)) => full,
            other => panic!("no picture: {other:?}"),
        };
        let version = full.version_by_revision.unwrap();
        assert!(full.version == Some(version) && [1, 1 << 40].contains(&version.global), "{version:?}");
        assert!(version.local > self.version || self.version == 0, "{} after {}", version.local, self.version);
        self.version = version.local;
        assert_eq!(full.cchannel.unwrap().meta.unwrap().pchannel, pchannel_name(0));
        let of_node = |node: StreamingNodeAssignment| {
            let channels = node.channels.into_iter().map(|channel| (channel.name, channel.term)).collect();
            (node.node.unwrap().server_id, channels)
        };
        full.assignments.into_iter().map(of_node).collect()
    }

    /// Reads snapshots until one meets the condition.
    async fn until(&mut self, condition: impl Fn(&ClusterSnapshot) -> bool) -> ClusterSnapshot {
        loop {
            let snapshot = self.next_snapshot().await;
            if condition(&snapshot) {
                return snapshot;
            }
        }
    }

    fn send(&self, command: assignment_discover_request::Command) {
        self.requests.send(AssignmentDiscoverRequest { command: Some(command) }).unwrap();
    }

    fn report(&self, name: &str, term: i64) {
        let pchannel = Some(PChannelInfo { name: name.into(), term, access_mode: 0 });
        let err = Some(StreamingError { code: StreamingCode::ChannelFenced.into(), cause: "test".into() });
        self.send(assignment_discover_request::Command::ReportError(ReportAssignmentErrorRequest { pchannel, err }));
    }
}

fn count(snapshot: &ClusterSnapshot) -> usize {
    snapshot.values().map(BTreeMap::len).sum()
}

fn to_snapshot(channels: &[ChannelLine]) -> ClusterSnapshot {
    let mut snapshot = ClusterSnapshot::new();
    for one in channels {
        snapshot.entry(one.server_id).or_default().insert(one.name.clone(), one.term);
    }
    snapshot
}

/// Returns whether the recorded assignments match what the nodes hold.
fn matches_nodes(channels: &[ChannelLine], nodes: &[&Arc<FakeNode>]) -> bool {
    nodes.iter().all(|node| {
        let given = channels.iter().filter(|one| one.server_id == node.id).map(|one| (one.name.clone(), one.term));
        *node.channels.lock() == given.collect::<BTreeMap<_, _>>()
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn channels_are_spread_over_nodes_and_leave_one_that_dies() {
    let cluster = TestCluster::start(eager_config()).await;
    let mut listener = cluster.listen(1).await;
    assert_eq!(listener.next_snapshot().await, ClusterSnapshot::new(), "nothing yet, and said at once");
    let one = cluster.join(901).await;
    let first = cluster.wait_assigned(&[901]).await;
    assert!(matches_nodes(&first, &[&one]) && first.iter().all(|channel| channel.term == 2));
    let told = listener.until(|snapshot| count(snapshot) == 16).await;
    assert_eq!(told, to_snapshot(&first));
    // The balancer moves three channels at a time.
    let two = cluster.join(902).await;
    let second = cluster.wait_balanced([901, 902]).await;
    assert!(matches_nodes(&second, &[&one, &two]), "{second:#?}");
    let told = listener.until(|snapshot| *snapshot == to_snapshot(&second)).await;
    assert_eq!(told.len(), 2);
    cluster.expire_session(901).await;
    let third = cluster.wait_assigned(&[902]).await;
    assert!(matches_nodes(&third, &[&two]));
    listener.until(|snapshot| *snapshot == to_snapshot(&third)).await;
    for channel in &third {
        let before = second.iter().find(|one| one.name == channel.name).unwrap();
        assert_eq!(channel.term > before.term, before.server_id == 901, "only what moved has a new term");
    }
    let metrics = get(&cluster.nodes[0].http, "/metrics").await;
    for line in ["roost_streaming_channels{state=\"assigned\"} 16", "roost_streaming_nodes_silent 0"] {
        assert!(metrics.contains(line), "{line} is not in {metrics}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_old_owner_releases_first_and_a_manual_move_persists() {
    let cluster = TestCluster::start(eager_config()).await;
    let one = cluster.join(911).await;
    let two = cluster.join(912).await;
    let wait_assigned = cluster.wait_balanced([911, 912]).await;
    let channel = wait_assigned.iter().find(|channel| channel.server_id == 911).unwrap();
    let mut operator = cluster.operator().await;
    let order = |server_id| MoveChannelRequest { channel: channel.name.clone(), server_id };
    assert!(operator.move_channel(order(912)).await.unwrap().into_inner().changed);
    let moved = loop {
        let request = DescribeChannelRequest { name: channel.name.clone() };
        let found = operator.describe_channel(request).await.unwrap().into_inner();
        let now = found.channel.clone().unwrap();
        if (now.server_id, now.state.as_str()) == (912, "assigned") {
            break found;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    };
    let now = moved.channel.unwrap();
    assert_eq!((now.pinned, now.removing.len()), (912, 0));
    assert_eq!(moved.terms.last().unwrap().term, now.term);
    let lines = cluster.actions.lines.lock().clone();
    let place = |line: String| lines.iter().position(|other| *other == line).unwrap_or_else(|| panic!("{line}"));
    let removed = place(format!("remove 911 {}@{}", channel.name, channel.term));
    assert!(removed < place(format!("assign 912 {}@{}", channel.name, now.term)));
    cluster.wait_assigned_with(&[911, 912], |channels| matches_nodes(channels, &[&one, &two])).await;
    assert!(!operator.move_channel(order(912)).await.unwrap().into_inner().changed);
    assert!(operator.move_channel(order(0)).await.unwrap().into_inner().changed);
    let refused = operator.move_channel(order(999)).await.unwrap_err();
    assert_eq!(refused.code(), Code::InvalidArgument);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_rejects_or_hangs_is_avoided() {
    let cluster = TestCluster::start(eager_config()).await;
    let rejecting = cluster.join(921).await;
    let hanging = cluster.join(922).await;
    cluster.wait_assigned(&[921, 922]).await;
    rejecting.rejects.store(true, Ordering::Relaxed);
    hanging.hangs.store(true, Ordering::Relaxed);
    let good = cluster.join(923).await;
    // The channels of both nodes are lost, and neither node takes them again.
    let mut listener = cluster.listen(0).await;
    let snapshot = listener.next_snapshot().await;
    for (name, term) in snapshot.values().flatten() {
        listener.report(name, *term);
    }
    let wait_assigned = cluster.wait_assigned(&[923]).await;
    assert!(matches_nodes(&wait_assigned, &[&good]));
    rejecting.rejects.store(false, Ordering::Relaxed);
    hanging.hangs.store(false, Ordering::Relaxed);
    let spread = cluster.wait_assigned(&[921, 922, 923]).await;
    assert_eq!(spread.len(), 16);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_next_leader_continues_where_the_last_one_stopped() {
    let cluster =
        TestCluster::start(roost_config::StreamingConfig { balancer_operation_timeout_ms: 60_000, ..eager_config() })
            .await;
    let mut listener = cluster.listen(2).await;
    let node = Arc::new(FakeNode { id: 931, actions: cluster.actions.clone(), ..FakeNode::default() });
    node.hangs.store(true, Ordering::Relaxed);
    cluster.register(&node).await;
    let asked = |line: &str| cluster.actions.lines.lock().iter().filter(|other| *other == line).count();
    let line = format!("assign 931 {}@2", pchannel_name(3));
    while asked(&line) == 0 {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    elect(&cluster.nodes, 2, 3);
    while asked(&line) == 1 {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    node.hangs.store(false, Ordering::Relaxed);
    let wait_assigned = cluster.wait_assigned(&[931]).await;
    assert!(wait_assigned.iter().all(|channel| channel.term == 2), "no term was wasted");
    listener.until(|snapshot| count(snapshot) == 16).await;
    let told = listener.version;
    elect(&cluster.nodes, 3, 1);
    cluster.join(932).await;
    cluster.wait_assigned(&[931, 932]).await;
    // The versions are checked as the snapshots arrive.
    listener.until(|snapshot| snapshot.len() == 2 && snapshot[&932].len() == 8).await;
    let mut other = cluster.listen(0).await;
    other.next_snapshot().await;
    assert!(told < listener.version && other.version >= listener.version, "the same versions on every node");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_error_report_moves_a_channel_once_and_watchers_close_cleanly() {
    let cluster = TestCluster::start(eager_config()).await;
    cluster.join(941).await;
    cluster.wait_assigned(&[941]).await;
    let mut listener = cluster.listen(1).await;
    let second = cluster.listen(1).await;
    let channel = pchannel_name(5);
    listener.until(|snapshot| count(snapshot) == 16).await;
    // Reports about other terms and other channels have no effect.
    listener.report(&channel, 1);
    listener.report(&channel, 3);
    listener.report("nonsense", 2);
    for _ in 0..20 {
        listener.report(&channel, 2);
        second.report(&channel, 2);
    }
    let snapshot = listener.until(|snapshot| count(snapshot) == 16 && snapshot[&941][&channel] > 2).await;
    assert_eq!(snapshot[&941][&channel], 3);
    assert!(snapshot[&941].iter().all(|(name, term)| *name == channel || *term == 2));
    listener.send(assignment_discover_request::Command::Close(CloseAssignmentDiscoverRequest {}));
    loop {
        match listener.next().await {
            Some(assignment_discover_response::Response::Close(_)) => break,
            Some(_) => {}
            None => panic!("it ended without a word"),
        }
    }
    assert!(listener.next().await.is_none());
    let mut rude = cluster.listen(1).await;
    rude.next_snapshot().await;
    rude.requests.send(AssignmentDiscoverRequest { command: None }).unwrap();
    let refused = tokio::time::timeout(Duration::from_secs(30), rude.told.message()).await.unwrap().unwrap_err();
    assert_eq!(refused.code(), Code::InvalidArgument);
    // A stopping node sends its listeners to other nodes.
    let mut last = cluster.listen(2).await;
    last.next_snapshot().await;
    cluster.nodes[2].trigger.fire("test");
    let refused = tokio::time::timeout(Duration::from_secs(30), last.told.message()).await.unwrap().unwrap_err();
    assert_eq!(refused.code(), Code::Unavailable);
}

#[tokio::test(flavor = "multi_thread")]
async fn operators_see_plans_and_set_the_policy() {
    let cluster =
        TestCluster::start(roost_config::StreamingConfig { balancer_min_interval_ms: 600_000, ..eager_config() }).await;
    cluster.join(951).await;
    cluster.wait_assigned(&[951]).await;
    cluster.join_as_old(952).await;
    let mut operator = cluster.operator().await;
    let plan = async |operator: &mut StreamingClient<_>, force| {
        operator.plan(PlanRequest { force }).await.unwrap().into_inner()
    };
    let mut idle = plan(&mut operator, false).await;
    while idle.nodes.len() < 2 {
        idle = plan(&mut operator, false).await;
    }
    assert_eq!((idle.policy.as_str(), idle.moves.len()), ("vchannelFair", 0), "they were moved a moment ago");
    let forced = plan(&mut operator, true).await;
    assert_eq!(forced.moves.len(), 3);
    assert!(forced.moves.iter().all(|one| (one.from, one.to) == (951, 952) && !one.reason.is_empty()));
    assert!(forced.cost_after < forced.cost_before);
    assert_eq!((forced.nodes[0].channels_before, forced.nodes[0].channels_after), (16, 13));
    assert!(cluster.channels().await.iter().all(|one| one.server_id == 951), "nothing was done");
    let done = operator.balance(BalanceRequest::default()).await.unwrap().into_inner().plan.unwrap();
    assert_eq!(done.moves, forced.moves);
    cluster.wait_assigned(&[951, 952]).await;
    // This is Milvus' own call, on a node that does not lead.
    let mut milvus = assignment::StreamingCoordAssignmentServiceClient::new(dial(&cluster.nodes[1].internal).await);
    let policy = |allow: bool, paths: &[&str], freeze: &[i64], defreeze: &[i64]| UpdateWalBalancePolicyRequest {
        config: Some(WalBalancePolicyConfig { allow_rebalance: allow }),
        nodes: Some(WalBalancePolicyNodes { freeze_node_ids: freeze.into(), defreeze_node_ids: defreeze.into() }),
        update_mask: Some(prost_types::FieldMask { paths: paths.iter().map(ToString::to_string).collect() }),
    };
    let mut set = async |request| {
        let answer = milvus.update_wal_balance_policy(request).await?.into_inner();
        Ok::<_, Status>((answer.config.unwrap().allow_rebalance, answer.freeze_node_ids))
    };
    assert_eq!(set(policy(false, &[], &[], &[])).await.unwrap(), (true, vec![]), "the mask does not name it");
    assert_eq!(set(policy(false, &["config.allow_rebalance"], &[952], &[])).await.unwrap(), (false, vec![952]));
    let off = plan(&mut operator, true).await;
    assert_eq!((off.moves.len(), off.no_rebalance.as_str()), (0, "an operator turned it off"));
    assert!(off.nodes[1].frozen);
    assert_eq!(set(policy(true, &["config.allow_rebalance"], &[], &[952])).await.unwrap(), (true, vec![]));
    assert_eq!(plan(&mut operator, true).await.moves.len(), 3);
    assert_eq!(set(policy(true, &["x"], &[], &[])).await.unwrap_err().code(), Code::InvalidArgument);
    assert!(set(policy(true, &[], &[999], &[])).await.is_err());
}

/// Real nodes return the same reply for an open WAL and for one that they failed to open.
#[tokio::test(flavor = "multi_thread")]
async fn an_ignored_term_is_followed_by_another() {
    let cluster = TestCluster::start(eager_config()).await;
    let node = Arc::new(FakeNode { id: 971, actions: cluster.actions.clone(), ..FakeNode::default() });
    node.broken.store(true, Ordering::Relaxed);
    cluster.register(&node).await;
    let wait_assigned = cluster.wait_assigned(&[971]).await;
    assert!(
        matches_nodes(&wait_assigned, &[&node]) && wait_assigned.iter().all(|channel| channel.term > 2),
        "{wait_assigned:#?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_channel_that_its_node_lost_is_assigned_again() {
    let cluster = TestCluster::start(eager_config()).await;
    let node = cluster.join(961).await;
    cluster.wait_assigned(&[961]).await;
    let channel = pchannel_name(7);
    node.channels.lock().remove(&channel);
    node.channels.lock().insert(pchannel_name(8), 1);
    let healed = async || {
        let channels = cluster.channels().await;
        let anew = channels.iter().find(|one| one.name == channel).is_some_and(|one| one.term > 2);
        anew && channels.iter().all(|one| one.state == "assigned") && matches_nodes(&channels, &[&node])
    };
    let waiting = async {
        while !healed().await {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(30), waiting).await.unwrap();
}
