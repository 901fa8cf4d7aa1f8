//! The smaller configuration sections and their defaults. Setting names end with their unit. The `validate` module
//! checks values and combinations.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use serde::{Deserialize, Serialize, Serializer};

use super::address::{self, HostAddr, HostPort};
use super::network::IpNetwork;

/// The identity and resources of this node.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct NodeConfig {
    /// Unique in the cluster and never reused. 0 means `auto`: the id is read from disk or assigned via `cluster.join`.
    pub id: u64,
    /// A stable name. A node that restarts with an empty disk replaces the old member of the same name.
    pub name: Option<String>,
    /// The directory for RocksDB and Raft snapshots. Must not be shared with other nodes.
    pub data_dir: PathBuf,
    /// The memory that this node may use. 0 stands for the limit of its container, or else the machine's memory.
    pub memory_bytes: u64,
}

impl Default for NodeConfig {
    fn default() -> Self {
        Self { id: 0, name: None, data_dir: PathBuf::from("/var/lib/roost"), memory_bytes: 0 }
    }
}

/// Settings that all nodes of a cluster share.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct ClusterConfig {
    /// The shared secret that authenticates peers and non-loopback callers of the internal listener.
    pub secret: Option<Secret>,
    /// A file with one secret per line; overrides `secret`. The first secret is sent, and all are accepted.
    pub secret_file: Option<PathBuf>,
    /// Networks from which Milvus processes, which cannot send the secret, may call the coordinator services once they
    /// have sent `milvus.password` to the etcd API from the same IP. Roost's own services always require the secret.
    pub trusted_networks: Vec<IpNetwork>,
    /// Networks from which tools such as milvus-backup may pause and resume garbage collection without a credential.
    pub gc_pause_networks: Vec<IpNetwork>,
    /// The voters of a new cluster. A node with an empty disk that is not listed waits until it is added.
    pub initial_members: Vec<MemberConfig>,
    /// The peer addresses that a node with an empty disk contacts to join or bootstrap its cluster.
    #[serde(deserialize_with = "address::peers")]
    pub join: Vec<HostPort>,
    /// How long a member must be unresponsive before an empty node with the same name may replace it.
    pub replace_after_ms: u64,
}

impl Default for ClusterConfig {
    fn default() -> Self {
        Self {
            secret: None,
            secret_file: None,
            trusted_networks: Vec::new(),
            gc_pause_networks: Vec::new(),
            initial_members: Vec::new(),
            join: Vec::new(),
            replace_after_ms: 60_000,
        }
    }
}

/// A member of the cluster and its addresses.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct MemberConfig {
    /// The member's `node.id`.
    pub id: u64,
    /// The address for Raft and forwarded calls.
    pub peer: HostPort,
    /// The address for Milvus clients.
    pub client: HostPort,
    /// The address for Milvus nodes and roostctl.
    pub internal: HostPort,
}

/// Listen addresses. `internal` defaults to loopback, because Milvus' coordinator services have no authentication.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct ListenConfig {
    /// MilvusService.
    #[serde(deserialize_with = "address::listen")]
    pub client: SocketAddr,
    /// RootCoord, admin and TSO services.
    #[serde(deserialize_with = "address::listen")]
    pub internal: SocketAddr,
    /// Raft and forwarded calls of the other nodes.
    #[serde(deserialize_with = "address::listen")]
    pub peer: SocketAddr,
    /// /metrics, /livez, /readyz, /healthz.
    #[serde(deserialize_with = "address::listen")]
    pub http: SocketAddr,
}

impl Default for ListenConfig {
    fn default() -> Self {
        Self {
            client: (Ipv4Addr::UNSPECIFIED, 19530).into(),
            internal: (Ipv4Addr::LOCALHOST, 22125).into(),
            peer: (Ipv4Addr::LOCALHOST, 23125).into(),
            http: (Ipv4Addr::LOCALHOST, 9091).into(),
        }
    }
}

/// Addresses at which others reach this node, if they differ from the listen addresses.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct AdvertiseConfig {
    /// The default host for the three addresses below, combined with each listener's port.
    pub host: Option<HostAddr>,
    /// For Milvus clients.
    pub client: Option<HostPort>,
    /// For the other nodes.
    pub peer: Option<HostPort>,
    /// For Milvus nodes and roostctl.
    pub internal: Option<HostPort>,
    /// Advertised to Milvus nodes instead of the host of `internal`, so that they need no DNS lookup.
    pub coordinator_ip: Option<IpAddr>,
}

/// Raft timers, log retention and proposal batching.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct RaftConfig {
    /// Interval between heartbeats of the leader.
    pub heartbeat_ms: u64,
    /// Lower bound of the randomized election timeout.
    pub election_min_ms: u64,
    /// Upper bound of the randomized election timeout; also the duration of the leader lease.
    pub election_max_ms: u64,
    /// How long a leader that has lost its quorum waits before it probes its peers.
    pub quorum_loss_probe_ms: u64,
    /// A snapshot is taken after this many bytes of Raft log.
    pub snapshot_log_bytes: u64,
    /// Bytes of Raft log retained after a snapshot, so that a restarted follower can catch up without a snapshot.
    pub keep_log_bytes: u64,
    /// Maximum size of commands in flight; further commands are rejected with Milvus code 8 (rate limit).
    pub max_proposal_bytes_in_flight: u64,
    /// Maximum number of commands in one Raft log entry.
    pub batch_commands_max: usize,
    /// Maximum time that a command waits under load to be batched with others; 0 disables waiting.
    pub batch_wait_max_ms: u64,
    /// Whether the clock keeps running during a VM pause, which the leader lease relies on. If false, every read and
    /// timestamp needs a quorum, as it does by default.
    pub trust_clock: Option<bool>,
    /// Caps the apply version (the cluster-wide feature version), so that a release can still be rolled back.
    pub apply_version_max: Option<u32>,
}

impl Default for RaftConfig {
    fn default() -> Self {
        Self {
            heartbeat_ms: 100,
            election_min_ms: 300,
            election_max_ms: 500,
            quorum_loss_probe_ms: 1000,
            snapshot_log_bytes: 256 << 20,
            keep_log_bytes: 1 << 30,
            max_proposal_bytes_in_flight: 64 << 20,
            batch_commands_max: 256,
            batch_wait_max_ms: 10,
            trust_clock: None,
            apply_version_max: None,
        }
    }
}

/// Disk and memory.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct NodeStorageConfig {
    /// The node raises the NOSPACE alarm if free disk space falls below this.
    pub min_free_bytes: u64,
    /// Size of a file that is deleted to recover from a full disk; 0 for none.
    pub ballast_bytes: u64,
    /// Size of the RocksDB block cache.
    pub block_cache_bytes: u64,
    /// Total size of the RocksDB write buffers.
    pub write_buffer_bytes: u64,
}

impl Default for NodeStorageConfig {
    fn default() -> Self {
        Self {
            min_free_bytes: 512 << 20,
            ballast_bytes: 64 << 20,
            block_cache_bytes: 256 << 20,
            write_buffer_bytes: 128 << 20,
        }
    }
}

/// The timestamp oracle.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct TsoConfig {
    /// How far ahead of the clock the replicated timestamp upper bound is set. A new leader waits at most this long.
    pub window_ms: u64,
    /// A clock that is more than this ahead of the other nodes' clocks does not advance the upper bound.
    pub max_clock_ahead_ms: u64,
}

impl Default for TsoConfig {
    fn default() -> Self {
        Self { window_ms: 3000, max_clock_ahead_ms: 60_000 }
    }
}

/// The cache of collection descriptions.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct CacheConfig {
    /// Approximate memory of the cache; 0 disables it.
    pub capacity_bytes: u64,
    /// Entry TTL; 0 for no limit. Not needed for correctness, because changes evict the affected entries.
    pub time_to_live_ms: u64,
    /// Threads that fill the cache when the node starts; 0 fills it on demand.
    pub warm_up_threads: usize,
}

impl Default for CacheConfig {
    fn default() -> Self {
        Self { capacity_bytes: 64 << 20, time_to_live_ms: 0, warm_up_threads: 2 }
    }
}

/// The etcd v3 API at the client listener.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct EtcdConfig {
    /// Whether to serve the etcd API. Non-loopback callers must send the cluster secret.
    pub enabled: bool,
    /// Number of recent revisions to keep; older history is compacted. 0 disables automatic compaction. Milvus never
    /// compacts, and expects its etcd to be configured with such a limit.
    pub auto_compaction_revisions: u64,
    /// The key prefix that this cluster's Milvus processes use (etcd.rootPath); also the default cluster name.
    pub root_path: String,
    /// Whether to publish the leader's address in the session keys through which Milvus discovers its coordinators.
    /// Defaults to true, unless Roost serves only as the etcd of a Milvus that runs its own coordinators.
    pub publish_coordinators: Option<bool>,
}

impl Default for EtcdConfig {
    fn default() -> Self {
        Self {
            enabled: false,
            auto_compaction_revisions: 1000,
            root_path: "by-dev".to_owned(),
            publish_coordinators: None,
        }
    }
}

/// Authentication and authorization. Milvus' settings `common.security.*`.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct SecurityConfig {
    /// Clients must authenticate with a user's password, and need a grant for each operation.
    pub authorization_enabled: bool,
    /// The password with which the first leader of a cluster creates the user root.
    pub default_root_password: Secret,
    /// A file with that password.
    pub default_root_password_file: Option<PathBuf>,
    /// Users who may change passwords without the old ones.
    pub super_users: Vec<String>,
    /// Root needs grants like any other user.
    pub root_should_bind_role: bool,
    /// In a new cluster, the role `public` may describe collections and indexes and list aliases.
    pub public_privileges_enabled: bool,
    /// The base-2 logarithm of bcrypt's rounds for new passwords.
    pub bcrypt_cost: u32,
    /// Whether a Milvus process must call its coordinator from the address from which it logs in at the etcd API.
    pub strict: bool,
    /// Every caller of `/management` needs a credential, and the password of root is one.
    pub admin_auth_enabled: bool,
    /// Whether other machines can reach a listener that asks for the password of root.
    #[serde(skip)]
    pub refuses_published_password: bool,
    /// Overrides the members of the built-in privilege groups.
    pub privilege_groups: super::PrivilegeGroups,
}

impl Default for SecurityConfig {
    fn default() -> Self {
        Self {
            authorization_enabled: false,
            default_root_password: Secret::new(super::PUBLISHED_ROOT_PASSWORD),
            default_root_password_file: None,
            super_users: Vec::new(),
            root_should_bind_role: false,
            public_privileges_enabled: true,
            bcrypt_cost: 10,
            strict: true,
            admin_auth_enabled: false,
            refuses_published_password: false,
            privilege_groups: super::PrivilegeGroups::default(),
        }
    }
}

/// Logging, always to stderr.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct LogConfig {
    /// A level, or tracing directives such as `info,roost_raft=debug`.
    pub level: String,
    pub format: LogFormat,
    /// A request that takes this long is logged with its phase timings; 0 disables the slow request log.
    pub slow_request_ms: u64,
}

impl Default for LogConfig {
    fn default() -> Self {
        Self { level: "info".to_owned(), format: LogFormat::Text, slow_request_ms: 1000 }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum LogFormat {
    /// One readable line per event.
    #[default]
    Text,
    /// One JSON object per line.
    Json,
}

/// A string that is redacted when it is logged or serialized.
#[derive(Clone, PartialEq, Eq, Deserialize)]
#[serde(transparent)]
pub struct Secret(String);

impl Secret {
    pub fn new(text: impl Into<String>) -> Self {
        Self(text.into())
    }

    pub fn expose(&self) -> &str {
        &self.0
    }
}

impl Secret {
    pub(super) const REDACTED: &str = "(secret)";
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(Self::REDACTED)
    }
}

impl Serialize for Secret {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(Self::REDACTED)
    }
}
