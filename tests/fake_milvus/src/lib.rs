//! `roost-sim`: one process that simulates any number of Milvus streaming nodes, query nodes, data nodes and proxies.
//! They implement the parts of the real wire protocol that the coordinator uses, and register like real nodes. The
//! streaming nodes share one in-memory WAL per pchannel, which is fenced by term.
//!
//! Each node can be crashed, paused, isolated, slowed down, or made to reject requests or report chosen metrics. The
//! simulation records as violations a term with two owners, two writers of a WAL without fencing, broadcasts out of
//! order, timestamps that go back, a session that expired early, and whatever makes a real node panic.
//!
//! The nodes hold rows too. Rows are written to a WAL, flushed to an object store, sorted, loaded and read through
//! shard leaders by Milvus' rules, so a coordinator bug that would lose, duplicate or resurrect rows in Milvus does so
//! here. Tests write rows that have only a key. Milvus clients write and search complete rows through a simulated
//! proxy, to which Roost's client port forwards their calls.

mod advice;
mod analyzer;
mod appends;
mod args;
mod binlog_import;
mod broadcast_history;
mod channels;
mod columns;
mod component;
mod consume;
mod control;
mod control_client;
mod coordinator;
mod data_node;
mod early_expiry;
mod engine;
mod etcd;
mod expiry;
mod fault_watcher;
mod fields;
mod file_resources;
mod flusher;
mod flusher_calls;
mod handler;
mod import;
pub mod invariant;
mod legacy_code;
mod limits;
mod manager;
mod message;
mod names;
mod node;
mod power;
mod proxy;
mod query_node;
mod query_state;
pub mod reactions;
mod recovery_key;
mod register;
mod replay;
mod retries;
mod segment_writer;
mod services;
mod shards;
mod single_writer;
mod store;
mod supervisor;
#[cfg(test)]
mod tests;
mod ticks;
mod v3;
mod wal;
mod wire;
mod work;
mod world;

use std::io::{self, Write};
use std::net::SocketAddr;
use std::process::ExitCode;
use std::sync::Arc;

use args::{Cli, Command, RegisterMode, RunArgs};
use clap::Parser;
use control::ControlService;
use etcd::EtcdSessionClient;
use node::Node;
use proxy::Proxy;
use register::{Registrar, SessionApi};
use roost_cluster::client::{Coordinators, Registration};
use roost_config::{LogConfig, LogFormat};
use roost_platform::process::{shutdown, telemetry};
use roost_state_machine::pb::session::{Resources, Role};
use roost_state_machine::pb::sim::sim_server::SimServer;
use store::SimStore;
use tokio::net::TcpListener;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::transport::Server;
use wal::Wals;
use world::World;

pub use handler::{CREATE_CONSUMER, CREATE_PRODUCER, producer_metadata};
pub use message::offset as message_offset;
pub use proxy::rows;
pub use v3::manifest;

/// Runs the command line of this process.
pub fn main() -> ExitCode {
    let cli = Cli::parse();
    let runtime = match tokio::runtime::Builder::new_multi_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => return report_error(&error),
    };
    let outcome = runtime.block_on(async {
        match cli.command {
            Command::Run(args) => simulate(*args).await,
            command => control_client::execute(command).await,
        }
    });
    // The remaining tasks have no work that must finish.
    runtime.shutdown_background();
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => report_error(&error),
    }
}

fn report_error(error: &io::Error) -> ExitCode {
    // A closed stderr is ignored.
    let _ = writeln!(io::stderr(), "roost-sim: {error}");
    ExitCode::FAILURE
}

/// Runs the simulation until a shutdown signal arrives.
async fn simulate(args: RunArgs) -> io::Result<()> {
    telemetry::init(&LogConfig { level: args.log_level.clone(), format: LogFormat::Text, ..LogConfig::default() })
        .map_err(io::Error::other)?;
    let (_trigger, shutdown) = shutdown::on_signals()?;
    let wals = Arc::new(Wals::new(!args.unfenced));
    let store = SimStore::new(args.names.store_root.clone(), args.store.clone(), args.row_bytes);
    let sync_period = args.sync_period.map(std::time::Duration::from_secs);
    let world = World::new(wals.clone(), store, args.endpoints.clone(), args.secret.as_deref(), sync_period);
    let clients = SessionClients::new(&args);
    if !args.names.wals.is_empty() {
        world.keep_recovery_keys(clients.etcd.clone());
    }
    let tls = args.tls.as_deref().map_or(Ok(None), wire::acceptor)?;
    let mut nodes = Vec::new();
    for (role, number) in roles(&args)?.into_iter().zip(1..) {
        let port = port(&args, role, number).ok_or_else(|| io::Error::other("there are not so many ports"))?;
        let listener = TcpListener::bind(SocketAddr::new(args.listen, port)).await?;
        let registrar =
            Registrar { registration: registration(&args, role, number), api: clients.select(args.register, number) };
        let mut node = Node::new(number, listener.local_addr()?, world.clone(), registrar);
        node.record_dir.clone_from(&args.record);
        node.names.clone_from(&args.names);
        node.tls.clone_from(&tls);
        node.access = (args.authorization && role == Role::Proxy).then(Arc::default);
        node.advertised = args.advertised.get(nodes.len()).copied();
        let node = Arc::new(node);
        tokio::spawn(supervisor::supervise(node.clone(), listener));
        nodes.push(node);
    }
    world.set_nodes(nodes.clone());
    tokio::spawn(ticks::supply(world.clone()));
    let proxy = Proxy::batch(world);
    let control = TcpListener::bind(args.control).await?;
    // Print the address for callers that passed port 0.
    writeln!(io::stdout(), "control {}", control.local_addr()?)?;
    io::stdout().flush()?;
    let serving = Server::builder()
        .add_service(
            SimServer::new(ControlService { nodes, wals, proxy })
                .max_encoding_message_size(roost_state_machine::limits::REPLY_BYTES_MAX),
        )
        .serve_with_incoming(TcpListenerStream::new(control));
    tokio::select! {
        result = serving => result.map_err(io::Error::other),
        reason = shutdown.requested() => {
            tracing::info!(reason, "shutting down");
            Ok(())
        }
    }
}

/// Returns the port of a node; 0 stands for any free port.
fn port(args: &RunArgs, role: Role, number: u32) -> Option<u16> {
    let (first, index) = match role {
        Role::Proxy if args.proxy_port != 0 => {
            (args.proxy_port, number - 1 - args.nodes - args.query_nodes - args.data_nodes)
        }
        _ => (args.port, number - 1),
    };
    if first == 0 { Some(0) } else { first.checked_add(u16::try_from(index).ok()?) }
}

/// Returns the role of each node, in node number order.
fn roles(args: &RunArgs) -> io::Result<Vec<Role>> {
    let counts = [
        (Role::StreamingNode, args.nodes),
        (Role::QueryNode, args.query_nodes),
        (Role::DataNode, args.data_nodes),
        (Role::Proxy, args.proxies),
    ];
    let roles: Vec<Role> = counts.into_iter().flat_map(|(role, count)| (0..count).map(move |_| role)).collect();
    match roles.len() {
        count if (1..=crate::limits::NODES_MAX as usize).contains(&count) => Ok(roles),
        count => {
            Err(io::Error::other(format!("{count} nodes; one process simulates 1 to {}", crate::limits::NODES_MAX)))
        }
    }
}

fn registration(args: &RunArgs, role: Role, number: u32) -> Registration {
    let version_override = args.node_versions.iter().rfind(|(node, _)| *node == number);
    Registration {
        role,
        version: version_override.map_or(&args.milvus_version, |(_, version)| version).clone(),
        hostname: "roost-sim".to_owned(),
        labels: args.labels.iter().cloned().collect(),
        capacity: Some(Resources {
            cpu_millis: args.cpu_millis,
            memory_bytes: args.memory_bytes,
            ..Resources::default()
        }),
        ttl_s: args.ttl,
        ..Registration::default()
    }
}

/// The clients of both registration APIs. Nodes that use the same API share its connections.
struct SessionClients {
    sessions: Coordinators,
    etcd: Arc<EtcdSessionClient>,
}

impl SessionClients {
    fn new(args: &RunArgs) -> Self {
        let endpoints = args.etcd_endpoints.clone();
        let secret = args.secret.clone();
        SessionClients {
            sessions: Coordinators::new(args.endpoints.clone(), args.secret.as_deref()),
            etcd: Arc::new(EtcdSessionClient::new(endpoints, secret, args.root_path.clone())),
        }
    }

    fn select(&self, register: RegisterMode, number: u32) -> SessionApi {
        let by_session = register == RegisterMode::Session || register == RegisterMode::Both && number % 2 == 1;
        if by_session { SessionApi::Sessions(self.sessions.clone()) } else { SessionApi::Etcd(self.etcd.clone()) }
    }
}
