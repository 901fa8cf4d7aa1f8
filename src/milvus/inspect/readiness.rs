//! Decides whether this node can serve, for Milvus' CheckHealth and GetComponentStates, gRPC health and HTTP probes.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use std::time::Instant;

use parking_lot::Mutex;
use roost_cluster::peers::{MemberAddress, Peers};
use roost_cluster::raft_node::{NO_SERVED_VERSION, RaftNode};
use roost_config::LiveConfig;
use roost_raft::host::LowDiskMode;
use roost_state_machine::pb::common::{self, StateCode};
use roost_state_machine::pb::milvus::{CheckHealthRequest, CheckHealthResponse, ComponentInfo, ComponentStates};
use roost_state_machine::pb::rootcoord::root_coord_client::RootCoordClient;
use roost_state_machine::state::access::ROOT;
use roost_state_machine::state::cluster::migration;
use tokio::sync::watch;
use tonic::Request;

use crate::quota::{self, load::NodeLoads};

/// A node that cannot confirm a read for this long is not ready. An election with default settings takes less.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// A node counts as isolated after this many election timeouts, which covers the leader lease and a split vote.
const ISOLATION_ELECTION_TIMEOUTS: u32 = 3;
/// Timeout for contacting the leader after a failed read, to learn whether this node is merely lagging.
const LEADER_PROBE_TIMEOUT: Duration = Duration::from_millis(500);

/// Metadata key that marks a health check from another node. The receiver must not forward the check.
const LOCAL_ONLY_KEY: &str = "roost-own-health";

pub struct NodeHealth {
    raft: Arc<dyn RaftNode>,
    peers: Arc<Peers>,
    config: LiveConfig,
    /// The load reports of worker nodes. Only the leader has them.
    loads: Arc<NodeLoads>,
    stopping: AtomicBool,
    /// Whether the last probe found no leader that confirms reads.
    probe_failed: watch::Sender<bool>,
    /// The start time of the first probe in the current run of failures.
    failing_since: Mutex<Option<Instant>>,
    isolated: watch::Sender<bool>,
    /// Whether this node is isolated and cannot reach a leader either, as opposed to merely lagging.
    leaderless: watch::Sender<bool>,
    /// Set until the first probe finishes. Until then, the known leader may be a stale value read from disk.
    first_probe_pending: AtomicBool,
    /// The result of [`NodeHealth::is_detached`] at the last probe.
    detached: watch::Sender<bool>,
    /// Set until the user `root` has appeared in this node's tables.
    lacks_root: AtomicBool,
}

/// Sets the flag, and wakes the receivers only if the value changed.
fn publish(flag: &watch::Sender<bool>, value: bool) {
    flag.send_if_modified(|old| std::mem::replace(old, value) != value);
}

impl NodeHealth {
    pub fn new(raft: Arc<dyn RaftNode>, peers: Arc<Peers>, config: LiveConfig, loads: Arc<NodeLoads>) -> Arc<Self> {
        Arc::new(NodeHealth {
            raft,
            peers,
            config,
            loads,
            stopping: AtomicBool::new(false),
            probe_failed: watch::Sender::new(false),
            failing_since: Mutex::default(),
            isolated: watch::Sender::new(false),
            leaderless: watch::Sender::new(false),
            first_probe_pending: AtomicBool::new(false),
            detached: watch::Sender::new(false),
            lacks_root: AtomicBool::new(true),
        })
    }

    /// Marks this node as not ready until the first [`NodeHealth::probe`] finishes.
    pub fn require_probe(&self) {
        self.first_probe_pending.store(true, Ordering::Release);
    }

    /// Returns whether `root`, whom logins and grants need, does not exist yet. The leader of a new cluster creates it.
    fn lacks_root(&self) -> bool {
        if !self.lacks_root.load(Ordering::Relaxed) {
            return false;
        }
        let has_root = self.raft.view().map(|view| matches!(view.access().user(ROOT), Ok(Some(_))));
        let missing = !has_root.unwrap_or(false);
        // `root` cannot be dropped, so its existence can be cached.
        self.lacks_root.store(missing, Ordering::Relaxed);
        missing
    }

    /// Reports this node as stopping from now on, so that load balancers stop sending before it stops listening.
    pub fn set_stopping(&self) {
        self.stopping.store(true, Ordering::Release);
    }

    /// Attempts a linearizable read. A node remembers its last leader indefinitely, so only such a read reveals that
    /// the cluster has lost its leader or that this node is isolated.
    pub async fn probe(&self) {
        publish(&self.detached, self.is_detached());
        let started = Instant::now();
        let deadline = started + PROBE_TIMEOUT;
        let confirmed = self.raft.read_barrier(deadline).await.is_ok();
        publish(&self.probe_failed, !confirmed);
        self.first_probe_pending.store(false, Ordering::Release);
        // A node that is low on disk space cannot confirm reads, but still serves by forwarding calls to the leader.
        let can_serve = confirmed || (self.raft.is_paused() && self.raft.can_reach_leader(deadline).await);
        self.update_isolated((!can_serve).then_some(started));
        let is_leaderless =
            self.is_isolated() && !self.raft.can_reach_leader(Instant::now() + LEADER_PROBE_TIMEOUT).await;
        publish(&self.leaderless, is_leaderless);
    }

    fn update_isolated(&self, failed_probe: Option<Instant>) {
        let mut since = self.failing_since.lock();
        *since = failed_probe.map(|started| since.unwrap_or(started));
        let grace = Duration::from_millis(self.config.get().raft.election_max_ms) * ISOLATION_ELECTION_TIMEOUTS;
        publish(&self.isolated, since.is_some_and(|since| since.elapsed() >= grace));
    }

    /// Returns whether this node has lacked a quorum for longer than any election, so callers should try another node.
    pub fn is_isolated(&self) -> bool {
        *self.isolated.borrow()
    }

    pub fn until_isolated(&self) -> impl Future<Output = ()> + Send + 'static {
        until_set(self.isolated.subscribe())
    }

    /// Waits until this node is isolated and cannot reach a leader either.
    pub async fn until_leaderless(&self) {
        until_set(self.leaderless.subscribe()).await;
    }

    /// Returns whether the last probe found no quorum for longer than a normal election takes.
    pub fn is_quorum_lost(&self) -> bool {
        *self.probe_failed.borrow()
    }

    /// Returns whether at least one probe has finished, and the latest one succeeded.
    pub fn has_confirmed_read(&self) -> bool {
        !self.first_probe_pending.load(Ordering::Acquire) && !self.is_quorum_lost()
    }

    /// Returns once the quorum has been lost for longer than an election takes.
    pub fn until_quorum_lost(&self) -> impl Future<Output = ()> + Send + 'static {
        until_set(self.probe_failed.subscribe())
    }

    /// Returns whether this node has stopped following the Raft log, because it is low on disk space or was removed.
    pub fn is_detached(&self) -> bool {
        self.raft.is_paused() || self.raft.removal_message().is_some()
    }

    pub fn until_detached(&self) -> impl Future<Output = ()> + Send + 'static {
        until_set(self.detached.subscribe())
    }

    /// Returns why this node should receive no calls, or an empty list if it should.
    pub fn not_ready_reasons(&self) -> Vec<String> {
        let mut reasons = Vec::new();
        if self.stopping.load(Ordering::Acquire) {
            reasons.push("this node is stopping".to_owned());
        }
        if let Some(removed) = self.raft.removal_message() {
            reasons.push(removed);
        } else if let Some(mode) = self.raft.low_space_state() {
            let effect = match mode {
                LowDiskMode::FollowerOnly => "it does not lead, and will soon stop following the Raft log",
                LowDiskMode::Paused => "it has stopped following the Raft log",
            };
            reasons.push(format!("node {} is short of disk space: {effect}", self.raft.node_id()));
        } else if self.raft.leadership().borrow().leader.is_none() {
            reasons.push("no leader is known".to_owned());
        } else if !self.raft.has_served_version() {
            reasons.push(NO_SERVED_VERSION.to_owned());
        } else if self.is_quorum_lost() {
            reasons.push("no leader confirms reads: there is no quorum, or this node is cut off".to_owned());
        } else if self.first_probe_pending.load(Ordering::Acquire) {
            reasons.push("no leader has confirmed a read since the start".to_owned());
        } else if self.lacks_root() && self.migration_progress().is_none() {
            reasons.push("the user root is being created, so logins and grants would fail".to_owned());
        }
        reasons
    }

    /// Describes the migration from Milvus while it is in progress. The node counts as ready meanwhile, so that
    /// `roostctl` can still reach it through a load balancer.
    fn migration_progress(&self) -> Option<String> {
        // Read errors can be ignored here, because a node that cannot read its tables shuts down.
        migration::current(self.raft.view().ok()?.as_ref()).ok()?.status_message()
    }

    /// Returns everything that needs attention, including the cluster's alarms.
    pub fn unhealthy_reasons(&self) -> Vec<String> {
        let mut reasons = self.not_ready_reasons();
        reasons.extend(self.migration_progress());
        reasons.extend(self.raft.alarms().iter().map(|alarm| format!("{} raised by node {}", alarm.kind, alarm.node)));
        reasons
    }

    pub fn etcd_alarms(&self) -> Vec<roost_raft::system::Alarm> {
        self.raft.etcd_alarms()
    }

    /// Handles CheckHealth: returns this node's health, plus the quota denials that the leader derives from the load
    /// reports of Milvus' nodes.
    pub async fn check(&self, request: &Request<CheckHealthRequest>) -> CheckHealthResponse {
        let mut reply = self.local_reply();
        if self.config.get().quota.can_throttle()
            && !request.metadata().contains_key(LOCAL_ONLY_KEY)
            && let Some(leader_reply) = self.fetch_leader_reply().await
        {
            add_denials(&mut reply, leader_reply);
        }
        reply
    }

    /// Returns `None` if this node is the leader, or if the leader does not respond, which other checks already report.
    async fn fetch_leader_reply(&self) -> Option<CheckHealthResponse> {
        let leader = self.raft.leadership().borrow().leader?;
        let member = self.raft.members().into_iter().find(|member| member.id == leader);
        let address = member.filter(|_| leader != self.raft.node_id())?.peer;
        let mut request = Request::new(CheckHealthRequest {});
        request.metadata_mut().insert(LOCAL_ONLY_KEY, tonic::metadata::AsciiMetadataValue::from_static("1"));
        let call = |channel| async move { RootCoordClient::new(channel).check_health(request).await };
        self.peers.call(MemberAddress::Peer(&address), PROBE_TIMEOUT, call).await.ok()
    }

    /// Returns the kinds of requests that are denied in the whole cluster. Only the leader knows all of them.
    pub fn denials(&self) -> Vec<quota::Denial> {
        let mut denials = quota::cluster_denials(&self.config.get().quota, self.raft.is_disk_full());
        denials.extend(self.loads.denials());
        denials
    }

    fn local_reply(&self) -> CheckHealthResponse {
        let mut reasons = self.unhealthy_reasons();
        // As in Milvus, a cluster that denies some requests on purpose is healthy.
        let is_healthy = reasons.is_empty();
        let denials = self.denials();
        reasons.extend(denials.iter().map(|denial| denial.reason().to_owned()));
        CheckHealthResponse {
            status: Some(common::Status::default()),
            is_healthy,
            reasons,
            quota_states: denials.iter().map(|denial| denial.ops.state().into()).collect(),
        }
    }

    pub fn component_states(&self, role: &str) -> ComponentStates {
        let state_code = if self.stopping.load(Ordering::Acquire) {
            StateCode::Stopping
        } else if self.not_ready_reasons().is_empty() {
            StateCode::Healthy
        } else {
            StateCode::Abnormal
        };
        let state = ComponentInfo {
            node_id: i64::try_from(self.raft.node_id()).unwrap_or(i64::MAX),
            role: role.to_owned(),
            state_code: state_code.into(),
            extra_info: Vec::new(),
        };
        ComponentStates {
            state: Some(state.clone()),
            subcomponent_states: vec![state],
            status: Some(common::Status::default()),
        }
    }
}

async fn until_set(mut flag: watch::Receiver<bool>) {
    if flag.wait_for(|is_set| *is_set).await.is_err() {
        std::future::pending().await
    }
}

/// Merges another node's quota denials into `reply`, skipping duplicates. Denial reasons are listed last in `remote`.
fn add_denials(reply: &mut CheckHealthResponse, remote: CheckHealthResponse) {
    let first = remote.reasons.len().saturating_sub(remote.quota_states.len());
    let denials = remote.quota_states.into_iter().zip(remote.reasons.into_iter().skip(first));
    for (state, reason) in denials {
        if !(reply.quota_states.contains(&state) && reply.reasons.contains(&reason)) {
            reply.quota_states.push(state);
            reply.reasons.push(reason);
        }
    }
}
