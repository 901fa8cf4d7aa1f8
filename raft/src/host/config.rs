//! A node's start-up settings, and the openraft configuration derived from them.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use openraft::StepDownPolicy;
use openraft::{Config, SnapshotPolicy};

use crate::apply_version;
use crate::error::HostStartError;
use crate::join::NodeProfile;
use crate::machine::Machine;
use crate::network::SharedSecret;
use crate::storage::marker::ClusterId;
use crate::storage::rocks::RocksBudget;
use crate::types::{Member, NodeId};

/// Maximum number of log entries that are kept for followers, whatever their size.
pub(super) const KEEP_LOG_ENTRIES: u64 = 1_000_000;

/// The operator's settings for batches.
#[derive(Clone, Copy, Debug)]
pub struct BatchLimits {
    /// Maximum number of commands in one entry.
    pub commands_max: usize,
    /// How long an entry may wait for more proposals. With zero, it is sent immediately.
    pub wait_max: Duration,
}

impl Default for BatchLimits {
    fn default() -> Self {
        BatchLimits { commands_max: 256, wait_max: Duration::from_millis(10) }
    }
}

/// Settings of one node. Times in milliseconds, sizes in bytes.
#[derive(Clone, Debug)]
pub struct HostConfig {
    pub node_id: NodeId,
    pub data_dir: PathBuf,
    /// The members of a new cluster. A node that is not among them waits to be added.
    pub initial_members: BTreeMap<NodeId, Member>,
    /// The cluster's shared secret, as configured at the start. The id of a new cluster depends on it.
    pub secret: String,
    /// The secret that authenticates calls between members. It can be rotated through a clone while the node runs.
    pub shared_secret: SharedSecret,
    pub heartbeat_ms: u64,
    pub election_min_ms: u64,
    pub election_max_ms: u64,
    pub quorum_loss_probe_ms: u64,
    /// A snapshot is taken when the log has grown this much since the last.
    pub snapshot_log_bytes: u64,
    /// How much log is retained after a snapshot, so that a restarted follower can catch up without one.
    pub keep_log_bytes: u64,
    pub max_proposal_bytes_in_flight: usize,
    /// Limits for batching proposals into entries.
    pub batches: BatchLimits,
    /// Whether the clocks can be trusted to reveal a VM pause. Otherwise a quorum confirms every read.
    pub trust_clock: bool,
    /// Caps the apply version (cluster-wide feature version). `None` means the highest that the binary supports.
    pub apply_version_max: Option<u32>,
    /// How often the nodes' state hashes are compared.
    pub compare_interval: Duration,
    pub min_free_bytes: u64,
    /// The size of a reserve file that is deleted to free space when the disk is nearly full.
    pub ballast_bytes: u64,
    pub budget: RocksBudget,
    /// The settings for joining by address, or `None` for a node without a name.
    pub profile: Option<NodeProfile>,
    /// This node's current peer address, if known.
    pub address: Option<String>,
    /// How long a member must be unresponsive before this node, as the leader, lets an empty node replace it.
    pub replace_after: Duration,
}

impl HostConfig {
    /// A node with the default settings of a production cluster.
    pub fn new(node_id: NodeId, data_dir: PathBuf, initial_members: BTreeMap<NodeId, Member>, secret: &str) -> Self {
        HostConfig {
            node_id,
            data_dir,
            initial_members,
            secret: secret.to_string(),
            shared_secret: SharedSecret::derive(secret),
            heartbeat_ms: 100,
            election_min_ms: 300,
            election_max_ms: 500,
            quorum_loss_probe_ms: 1000,
            snapshot_log_bytes: 256 << 20,
            keep_log_bytes: 1 << 30,
            max_proposal_bytes_in_flight: 64 << 20,
            batches: BatchLimits::default(),
            trust_clock: false,
            apply_version_max: None,
            compare_interval: Duration::from_secs(60),
            min_free_bytes: 512 << 20,
            ballast_bytes: 64 << 20,
            budget: RocksBudget::default(),
            profile: None,
            address: None,
            replace_after: Duration::from_secs(60),
        }
    }

    pub fn offered_version<M: Machine>(&self) -> u32 {
        let supported = apply_version::supported::<M>();
        self.apply_version_max.map_or(supported, |max| supported.min(max))
    }

    pub(crate) fn db_dir(&self) -> PathBuf {
        self.data_dir.join("db")
    }

    pub(crate) fn snapshot_dir(&self) -> PathBuf {
        self.data_dir.join("snapshots")
    }

    /// Returns the lease that a follower grants and that the leader may rely on.
    pub fn lease(&self) -> Duration {
        Duration::from_millis(self.election_max_ms)
    }

    /// Derives a new cluster's id, which is equal on all nodes with the same initial members and secret.
    pub(super) fn cluster_id(&self) -> Option<ClusterId> {
        if !self.initial_members.contains_key(&self.node_id) {
            return None;
        }
        let mut hasher = blake3::Hasher::new_derive_key("roost 2026 cluster id v1");
        hasher.update(self.secret.as_bytes());
        for (id, member) in &self.initial_members {
            hasher.update(&id.to_be_bytes());
            hasher.update(member.peer.as_bytes());
        }
        let mut id = [0; 16];
        hasher.finalize_xof().fill(&mut id);
        Some(ClusterId(u128::from_be_bytes(id)))
    }

    /// Returns openraft's configuration. `may_elect` is false on a restarted node, which may campaign only after the
    /// lease that it may have granted has expired.
    pub(super) fn to_openraft(&self, may_elect: bool) -> Result<Config, HostStartError> {
        let config = Config {
            cluster_name: "roost".into(),
            heartbeat_interval: self.heartbeat_ms,
            election_timeout_min: self.election_min_ms,
            election_timeout_max: self.election_max_ms,
            quorum_loss_probe_interval: Some(self.quorum_loss_probe_ms),
            enable_elect: may_elect,
            enable_pre_vote: Some(true),
            // The stored commit index may lag, so a restarted leader must learn it from an election.
            enable_leader_restore: Some(false),
            // The host transfers leadership itself, so that it can wait for a successor that has the whole log.
            removed_leader_step_down: StepDownPolicy::Never,
            // The housekeeping task triggers snapshots and purges, based on bytes.
            snapshot_policy: SnapshotPolicy::Never,
            max_in_snapshot_log_to_keep: u64::MAX,
            replication_lag_threshold: KEEP_LOG_ENTRIES * 2,
            max_payload_entries: 4096,
            broadcast_submitted_on_append: Some(true),
            ..Config::default()
        };
        config.validate().map_err(|error| HostStartError::Config(error.to_string()))
    }
}
