//! Decides whether this node can serve, for Milvus' CheckHealth and GetComponentStates, gRPC health and the HTTP
//! probes.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use parking_lot::Mutex;
use roost_raft::host::Withdrawal;
use tokio::sync::watch;
use tonic::Request;

use crate::cluster::peers::{MemberAddress, Peers};
use crate::cluster::replica::Replica;
use crate::config::{LiveConfig, Security};
use crate::pb::common::{self, StateCode};
use crate::pb::milvus::{CheckHealthRequest, CheckHealthResponse, ComponentInfo, ComponentStates};
use crate::pb::rootcoord::root_coord_client::RootCoordClient;
use crate::quota::{self, load::NodeLoads};
use crate::state::access::ROOT;
use crate::state::migration;
use std::time::Duration;

/// A node that cannot confirm a read for this long is not ready. An election with default settings takes less.
const HEALTH_CONFIRM_WAIT: Duration = Duration::from_secs(2);
/// A node counts as cut off only after this many election timeouts: the lease, and a vote that may be split.
const CUT_OFF_ELECTIONS: u32 = 3;
/// After a failed read, a leader has this long to show that only this node is behind.
const LEADER_WAIT: Duration = Duration::from_millis(500);

/// Metadata key of a health check from another node. The leader must not pass such a check on.
const OWN_ONLY: &str = "roost-own-health";

/// This node's verdict on itself.
pub struct Health {
    replica: Arc<dyn Replica>,
    peers: Arc<Peers>,
    config: LiveConfig,
    /// The loads that nodes reported. Only the leader has them.
    loads: Arc<NodeLoads>,
    stopping: AtomicBool,
    /// Whether the last probe found no leader that confirms reads.
    unconfirmed: watch::Sender<bool>,
    /// When the first probe began of those that have failed in a row.
    failing_since: Mutex<Option<Instant>>,
    cut_off: watch::Sender<bool>,
    /// Cut off, and not just behind the leader.
    leaderless: watch::Sender<bool>,
    /// No probe has ended yet, so the leader may be only the one that the disk remembers.
    awaits_probe: AtomicBool,
    /// What [`Health::is_detached`] said at the last probe.
    detached: watch::Sender<bool>,
    /// Clients must log in, and the user `root` was not yet seen in this node's tables.
    lacks_root: AtomicBool,
}

/// Wakes the receivers only for a change.
fn publish(flag: &watch::Sender<bool>, value: bool) {
    flag.send_if_modified(|old| std::mem::replace(old, value) != value);
}

impl Health {
    pub fn new(
        replica: Arc<dyn Replica>,
        peers: Arc<Peers>,
        config: LiveConfig,
        loads: Arc<NodeLoads>,
        security: &Security,
    ) -> Arc<Self> {
        Arc::new(Health {
            replica,
            peers,
            config,
            loads,
            stopping: AtomicBool::new(false),
            unconfirmed: watch::Sender::new(false),
            failing_since: Mutex::default(),
            cut_off: watch::Sender::new(false),
            leaderless: watch::Sender::new(false),
            awaits_probe: AtomicBool::new(false),
            detached: watch::Sender::new(false),
            lacks_root: AtomicBool::new(security.authorization_enabled),
        })
    }

    /// Makes this node not ready until [`Health::probe`] has ended once.
    pub fn await_probe(&self) {
        self.awaits_probe.store(true, Ordering::Release);
    }

    /// Returns whether clients must log in and have no user to do so. The leader creates `root` in a new cluster.
    fn lacks_root(&self) -> bool {
        if !self.lacks_root.load(Ordering::Relaxed) {
            return false;
        }
        let known = self.replica.view().map(|view| matches!(view.access().user(ROOT), Ok(Some(_))));
        let lacks = !known.unwrap_or(false);
        // `root` cannot be dropped.
        self.lacks_root.store(lacks, Ordering::Relaxed);
        lacks
    }

    /// Reports this node as stopping from now on, so that load balancers stop sending before it stops listening.
    pub fn stopping(&self) {
        self.stopping.store(true, Ordering::Release);
    }

    /// Tries a linearizable read. The last leader stays known forever. So only this read reveals that no node leads any
    /// more, or that this node is isolated.
    pub async fn probe(&self) {
        publish(&self.detached, self.is_detached());
        let began = Instant::now();
        let deadline = began + HEALTH_CONFIRM_WAIT;
        let confirmed = self.replica.read_barrier(deadline).await.is_ok();
        publish(&self.unconfirmed, !confirmed);
        self.awaits_probe.store(false, Ordering::Release);
        // A node that is short of disk space confirms no read, but it serves by forwarding calls to the leader.
        let serves = confirmed || (self.replica.is_paused() && self.replica.reaches_leader(deadline).await);
        self.update_cut_off((!serves).then_some(began));
        let is_leaderless = self.is_cut_off() && !self.replica.reaches_leader(Instant::now() + LEADER_WAIT).await;
        publish(&self.leaderless, is_leaderless);
    }

    fn update_cut_off(&self, failed_probe: Option<Instant>) {
        let mut since = self.failing_since.lock();
        *since = failed_probe.map(|began| since.unwrap_or(began));
        let grace = Duration::from_millis(self.config.get().raft.election_max_ms) * CUT_OFF_ELECTIONS;
        publish(&self.cut_off, since.is_some_and(|since| since.elapsed() >= grace));
    }

    /// Whether callers should try another node, because this one has reached no quorum for longer than any election.
    pub fn is_cut_off(&self) -> bool {
        *self.cut_off.borrow()
    }

    pub fn until_cut_off(&self) -> impl Future<Output = ()> + Send + 'static {
        until_set(self.cut_off.subscribe())
    }

    /// Returns once this node is cut off, and no leader answers it either.
    pub async fn until_leaderless(&self) {
        until_set(self.leaderless.subscribe()).await;
    }

    /// Whether there was no quorum for longer than an election takes.
    pub fn without_quorum(&self) -> bool {
        *self.unconfirmed.borrow()
    }

    /// Whether a probe has ended, and the last one has succeeded.
    pub fn has_confirmed_read(&self) -> bool {
        !self.awaits_probe.load(Ordering::Acquire) && !self.without_quorum()
    }

    /// Returns once the quorum has been lost for longer than an election takes.
    pub fn quorum_lost(&self) -> impl Future<Output = ()> + Send + 'static {
        until_set(self.unconfirmed.subscribe())
    }

    /// Whether this node does not follow the log although the others may go on: it is short of space, or removed.
    pub fn is_detached(&self) -> bool {
        self.replica.is_paused() || self.replica.removed().is_some()
    }

    /// Waits until this node is detached.
    pub fn detaching(&self) -> impl Future<Output = ()> + Send + 'static {
        until_set(self.detached.subscribe())
    }

    /// Returns why this node should receive no calls, or an empty list if it should.
    pub fn not_ready(&self) -> Vec<String> {
        let mut reasons = Vec::new();
        if self.stopping.load(Ordering::Acquire) {
            reasons.push("this node is stopping".to_owned());
        }
        if let Some(removed) = self.replica.removed() {
            reasons.push(removed);
        } else if let Some(withdrawal) = self.replica.withdrawal() {
            let effect = match withdrawal {
                Withdrawal::Following => "it does not lead, and will soon stop following the log",
                Withdrawal::Paused => "it has stopped following the log",
            };
            reasons.push(format!("node {} is short of disk space: {effect}", self.replica.node_id()));
        } else if self.replica.leadership().borrow().leader.is_none() {
            reasons.push("no leader is known".to_owned());
        } else if self.without_quorum() {
            reasons.push("no leader confirms reads: there is no quorum, or this node is cut off".to_owned());
        } else if self.awaits_probe.load(Ordering::Acquire) {
            reasons.push("no leader has confirmed a read since the start".to_owned());
        } else if self.lacks_root() && self.open_import().is_none() {
            reasons.push("the user root is being created, so no client can log in yet".to_owned());
        }
        reasons
    }

    /// Describes the import from Milvus while it is open. The node counts as ready, so that `roostctl` still reaches it
    /// through a load balancer.
    fn open_import(&self) -> Option<String> {
        // A node that cannot read its tables stops.
        migration::import(self.replica.view().ok()?.as_ref()).ok()?.progress()
    }

    /// Returns everything that needs attention, including the cluster's alarms.
    pub fn reasons(&self) -> Vec<String> {
        let mut reasons = self.not_ready();
        reasons.extend(self.open_import());
        reasons
            .extend(self.replica.alarms().iter().map(|alarm| format!("{} raised by node {}", alarm.kind, alarm.node)));
        reasons
    }

    /// Returns the alarms that clients of etcd see.
    pub fn etcd_alarms(&self) -> Vec<roost_raft::system::Alarm> {
        self.replica.etcd_alarms()
    }

    /// Answers CheckHealth with this node's verdict, and with what the leader denies because of the reports of Milvus'
    /// nodes.
    pub async fn check(&self, request: &Request<CheckHealthRequest>) -> CheckHealthResponse {
        let mut reply = self.check_reply();
        if self.config.get().quota.lowers_rates()
            && !request.metadata().contains_key(OWN_ONLY)
            && let Some(leaders) = self.leaders_reply().await
        {
            add_denials(&mut reply, leaders);
        }
        reply
    }

    /// Returns `None` if this node leads or if the leader does not answer. Other reasons reveal the latter.
    async fn leaders_reply(&self) -> Option<CheckHealthResponse> {
        let leader = self.replica.leadership().borrow().leader?;
        let known = self.replica.members().into_iter().find(|member| member.id == leader);
        let address = known.filter(|_| leader != self.replica.node_id())?.peer;
        let mut request = Request::new(CheckHealthRequest {});
        request.metadata_mut().insert(OWN_ONLY, tonic::metadata::AsciiMetadataValue::from_static("1"));
        let call = |channel| async move { RootCoordClient::new(channel).check_health(request).await };
        self.peers.ask(MemberAddress::Peer(&address), HEALTH_CONFIRM_WAIT, call).await.ok()
    }

    /// Returns the kinds of requests that are denied in the whole cluster. Only the leader knows all of them.
    pub fn denials(&self) -> Vec<quota::Denial> {
        let config = self.config.get();
        // A node that cannot read its tables stops.
        let in_force = self.replica.view().and_then(|view| config.quota.in_force(&view));
        let mut denials = quota::in_cluster(in_force.as_deref().unwrap_or(&config.quota), self.replica.disk_full());
        denials.extend(self.loads.denials());
        denials
    }

    fn check_reply(&self) -> CheckHealthResponse {
        let mut reasons = self.reasons();
        // As in Milvus, a cluster that denies some requests on purpose is healthy.
        let is_healthy = reasons.is_empty();
        let denials = self.denials();
        reasons.extend(denials.iter().map(|denial| denial.reason().to_owned()));
        CheckHealthResponse {
            status: Some(common::Status::default()),
            is_healthy,
            reasons,
            quota_states: denials.iter().map(|denial| denial.what.state().into()).collect(),
        }
    }

    pub fn component_states(&self, role: &str) -> ComponentStates {
        let state_code = if self.stopping.load(Ordering::Acquire) {
            StateCode::Stopping
        } else if self.not_ready().is_empty() {
            StateCode::Healthy
        } else {
            StateCode::Abnormal
        };
        let state = ComponentInfo {
            node_id: i64::try_from(self.replica.node_id()).unwrap_or(i64::MAX),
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

/// Adds the denials of another node that this node does not have. Their reasons come last in its reply.
fn add_denials(reply: &mut CheckHealthResponse, theirs: CheckHealthResponse) {
    let first = theirs.reasons.len().saturating_sub(theirs.quota_states.len());
    let denials = theirs.quota_states.into_iter().zip(theirs.reasons.into_iter().skip(first));
    for (state, reason) in denials {
        if !(reply.quota_states.contains(&state) && reply.reasons.contains(&reason)) {
            reply.quota_states.push(state);
            reply.reasons.push(reason);
        }
    }
}
