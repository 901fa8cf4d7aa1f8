//! Command-line flags of `roostd`: only settings that differ between nodes that share a configuration file.

use std::path::PathBuf;

use clap::{Parser, Subcommand};

/// The coordinator of a Milvus cluster as one Raft-replicated state machine.
///
/// Every key of the configuration file is also an environment variable, ROOST_<SECTION>_<KEY>, for example
/// ROOST_RAFT_HEARTBEAT_MS. Flags override the environment, which overrides the file.
#[derive(Clone, Debug, Default, Parser)]
#[command(name = "roostd", version)]
#[allow(rustdoc::invalid_html_tags, reason = "the comment is the text of --help")]
pub struct RoostdArgs {
    /// Configuration file (YAML).
    #[arg(long, global = true, value_name = "FILE")]
    pub config: Option<PathBuf>,

    /// Milvus' own configuration: its folder, one of its files, or a ConfigMap. Milvus' environment variables are then
    /// read too. Roost's own settings win (milvus.config_dir).
    #[arg(long, global = true, value_name = "DIR")]
    pub milvus_config: Option<PathBuf>,

    /// Run one node on loopback without a configuration file. Uses a temporary directory unless --data-dir is given.
    #[arg(long, global = true, conflicts_with = "config")]
    pub dev: bool,

    /// Id of this node, 1 or more; never reused in a cluster (node.id).
    #[arg(long, global = true, value_name = "N")]
    pub node_id: Option<u64>,

    /// Data directory of this node (node.data_dir).
    #[arg(long, global = true, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,

    /// Address for Milvus clients (listen.client).
    #[arg(long, global = true, value_name = "IP:PORT")]
    pub listen_client: Option<String>,

    /// Address for Milvus nodes and roostctl (listen.internal).
    #[arg(long, global = true, value_name = "IP:PORT")]
    pub listen_internal: Option<String>,

    /// Address for the other nodes of this cluster (listen.peer).
    #[arg(long, global = true, value_name = "IP:PORT")]
    pub listen_peer: Option<String>,

    /// Address for /metrics, /livez, /readyz and /healthz (listen.http).
    #[arg(long, global = true, value_name = "IP:PORT")]
    pub listen_http: Option<String>,

    /// Log level: error, warn, info, debug, trace, or tracing directives such as info,roost_raft=debug (log.level).
    #[arg(long, global = true, value_name = "LEVEL")]
    pub log_level: Option<String>,

    /// Write manual pages and shell completions into this folder, for packages.
    #[arg(long, hide = true, value_name = "DIR")]
    pub write_manuals: Option<PathBuf>,

    #[command(subcommand)]
    pub command: Option<RoostdCommand>,
}

/// What to do instead of running a node.
#[derive(Clone, Copy, Debug, Subcommand)]
pub enum RoostdCommand {
    /// Check or print the configuration, without starting a node.
    #[command(subcommand)]
    Config(ConfigCommand),
}

#[derive(Clone, Copy, Debug, Subcommand)]
pub enum ConfigCommand {
    /// Show how Roost treats each changed Milvus key, and list warnings and errors. Exits with 2 for errors.
    Check,
    /// Print all settings as YAML, with their origins and without secrets.
    Print,
    /// Print a file for a cluster of three nodes.
    Example,
}
