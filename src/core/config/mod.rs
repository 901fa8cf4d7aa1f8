//! The configuration of a node: a YAML file, overridden by `ROOST_<SECTION>_<KEY>` variables and then by flags. It is
//! validated as a whole before anything is opened. Unknown keys are errors, in the file and in the environment, so that
//! a misspelt setting is found at the start and not in an outage.

mod address;
mod args;
mod backup;
mod balance;
mod broadcast;
mod cloud;
mod compaction;
mod error;
mod index;
mod layers;
mod live;
mod milvus;
mod milvus_quota;
mod network;
mod object_storage;
mod query;
mod quota;
mod sections;
mod shown;
mod streaming;
mod text;
mod tls;
mod validate;

use std::collections::BTreeMap;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

pub use address::HostPort;
pub use args::Args;
pub use backup::{Backup, BackupLocation, BackupSchedule};
pub use balance::{Settings, Weights};
pub use broadcast::Broadcast;
pub use cloud::CloudProvider;
pub use compaction::Compaction;
pub use error::{ConfigError, Problem};
pub use index::{BuildParams, Index, ScalarIndexes};
pub use live::LiveConfig;
pub use milvus::{Milvus, Names};
pub use network::Network;
pub use object_storage::{ObjectStorage, StorageKind};
pub use query::{Query, SegmentPolicy};
pub use quota::{BufferProtection, CallRates, DataRates, Protections, Quota, Rate};
pub use sections::{
    Advertise, Cache, Cluster, Etcd, Listen, Log, LogFormat, Member, Node, Raft, Secret, Security, Storage, Tso,
};
pub use streaming::Streaming;
pub use text::{read_text, unquoted};
pub use tls::Tls;

use crate::limits::Limits;
use layers::Layers;

/// The configuration. Values from [`Config::load`] and [`Config::dev`] are valid.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    /// This node's id and data directory.
    #[serde(deserialize_with = "sections::or_default")]
    pub node: Node,
    /// Settings that all nodes of a cluster share.
    #[serde(deserialize_with = "sections::or_default")]
    pub cluster: Cluster,
    /// Addresses that this node listens on.
    #[serde(deserialize_with = "sections::or_default")]
    pub listen: Listen,
    /// Addresses at which others reach this node; see [`Config::this_member`].
    #[serde(deserialize_with = "sections::or_default")]
    pub advertise: Advertise,
    /// Consensus: timers and sizes of the log.
    #[serde(deserialize_with = "sections::or_default")]
    pub raft: Raft,
    /// Disk and memory.
    #[serde(deserialize_with = "sections::or_default")]
    pub storage: Storage,
    /// The timestamp oracle.
    #[serde(deserialize_with = "sections::or_default")]
    pub tso: Tso,
    /// The cache of collection descriptions.
    #[serde(deserialize_with = "sections::or_default")]
    pub cache: Cache,
    /// The etcd v3 API.
    #[serde(deserialize_with = "sections::or_default")]
    pub etcd: Etcd,
    /// Settings shared with Milvus' processes.
    #[serde(deserialize_with = "sections::or_default")]
    pub milvus: Milvus,
    /// Limits on what users may create, with Milvus' defaults.
    #[serde(deserialize_with = "sections::or_default")]
    pub limits: Limits,
    /// Rate limits of clients.
    #[serde(deserialize_with = "sections::or_default")]
    pub quota: Quota,
    /// Streaming nodes and their channels.
    #[serde(deserialize_with = "sections::or_default")]
    pub streaming: Streaming,
    /// Messages for several virtual channels.
    #[serde(deserialize_with = "sections::or_default")]
    pub broadcast: Broadcast,
    /// The storage for the files of Milvus' nodes.
    #[serde(deserialize_with = "sections::or_default")]
    pub object_storage: ObjectStorage,
    /// Backups that the leader writes.
    #[serde(deserialize_with = "sections::or_default")]
    pub backup: Backup,
    /// The indexes that the server chooses.
    #[serde(deserialize_with = "sections::or_default")]
    pub index: Index,
    /// Merges of segments.
    #[serde(deserialize_with = "sections::or_default")]
    pub compaction: Compaction,
    /// The balance of query nodes.
    #[serde(deserialize_with = "sections::or_default")]
    pub query: Query,
    /// Users, roles and grants.
    #[serde(deserialize_with = "sections::or_default")]
    pub security: Security,
    /// The certificate for TLS connections.
    #[serde(deserialize_with = "sections::or_default")]
    pub tls: Tls,
    /// Logging.
    #[serde(deserialize_with = "sections::or_default")]
    pub log: Log,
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
        let environment = std::env::vars_os()
            .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)))
            .filter(|(name, _)| name.starts_with(layers::PREFIX))
            .collect();
        Self::resolve(args, &environment)
    }

    /// Creates the configuration of one node on loopback with the default ports. Without `data_dir` it uses a new
    /// temporary directory.
    pub fn dev(data_dir: Option<PathBuf>) -> Result<Self, ConfigError> {
        Self::resolve(&Args { dev: true, data_dir, ..Args::default() }, &BTreeMap::new())
    }

    /// Like [`Config::load`], but takes the environment as an argument, so that tests do not change their own.
    pub fn resolve(args: &Args, environment: &BTreeMap<String, String>) -> Result<Self, ConfigError> {
        let mut layers = match (&args.config, args.dev) {
            (Some(path), _) => Layers::from_file(path)?,
            (None, true) => Layers::for_dev(),
            (None, false) => Layers::empty(),
        };
        layers.overlay_environment(environment)?;
        layers.overlay_flags(args)?;
        let mut config = layers.into_config()?;
        if args.dev {
            config.complete_dev();
        }
        config.object_storage.clean();
        let mut problems = config.object_storage.read_files();
        problems.extend(config.problems());
        if problems.is_empty() { Ok(config) } else { Err(ConfigError::Invalid { problems }) }
    }

    /// The addresses at which others reach this node: `advertise`, or else its entry in `cluster.initial_members`, or
    /// else the listen addresses.
    pub fn this_member(&self) -> Member {
        let listed = self.cluster.initial_members.iter().find(|member| member.id == self.node.id);
        let pick = |advertised: &Option<HostPort>, listed: Option<&HostPort>, listen| {
            advertised.clone().or_else(|| listed.cloned()).unwrap_or_else(|| HostPort::from(listen))
        };
        Member {
            id: self.node.id,
            peer: pick(&self.advertise.peer, listed.map(|m| &m.peer), self.listen.peer),
            client: pick(&self.advertise.client, listed.map(|m| &m.client), self.listen.client),
            internal: pick(&self.advertise.internal, listed.map(|m| &m.internal), self.listen.internal),
        }
    }

    /// The cluster's secret. Without one (on loopback only), peers still send the proof of an empty one, so that other
    /// protocols' calls are rejected.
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

    /// Completes the settings of `--dev` that neither a flag nor the environment has set.
    fn complete_dev(&mut self) {
        self.dev = true;
        if self.node.data_dir.as_os_str().is_empty() {
            let name = format!("roost-dev-{:016x}", rand::random::<u64>());
            self.node.data_dir = std::env::temp_dir().join(name);
            self.ephemeral = true;
        }
        if self.cluster.secret.is_none() {
            self.random_secret = true;
            self.cluster.secret = Some(Secret::new(format!("{:032x}", rand::random::<u128>())));
        }
        // Others cannot connect to a wildcard address, but on one machine loopback works.
        let dialled =
            |listen: std::net::SocketAddr| listen.ip().is_unspecified().then(|| HostPort::loopback(listen.port()));
        let Listen { client, internal, peer, .. } = self.listen;
        self.advertise.client = self.advertise.client.take().or_else(|| dialled(client));
        self.advertise.internal = self.advertise.internal.take().or_else(|| dialled(internal));
        self.advertise.peer = self.advertise.peer.take().or_else(|| dialled(peer));
        if self.cluster.initial_members.is_empty() {
            self.cluster.initial_members.push(self.this_member());
        }
    }
}

#[cfg(test)]
mod tests;
