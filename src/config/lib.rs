//! Node configuration. [`ConfigSources`] reads and merges files, environment variables and flags. The result is
//! validated as a whole before the node opens its storage or listeners. Unknown keys are errors, so that a misspelt
//! setting is caught at startup rather than during an outage.
#![cfg_attr(not(test), warn(clippy::too_many_lines))]

mod address;
mod args;
mod backup;
mod balance;
mod broadcast;
mod cloud;
mod compaction;
mod debounce;
mod error;
mod exposure;
mod fingerprints;
mod hints;
mod index;
mod join;
mod layers;
mod lint;
mod listing;
mod live;
mod log_level;
mod milvus;
pub mod milvus_keys;
mod network;
mod object_storage;
mod origin;
mod privilege_groups;
mod query;
mod quota;
mod reader;
pub mod redact;
mod schema;
mod scope;
mod secrets;
mod sections;
mod sources;
mod store_keys;
mod store_location;
mod streaming;
mod tasks;
mod text;
mod tls;
mod trace;
mod tree;
mod validate;
pub mod value;
mod variables;

use std::collections::BTreeMap;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

pub use address::{HostAddr, HostPort};
pub use args::{ConfigCommand, RoostdArgs, RoostdCommand};
pub use backup::{BackupConfig, BackupLocation, BackupSchedule};
pub use balance::{Settings, Weights};
pub use broadcast::BroadcastConfig;
pub use cloud::CloudProvider;
pub use compaction::CompactionConfig;
pub use debounce::{Debouncer, SECRET_POLL_INTERVAL};
pub use error::{ConfigError, ConfigProblem};
pub use exposure::MissingSetting;
pub use index::{BuildParams, DiskAnnConfig, IndexConfig, ScalarIndexTypes};
pub use join::LocateError;
pub use lint::lint_secret;
pub use live::LiveConfig;
pub use milvus::WRITE_BEFORE_KEY;
pub use milvus::{ClusterNames, MilvusSettings};
pub use network::IpNetwork;
pub use object_storage::{ObjectStoreConfig, StorageKind};
pub use origin::{RawSetting, ValueOrigin};
pub use privilege_groups::PrivilegeGroups;
pub use query::{QueryConfig, SegmentPolicy};
pub use quota::{BufferProtection, CallRates, DataRates, QuotaConfig, QuotaRate, WriteProtections};
pub use schema::is_secret;
pub use scope::{SettingScope, is_within};
pub use secrets::{PUBLISHED_ROOT_PASSWORD, parse_password, read_password, read_secrets};
pub use sections::{
    AdvertiseConfig, CacheConfig, ClusterConfig, EtcdConfig, ListenConfig, LogConfig, LogFormat, MemberConfig,
    NodeConfig, NodeStorageConfig, RaftConfig, Secret, SecurityConfig, TsoConfig,
};
pub use sources::{ConfigOverrides, ConfigSources, ResolvedConfig};
pub use store_keys::{KeyRotation, StoreCredentials};
pub use store_location::StoreLocation;
pub use streaming::StreamingConfig;
pub use tasks::{StorageFormat, TasksConfig};
pub use text::{read_text, unquote};
pub use tls::{LinkKind, LinkSettings, MILVUS_SERVER_NAME, NODE_SERVER_NAME, PemFile, TlsConfig, TlsMode};
pub use trace::{TraceConfig, TraceProtocol};

use roost_state_machine::limits::Limits;

/// The configuration. Values from [`Config::load`] and [`Config::dev`] are valid.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    /// This node's id and data directory.
    pub node: NodeConfig,
    /// Settings that all nodes of a cluster share.
    pub cluster: ClusterConfig,
    /// Addresses that this node listens on.
    pub listen: ListenConfig,
    /// Addresses at which others reach this node; see [`Config::this_member`].
    pub advertise: AdvertiseConfig,
    /// Raft timers and Raft log sizes.
    pub raft: RaftConfig,
    /// Disk and memory.
    pub storage: NodeStorageConfig,
    /// The timestamp oracle.
    pub tso: TsoConfig,
    /// The cache of collection descriptions.
    pub cache: CacheConfig,
    /// The etcd v3 API.
    pub etcd: EtcdConfig,
    /// Settings shared with Milvus' processes.
    pub milvus: MilvusSettings,
    /// Limits on what users may create, with Milvus' defaults.
    pub limits: Limits,
    /// Rate limits of clients.
    pub quota: QuotaConfig,
    /// Streaming nodes and their channels.
    pub streaming: StreamingConfig,
    /// WAL broadcasts to multiple vchannels.
    pub broadcast: BroadcastConfig,
    /// The object store that Milvus nodes use.
    pub object_storage: ObjectStoreConfig,
    /// Backups that the leader writes.
    pub backup: BackupConfig,
    /// AUTOINDEX choices and index build parameters.
    pub index: IndexConfig,
    pub compaction: CompactionConfig,
    /// Data node tasks.
    pub tasks: TasksConfig,
    /// Collection loading and query node balancing.
    pub query: QueryConfig,
    /// Users, roles and grants.
    pub security: SecurityConfig,
    /// TLS for listeners and outgoing connections.
    pub tls: TlsConfig,
    pub log: LogConfig,
    /// OpenTelemetry trace export.
    pub trace: TraceConfig,
    /// Set by `--dev`: a single node without a configuration file.
    #[serde(skip)]
    pub dev: bool,
    /// The data directory was created for this run of `--dev` and may be deleted afterwards.
    #[serde(skip)]
    pub ephemeral: bool,
    /// `--dev` has chosen `cluster.secret` at random, so no caller knows it.
    #[serde(skip)]
    pub random_secret: bool,
}

impl Config {
    /// Loads the configuration from the flags, the process' environment and the file that the flags name.
    pub fn load(args: &RoostdArgs) -> Result<Self, ConfigError> {
        Ok(ConfigSources::from_process(args)?.resolve(&ConfigOverrides::default())?.config)
    }

    /// Creates the configuration of one node on loopback with the default ports. Without `data_dir` it uses a new
    /// temporary directory.
    pub fn dev(data_dir: Option<PathBuf>) -> Result<Self, ConfigError> {
        Self::resolve(&RoostdArgs { dev: true, data_dir, ..RoostdArgs::default() }, &BTreeMap::new())
    }

    /// Like [`Config::load`], but takes the environment as an argument, so that tests need not modify the real one.
    pub fn resolve(args: &RoostdArgs, environment: &BTreeMap<String, String>) -> Result<Self, ConfigError> {
        Ok(ConfigSources::read(args, environment)?.resolve(&ConfigOverrides::default())?.config)
    }

    /// Returns this node's advertised addresses: from `advertise`, else its entry in `cluster.initial_members` or
    /// `cluster.join`, else the listen addresses. Unlike [`Config::locate_self`], this does no DNS lookups.
    pub fn this_member(&self) -> MemberConfig {
        self.member_at(self.advertise.peer.as_ref().or(self.entry_by_name()).filter(|_| self.uses_join()))
    }

    /// Builds this node's addresses. The join `entry` supplies the host unless `advertise` does.
    fn member_at(&self, entry: Option<&HostPort>) -> MemberConfig {
        let initial = self.cluster.initial_members.iter().find(|member| member.id == self.node.id);
        let pick = |advertised: &Option<HostPort>, initial: Option<&HostPort>, listen: std::net::SocketAddr| {
            let from_host = self.advertise.host.as_ref().map(|host| host.with_port(listen.port()));
            let from_entry = entry.map(|entry| entry.with_port(listen.port()));
            advertised.clone().or(from_host).or(initial.cloned()).or(from_entry).unwrap_or_else(|| listen.into())
        };
        MemberConfig {
            id: self.node.id,
            peer: pick(&self.advertise.peer, initial.map(|m| &m.peer), self.listen.peer),
            client: pick(&self.advertise.client, initial.map(|m| &m.client), self.listen.client),
            internal: pick(&self.advertise.internal, initial.map(|m| &m.internal), self.listen.internal),
        }
    }

    /// Returns the primary cluster secret, which rotation may have superseded; the keyring has the current secrets.
    /// Without a secret (loopback only), peers authenticate with the empty string, so other protocols are rejected.
    pub fn cluster_secret(&self) -> &str {
        self.cluster.secret.as_ref().map_or("", Secret::expose)
    }

    /// Whether callers of the internal listener must send the secret, as Milvus' services there have no authentication.
    /// Milvus' processes in `cluster.trusted_networks` may omit it for calls to their coordinators.
    pub fn internal_needs_secret(&self) -> bool {
        !self.listen.internal.ip().is_loopback() || self.needs_secret_on_loopback()
    }

    /// Whether callers of the etcd API must send the secret, as that API has no other authentication.
    pub fn etcd_needs_secret(&self) -> bool {
        self.etcd.enabled && (!self.listen.client.ip().is_loopback() || self.needs_secret_on_loopback())
    }

    /// Whether loopback callers need the secret too. Behind a sidecar proxy every caller appears to be on loopback, and
    /// could otherwise bypass user authentication.
    pub fn needs_secret_on_loopback(&self) -> bool {
        self.security.authorization_enabled && self.cluster.secret.is_some() && !self.random_secret
    }
}

#[cfg(test)]
mod tests;
