//! Most sections of the configuration, with their defaults. Names end with their unit. `validate` checks values and
//! combinations.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use serde::{Deserialize, Serialize, Serializer};

use super::address::{self, Host, HostPort};
use super::network::Network;

/// This node.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct Node {
    /// Unique in the cluster and never reused. 0 stands for `auto`: the disk or `cluster.join` gives it.
    pub id: u64,
    /// The name under which a node with an empty disk replaces its former self.
    pub name: Option<String>,
    /// The directory for RocksDB and snapshots. Must not be shared with other nodes.
    pub data_dir: PathBuf,
    /// The memory that this node may use. 0 stands for the limit of its container, or else the machine's memory.
    pub memory_bytes: u64,
}

impl Default for Node {
    fn default() -> Self {
        Self { id: 0, name: None, data_dir: PathBuf::from("/var/lib/roost"), memory_bytes: 0 }
    }
}

/// Settings that all nodes of a cluster share.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct Cluster {
    /// Sent by peers, and by callers of the internal listener beyond loopback.
    pub secret: Option<Secret>,
    /// Replaces `secret` by one secret a line. The first is sent, and all are accepted.
    pub secret_file: Option<PathBuf>,
    /// Networks from which Milvus' processes may call the coordinators without the secret, which they cannot send.
    /// They must log in at the etcd API from the same address. Roost's own services always require the secret.
    pub trusted_networks: Vec<Network>,
    /// The voters of a new cluster. A node with an empty disk that is not listed waits until it is added.
    pub initial_members: Vec<Member>,
    /// The peer addresses at which a node with an empty disk finds or founds its cluster.
    #[serde(deserialize_with = "address::peers")]
    pub join: Vec<HostPort>,
    /// How long a member must be silent before an empty node of its name replaces it.
    pub replace_after_ms: u64,
}

impl Default for Cluster {
    fn default() -> Self {
        Self {
            secret: None,
            secret_file: None,
            trusted_networks: Vec::new(),
            initial_members: Vec::new(),
            join: Vec::new(),
            replace_after_ms: 60_000,
        }
    }
}

/// A member of the cluster and its addresses.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct Member {
    /// The member's `node.id`.
    pub id: u64,
    /// The address for Raft and forwarded calls.
    pub peer: HostPort,
    /// The address for Milvus clients.
    pub client: HostPort,
    /// The address for Milvus nodes and roostctl.
    pub internal: HostPort,
}

/// Addresses that this node listens on. Milvus' services on `internal` have no authentication, so its default is
/// loopback.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct Listen {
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

impl Default for Listen {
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
pub struct Advertise {
    /// The host of all three, with the ports of the listeners.
    pub host: Option<Host>,
    /// For Milvus clients.
    pub client: Option<HostPort>,
    /// For the other nodes.
    pub peer: Option<HostPort>,
    /// For Milvus nodes and roostctl.
    pub internal: Option<HostPort>,
    /// Replaces the host of `internal` for Milvus nodes.
    pub coordinator_ip: Option<IpAddr>,
}

/// Consensus.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct Raft {
    /// Interval between heartbeats of the leader.
    pub heartbeat_ms: u64,
    /// Minimum random delay before a candidacy.
    pub election_min_ms: u64,
    /// Maximum random delay before a candidacy; also the duration of a follower's lease.
    pub election_max_ms: u64,
    /// How long a leader without a quorum waits before it probes.
    pub quorum_loss_probe_ms: u64,
    /// A snapshot is taken after this many bytes of log.
    pub snapshot_log_bytes: u64,
    /// Bytes of log that are kept after a snapshot, so that a restarted follower can catch up from the log.
    pub keep_log_bytes: u64,
    /// Maximum size of commands in flight; further commands are rejected with code 8.
    pub max_proposal_bytes_in_flight: u64,
    /// Maximum number of commands in one log entry.
    pub batch_commands_max: usize,
    /// Maximum time that commands wait for each other under load to share an entry; 0 disables waiting.
    pub batch_wait_max_ms: u64,
    /// Whether the clocks reveal that a hypervisor paused the machine. If not set, this is assumed except for KVM's
    /// clocks.
    pub trust_clock: Option<bool>,
    /// Maximum apply version of the cluster, so that the previous program version can still be restored.
    pub apply_version_max: Option<u32>,
}

impl Default for Raft {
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
pub struct Storage {
    /// The node raises NOSPACE if less space is free.
    pub min_free_bytes: u64,
    /// Size of a file that is deleted to recover from a full disk; 0 for none.
    pub ballast_bytes: u64,
    /// Size of the process' block cache.
    pub block_cache_bytes: u64,
    /// Size of the process' write buffers.
    pub write_buffer_bytes: u64,
}

impl Default for Storage {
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
pub struct Tso {
    /// How far ahead of the clock the replicated bound is set. A new leader waits at most this long.
    pub window_ms: u64,
    /// A clock that is further ahead of the other nodes' clocks does not move the bound.
    pub max_clock_ahead_ms: u64,
}

impl Default for Tso {
    fn default() -> Self {
        Self { window_ms: 3000, max_clock_ahead_ms: 60_000 }
    }
}

/// The cache of collection descriptions.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct Cache {
    /// Approximate memory of the cache; 0 disables it.
    pub capacity_bytes: u64,
    /// Older entries are read again; 0 for no limit. Not needed for correctness, because changes evict affected
    /// entries.
    pub time_to_live_ms: u64,
    /// Threads that fill the cache when the node starts; 0 fills it on demand.
    pub warm_up_threads: usize,
}

impl Default for Cache {
    fn default() -> Self {
        Self { capacity_bytes: 64 << 20, time_to_live_ms: 0, warm_up_threads: 2 }
    }
}

/// The etcd v3 API at the client listener.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct Etcd {
    /// Beyond loopback, callers must send the cluster's secret.
    pub enabled: bool,
    /// Number of recent revisions to keep; older history is compacted. 0 disables automatic compaction. Milvus never
    /// compacts, and expects its etcd to be configured with such a limit.
    pub auto_compaction_revisions: u64,
    /// The prefix of the keys of this cluster's Milvus processes (etcd.rootPath); also their default name for the
    /// cluster.
    pub root_path: String,
    /// Whether to write the keys with which those processes find their coordinators, with the leader's address. If not
    /// set, the keys are written unless a Milvus with its own coordinators keeps its catalogue here.
    pub publish_coordinators: Option<bool>,
}

impl Default for Etcd {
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
pub struct Security {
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
    /// Loopback and trusted networks do not replace the secret. Unset, it is true except in an upgraded cluster.
    pub strict: Option<bool>,
    /// Other members for the built-in groups of privileges.
    pub privilege_groups: super::PrivilegeGroups,
}

impl Default for Security {
    fn default() -> Self {
        Self {
            authorization_enabled: false,
            default_root_password: Secret::new("Milvus"),
            default_root_password_file: None,
            super_users: Vec::new(),
            root_should_bind_role: false,
            public_privileges_enabled: true,
            bcrypt_cost: 10,
            strict: None,
            privilege_groups: super::PrivilegeGroups::default(),
        }
    }
}

/// Logging, always to stderr.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct Log {
    /// A level, or tracing directives such as `info,roost_raft=debug`.
    pub level: String,
    /// Text or JSON.
    pub format: LogFormat,
    /// A call that takes this long is logged with its phases. 0: none is.
    pub slow_request_ms: u64,
}

impl Default for Log {
    fn default() -> Self {
        Self { level: "info".to_owned(), format: LogFormat::Text, slow_request_ms: 1000 }
    }
}

/// The format of log lines.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum LogFormat {
    /// One readable line per event.
    #[default]
    Text,
    /// One JSON object per line.
    Json,
}

/// A secret text, which is not printed in logs.
#[derive(Clone, PartialEq, Eq, Deserialize)]
#[serde(transparent)]
pub struct Secret(String);

impl Secret {
    /// Wraps the text.
    pub fn new(text: impl Into<String>) -> Self {
        Self(text.into())
    }

    /// The secret itself.
    pub fn expose(&self) -> &str {
        &self.0
    }
}

impl Secret {
    pub(super) const SHOWN: &str = "(secret)";
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(Self::SHOWN)
    }
}

impl Serialize for Secret {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(Self::SHOWN)
    }
}
