//! The configuration of a node. [`Sources`] reads its files, variables and flags, and merges them. The result is
//! validated as a whole before anything is opened. Unknown keys are errors, so that a misspelt setting is found at the
//! start and not in an outage.

mod address;
mod args;
mod as_typed;
mod backup;
mod balance;
mod broadcast;
mod cloud;
mod compaction;
mod error;
mod fingerprints;
mod hints;
mod index;
mod join;
mod layers;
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
mod schema;
mod scope;
pub mod secrecy;
mod secrets;
mod sections;
mod settling;
mod shown;
mod sources;
mod store_keys;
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

pub use address::{Host, HostPort};
pub use args::{Args, Command, ConfigCommand};
pub use as_typed::doubt_about_secret;
pub use backup::{Backup, BackupLocation, BackupSchedule};
pub use balance::{Settings, Weights};
pub use broadcast::Broadcast;
pub use cloud::CloudProvider;
pub use compaction::Compaction;
pub use error::{ConfigError, Problem};
pub use index::{BuildParams, DiskAnn, Index, ScalarIndexes};
pub use join::Unlocated;
pub use live::LiveConfig;
pub(crate) use milvus::WRITE_BEFORE_KEY;
pub use milvus::{Milvus, Names};
pub use network::Network;
pub use object_storage::{ObjectStorage, StorageKind};
pub use origin::{Given, Origin};
pub use privilege_groups::PrivilegeGroups;
pub use query::{Query, SegmentPolicy};
pub use quota::{BufferProtection, CallRates, DataRates, Protections, Quota, Rate};
pub use schema::is_secret;
pub use scope::{Scope, is_within};
pub use secrets::{read_password, read_secrets};
pub use sections::{
    Advertise, Cache, Cluster, Etcd, Listen, Log, LogFormat, Member, Node, Raft, Secret, Security, Storage, Tso,
};
pub use settling::{SECRET_FILES_INTERVAL, Settling};
pub use sources::{Overrides, Resolved, Sources};
pub use store_keys::{KeyRotation, StoreKeys};
pub use streaming::Streaming;
pub use tasks::Tasks;
pub use text::{read_text, unquoted};
pub use tls::{LinkKind, LinkSettings, MILVUS_SERVER_NAME, PemFile, Tls, TlsMode};
pub use trace::{Trace, TraceProtocol};

use crate::limits::Limits;

/// The configuration. Values from [`Config::load`] and [`Config::dev`] are valid.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    /// This node's id and data directory.
    pub node: Node,
    /// Settings that all nodes of a cluster share.
    pub cluster: Cluster,
    /// Addresses that this node listens on.
    pub listen: Listen,
    /// Addresses at which others reach this node; see [`Config::this_member`].
    pub advertise: Advertise,
    /// Consensus: timers and sizes of the log.
    pub raft: Raft,
    /// Disk and memory.
    pub storage: Storage,
    /// The timestamp oracle.
    pub tso: Tso,
    /// The cache of collection descriptions.
    pub cache: Cache,
    /// The etcd v3 API.
    pub etcd: Etcd,
    /// Settings shared with Milvus' processes.
    pub milvus: Milvus,
    /// Limits on what users may create, with Milvus' defaults.
    pub limits: Limits,
    /// Rate limits of clients.
    pub quota: Quota,
    /// Streaming nodes and their channels.
    pub streaming: Streaming,
    /// Messages for several virtual channels.
    pub broadcast: Broadcast,
    /// The storage for the files of Milvus' nodes.
    pub object_storage: ObjectStorage,
    /// Backups that the leader writes.
    pub backup: Backup,
    /// The indexes that the server chooses.
    pub index: Index,
    /// Merges of segments.
    pub compaction: Compaction,
    /// The tasks of data nodes.
    pub tasks: Tasks,
    /// The balance of query nodes.
    pub query: Query,
    /// Users, roles and grants.
    pub security: Security,
    /// TLS of listeners and calls.
    pub tls: Tls,
    /// Logging.
    pub log: Log,
    /// The export of traces.
    pub trace: Trace,
    /// Set by `--dev`: one node without a file.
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
    pub fn load(args: &Args) -> Result<Self, ConfigError> {
        Ok(Sources::of_process(args)?.resolve(&Overrides::default())?.config)
    }

    /// Creates the configuration of one node on loopback with the default ports. Without `data_dir` it uses a new
    /// temporary directory.
    pub fn dev(data_dir: Option<PathBuf>) -> Result<Self, ConfigError> {
        Self::resolve(&Args { dev: true, data_dir, ..Args::default() }, &BTreeMap::new())
    }

    /// Like [`Config::load`], but takes the environment as an argument, so that tests do not change their own.
    pub fn resolve(args: &Args, environment: &BTreeMap<String, String>) -> Result<Self, ConfigError> {
        Ok(Sources::read(args, environment)?.resolve(&Overrides::default())?.config)
    }

    /// The addresses at which others reach this node: `advertise`, or else its entry in `cluster.initial_members` or
    /// `cluster.join`, or else the listen addresses. [`Config::locate`] also finds an entry without the node's name.
    pub fn this_member(&self) -> Member {
        self.member_at(self.advertise.peer.as_ref().or(self.named_entry()).filter(|_| self.joins()))
    }

    /// `entry` gives the host unless `advertise` does.
    fn member_at(&self, entry: Option<&HostPort>) -> Member {
        let listed = self.cluster.initial_members.iter().find(|member| member.id == self.node.id);
        let pick = |advertised: &Option<HostPort>, listed: Option<&HostPort>, listen: std::net::SocketAddr| {
            let at_host = self.advertise.host.as_ref().map(|host| host.with_port(listen.port()));
            let at_entry = entry.map(|entry| entry.with_port(listen.port()));
            advertised.clone().or(at_host).or(listed.cloned()).or(at_entry).unwrap_or_else(|| listen.into())
        };
        Member {
            id: self.node.id,
            peer: pick(&self.advertise.peer, listed.map(|m| &m.peer), self.listen.peer),
            client: pick(&self.advertise.client, listed.map(|m| &m.client), self.listen.client),
            internal: pick(&self.advertise.internal, listed.map(|m| &m.internal), self.listen.internal),
        }
    }

    /// The cluster's first secret when the files were read; the keyring has the current ones. Without one (on loopback
    /// only), peers still send the proof of an empty one, so that other protocols' calls are rejected.
    pub fn cluster_secret(&self) -> &str {
        self.cluster.secret.as_ref().map_or("", Secret::expose)
    }

    /// Whether callers of the internal listener must send the secret, as Milvus' services there have no authentication.
    /// Milvus' processes in `cluster.trusted_networks` may omit it for calls to their coordinators.
    pub fn internal_needs_secret(&self) -> bool {
        !self.listen.internal.ip().is_loopback() || self.needs_secret_on_loopback()
    }

    /// Whether callers of the etcd API must send the secret, for the same reason.
    pub fn etcd_needs_secret(&self) -> bool {
        self.etcd.enabled && (!self.listen.client.ip().is_loopback() || self.needs_secret_on_loopback())
    }

    /// Whether loopback is no exception. Behind a sidecar every caller comes from there, and could bypass the users'
    /// passwords.
    pub fn needs_secret_on_loopback(&self) -> bool {
        self.security.authorization_enabled && self.cluster.secret.is_some() && !self.random_secret
    }
}

#[cfg(test)]
mod tests;
