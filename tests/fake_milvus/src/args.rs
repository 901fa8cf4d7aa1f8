//! The command line of `roost-sim`.

use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;
use std::path::PathBuf;

use clap::{Args, Parser, Subcommand, ValueEnum};
use roost_state_machine::pb::sim;

use crate::limits;

/// How many nodes of one kind one process may simulate.
const NODE_COUNT_RANGE: RangeInclusive<i64> = 0..=limits::NODES_MAX as i64;

/// Simulates Milvus' nodes for a Roost cluster, and breaks them.
#[derive(Debug, Parser)]
#[command(name = "roost-sim", version, disable_help_subcommand = true)]
pub struct Cli {
    #[command(subcommand)]
    pub command: Command,
}

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Simulates nodes until SIGTERM or SIGINT
    Run(Box<RunArgs>),
    /// Lists the nodes and what they serve
    Nodes {
        #[command(flatten)]
        control: ControlArgs,
    },
    /// Lists the logs: who appended how much under which term
    Wals {
        #[command(flatten)]
        control: ControlArgs,
        /// Only this pchannel
        #[arg(default_value = "")]
        pchannel: String,
    },
    /// Switches one node
    Switch {
        #[command(flatten)]
        control: ControlArgs,
        /// Its number, from 1
        number: u32,
        power: Option<Power>,
        /// It stops, or crashes if told so, and starts again with this version of Milvus
        #[arg(long, value_name = "VERSION")]
        milvus_version: Option<String>,
        #[command(flatten)]
        knobs: Knobs,
        #[command(flatten)]
        reports: MetricsArgs,
    },
}

/// Where the simulation is controlled.
#[derive(Clone, Debug, Args)]
pub struct ControlArgs {
    #[arg(long, value_name = "HOST:PORT", env = "ROOST_SIM_CONTROL", default_value = "127.0.0.1:22199")]
    pub control: String,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
pub enum Power {
    /// Runs, again
    Run,
    /// As by SIGSTOP
    Pause,
    /// As by kill -9
    Crash,
    /// Leaves in good order
    Stop,
}

impl From<Power> for sim::Power {
    fn from(power: Power) -> Self {
        match power {
            Power::Run => sim::Power::Running,
            Power::Pause => sim::Power::Paused,
            Power::Crash => sim::Power::Crashed,
            Power::Stop => sim::Power::Stopped,
        }
    }
}

/// What is wrong with the node; whatever is not named is right again.
#[derive(Clone, Copy, Debug, Default, Args)]
pub struct Knobs {
    /// The coordinator cannot reach it, nor it the coordinator
    #[arg(long)]
    pub isolate: bool,
    /// Assignments and appends take so much longer
    #[arg(long, value_name = "MS", default_value_t)]
    pub slow: u32,
    /// Refuses assignments with this StreamingCode
    #[arg(long, value_name = "CODE", default_value_t)]
    pub reject: i32,
    /// How far it says that its logs are behind
    #[arg(long, value_name = "MS", default_value_t)]
    pub lag: u32,
    /// The load that it reports
    #[arg(long, value_name = "PERCENT", default_value_t, value_parser = clap::value_parser!(u32).range(..=100))]
    pub load: u32,
    /// Builds of indexes and imports fail for lack of local disk space
    #[arg(long)]
    pub full_disk: bool,
    /// A streaming node of 3.0 starts its segments in the storage format V3
    #[arg(long)]
    pub storage_v3: bool,
    /// Appends are neither answered nor acknowledged
    #[arg(long)]
    pub mute: bool,
}

impl From<Knobs> for sim::Knobs {
    fn from(knobs: Knobs) -> Self {
        let Knobs { isolate, slow, reject, lag, load, full_disk, storage_v3, mute } = knobs;
        sim::Knobs {
            isolated: isolate,
            slow_ms: slow,
            reject,
            lag_ms: lag,
            load_percent: load,
            full_disk,
            storage_v3,
            mute,
            ..sim::Knobs::default()
        }
    }
}

/// What the node answers to GetMetrics; whatever is not named is nothing again.
#[derive(Clone, Debug, Default, Args)]
pub struct MetricsArgs {
    /// How much of its memory is used
    #[arg(long, value_name = "PERCENT", default_value_t, value_parser = clap::value_parser!(u32).range(..=100))]
    pub memory: u32,
    /// How much of it growing segments take
    #[arg(long, value_name = "PERCENT", default_value_t, value_parser = clap::value_parser!(u32).range(..=100))]
    pub growing: u32,
    /// How far its slowest channel is behind
    #[arg(long, value_name = "MS", default_value_t)]
    pub late: u32,
    /// A collection whose rows it takes; repeatable
    #[arg(long = "collection", value_name = "ID")]
    pub collections: Vec<i64>,
    /// Reports this error and nothing else
    #[arg(long, value_name = "TEXT", default_value_t)]
    pub error: String,
}

impl From<MetricsArgs> for sim::Metrics {
    fn from(args: MetricsArgs) -> Self {
        let MetricsArgs { memory, growing, late, collections, error } = args;
        sim::Metrics { memory_percent: memory, growing_percent: growing, late_ms: late, collections, error }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum RegisterMode {
    /// By Roost's session API
    Session,
    /// In Milvus' own way, by the etcd API
    Etcd,
    /// Nodes of odd numbers by the one, of even numbers by the other
    Both,
}

#[derive(Debug, Args)]
pub struct RunArgs {
    /// How many streaming nodes; their numbers come first
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(NODE_COUNT_RANGE))]
    pub nodes: u32,
    /// How many query nodes; their numbers come next
    #[arg(long, default_value_t = 0, value_parser = clap::value_parser!(u32).range(NODE_COUNT_RANGE))]
    pub query_nodes: u32,
    /// How many data nodes; their numbers come after those
    #[arg(long, default_value_t = 0, value_parser = clap::value_parser!(u32).range(NODE_COUNT_RANGE))]
    pub data_nodes: u32,
    /// How many proxies; they serve clients' calls about rows
    #[arg(long, default_value_t = 0, value_parser = clap::value_parser!(u32).range(NODE_COUNT_RANGE))]
    pub proxies: u32,
    /// The port of the first proxy, the others follow; 0 assigns ports as for other nodes
    #[arg(long, value_name = "PORT", default_value_t)]
    pub proxy_port: u16,
    /// The proxies check passwords and privileges, like common.security.authorizationEnabled
    #[arg(long)]
    pub authorization: bool,
    /// An internal address of the coordinator; repeatable
    #[arg(long = "endpoint", value_name = "HOST:PORT", default_value = "127.0.0.1:22125")]
    pub endpoints: Vec<String>,
    /// The cluster's secret
    #[arg(long, env = "ROOST_CLUSTER_SECRET", hide_env_values = true)]
    pub secret: Option<String>,
    /// How the nodes register
    #[arg(long, default_value = "session")]
    pub register: RegisterMode,
    /// A client address of the coordinator, for nodes that register by the etcd API; repeatable
    #[arg(long = "etcd-endpoint", value_name = "HOST:PORT", default_value = "127.0.0.1:19530")]
    pub etcd_endpoints: Vec<String>,
    /// Milvus' etcd.rootPath, for the same
    #[arg(long, default_value = "by-dev")]
    pub root_path: String,
    /// Keep the files of segments in this folder instead of memory; Roost's object_storage.root_path, if it is local
    #[arg(long, value_name = "DIR")]
    pub store: Option<PathBuf>,
    #[command(flatten)]
    pub names: crate::names::ConfiguredNames,
    /// Copy the bytes that each connection to a node receives into a file of this folder, named NODEPORT-PEERPORT
    #[arg(long, value_name = "DIR")]
    pub record: Option<PathBuf>,
    /// The nodes accept only TLS, with the folder `milvus` of `roostctl cert create`; their own calls stay plain
    #[arg(long, value_name = "DIR")]
    pub tls: Option<PathBuf>,
    /// The IP address of the nodes
    #[arg(long, value_name = "IP", default_value = "127.0.0.1")]
    pub listen: IpAddr,
    /// The port of the first node, the others follow; 0 takes any free ones
    #[arg(long, default_value_t)]
    pub port: u16,
    /// Where the simulation is controlled; port 0 takes any free one
    #[arg(long, value_name = "IP:PORT", default_value = "127.0.0.1:22199")]
    pub control: SocketAddr,
    /// Without a keep-alive for so long a node is declared dead
    #[arg(long, value_name = "SECONDS", default_value_t = 10, value_parser = clap::value_parser!(u32).range(2..=3600))]
    pub ttl: u32,
    /// The version of Milvus that the nodes report; from 3.0 on they behave like 3.0.0, below like the default one
    #[arg(long, value_name = "VERSION", default_value = roost_milvus::MILVUS_VERSION)]
    pub milvus_version: String,
    /// Another version for the node with this number; repeatable
    #[arg(long = "node-version", value_name = "NUMBER=VERSION", value_parser = parse_node_version)]
    pub node_versions: Vec<(u32, String)>,
    /// KEY=VALUE, of all nodes; repeatable
    #[arg(long = "label", value_name = "KEY=VALUE", value_parser = parse_label)]
    pub labels: Vec<(String, String)>,
    /// Of each node, in thousandths
    #[arg(long, default_value_t = 4000)]
    pub cpu_millis: u64,
    /// Of each node
    #[arg(long, default_value_t = 8 << 30)]
    pub memory_bytes: u64,
    /// The size of a row in each of its binlogs, and so in a query node's memory
    #[arg(long, default_value_t = crate::store::ROW_BYTES, value_parser = clap::value_parser!(i64).range(1..=1 << 30))]
    pub row_bytes: i64,
    /// The address that a node registers instead of its own, as behind a forwarder; repeatable, from the first node on
    #[arg(long = "advertise", value_name = "IP:PORT")]
    pub advertised: Vec<SocketAddr>,
    /// Streaming nodes save all buffers and advance idle checkpoints this often, like dataNode.segment.syncPeriod
    #[arg(long, value_name = "SECONDS")]
    pub sync_period: Option<u64>,
    /// The WALs are Pulsar's instead of Woodpecker's: they accept appends under terms that are over
    #[arg(long)]
    pub unfenced: bool,
    /// error, warn, info, debug or trace, or tracing directives
    #[arg(long, default_value = "info")]
    pub log_level: String,
}

fn parse_label(text: &str) -> Result<(String, String), String> {
    let (key, value) = text.split_once('=').ok_or("a label is KEY=VALUE")?;
    Ok((key.to_owned(), value.to_owned()))
}

fn parse_node_version(text: &str) -> Result<(u32, String), String> {
    let parsed = text.split_once('=').and_then(|(number, version)| Some((number.parse().ok()?, version.to_owned())));
    parsed.ok_or_else(|| "a node's version is NUMBER=VERSION".to_owned())
}
