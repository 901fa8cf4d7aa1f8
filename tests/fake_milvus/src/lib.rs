//! `roost-sim`: one process that simulates any number of Milvus' streaming, query and data nodes and proxies. They
//! speak the real wire of such nodes, as far as the coordinator speaks to them, and register as such nodes do. The
//! streaming nodes share one in-memory log for each pchannel, which is fenced by term.
//!
//! Each node can be crashed, paused, isolated, slowed down, told to reject and told what to report. What the logs
//! accepted from whom is written down, so that tests can check that a term had one owner, that no append came under an
//! older term and that broadcasts arrived everywhere in one order; and a node that was declared dead before its time.
//!
//! They hold rows too: written to a log, saved to an object store, sorted, loaded and found through shard
//! leaders, by the rules of Milvus' nodes. An answer of the coordinator that would make those lose, double or undelete
//! rows does so here. Tests write rows that consist of keys. Milvus' clients write and search complete rows through a
//! simulated proxy, to which Roost's client port forwards their calls.

mod acks;
mod analyzer;
mod appends;
mod args;
mod channels;
mod columns;
mod component;
mod consume;
mod control;
mod coordinator;
mod data_node;
mod engine;
mod etcd;
mod expiry;
mod fields;
mod file_resources;
mod flusher;
mod flusher_calls;
mod handler;
mod import;
pub mod invariant;
mod limits;
mod manifest;
mod message;
mod names;
mod node;
mod old_code;
mod orders;
mod parts;
mod proxy;
mod query_node;
pub mod reactions;
mod reads;
mod refusals;
mod register;
mod replay;
mod saved;
mod shards;
mod shown;
mod store;
mod switched;
#[cfg(test)]
mod tests;
mod wal;
mod wire;
mod work;
mod world;

use std::io::{self, Write};
use std::net::SocketAddr;
use std::process::ExitCode;
use std::sync::Arc;

use clap::Parser;
use tokio::net::TcpListener;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::transport::Server;

use args::{Cli, Command, Register, Run};
use control::Control;
use etcd::Etcd;
use node::Node;
use proxy::Proxy;
use register::{Registrar, Way};
use store::Store;
use wal::Wals;
use world::World;

use roost_core::client::{Coordinators, Registration};
use roost_core::config::{Log, LogFormat};
use roost_core::pb::session::{Resources, Role};
use roost_core::pb::sim::sim_server::SimServer;
use roost_core::process::{shutdown, telemetry};

pub use handler::{CREATE_CONSUMER, CREATE_PRODUCER, producer_of};
pub use message::offset as message_offset;

/// Runs the command line of this process.
pub fn main() -> ExitCode {
    let cli = Cli::parse();
    let runtime = match tokio::runtime::Builder::new_multi_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => return failed(&error),
    };
    let outcome = runtime.block_on(async {
        match cli.command {
            Command::Run(run) => simulate(*run).await,
            asked => shown::ask(asked).await,
        }
    });
    // Nothing that is left over has anything to finish.
    runtime.shutdown_background();
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => failed(&error),
    }
}

fn failed(error: &io::Error) -> ExitCode {
    // A closed stderr is ignored.
    let _ = writeln!(io::stderr(), "roost-sim: {error}");
    ExitCode::FAILURE
}

/// Simulates until the process is told to stop.
async fn simulate(run: Run) -> io::Result<()> {
    telemetry::init(&Log { level: run.log_level.clone(), format: LogFormat::Text, ..Log::default() })
        .map_err(io::Error::other)?;
    let (_trigger, shutdown) = shutdown::on_signals()?;
    if run.unfenced {
        message::use_pulsar();
    }
    let wals = Arc::new(Wals::new(!run.unfenced && !run.broken_fence));
    let store = Store::new(run.names.store_root.clone(), run.store.clone());
    let world = World::new(wals.clone(), store, run.endpoints.clone(), run.secret.as_deref());
    let ways = Ways::of(&run);
    let tls = run.tls.as_deref().map_or(Ok(None), wire::acceptor)?;
    let mut nodes = Vec::new();
    for (role, number) in roles(&run)?.into_iter().zip(1..) {
        let port = port(&run, role, number).ok_or_else(|| io::Error::other("there are not so many ports"))?;
        let listener = TcpListener::bind(SocketAddr::new(run.listen, port)).await?;
        let registrar =
            Registrar { registration: registration(&run, role, number), way: ways.take(run.register, number) };
        let mut node = Node::new(number, listener.local_addr()?, world.clone(), registrar);
        node.recording.clone_from(&run.record);
        node.names.clone_from(&run.names);
        node.tls.clone_from(&tls);
        node.advertised = run.advertised.get(nodes.len()).copied();
        let node = Arc::new(node);
        tokio::spawn(node.clone().run(listener));
        nodes.push(node);
    }
    world.populate(nodes.clone());
    let proxy = Proxy::new(world);
    let control = TcpListener::bind(run.control).await?;
    // For programs that let the system choose a port.
    writeln!(io::stdout(), "control {}", control.local_addr()?)?;
    io::stdout().flush()?;
    let serving = Server::builder()
        .add_service(
            SimServer::new(Control { nodes, wals, proxy })
                .max_encoding_message_size(roost_core::limits::REPLY_BYTES_MAX),
        )
        .serve_with_incoming(TcpListenerStream::new(control));
    tokio::select! {
        served = serving => served.map_err(io::Error::other),
        reason = shutdown.requested() => {
            tracing::info!(reason, "shutting down");
            Ok(())
        }
    }
}

/// Returns the port of a node; 0 stands for any free port.
fn port(run: &Run, role: Role, number: u32) -> Option<u16> {
    let (first, index) = match role {
        Role::Proxy if run.proxy_port != 0 => {
            (run.proxy_port, number - 1 - run.nodes - run.query_nodes - run.data_nodes)
        }
        _ => (run.port, number - 1),
    };
    if first == 0 { Some(0) } else { first.checked_add(u16::try_from(index).ok()?) }
}

/// Of each node, in the order of their numbers.
fn roles(run: &Run) -> io::Result<Vec<Role>> {
    let counts = [
        (Role::StreamingNode, run.nodes),
        (Role::QueryNode, run.query_nodes),
        (Role::DataNode, run.data_nodes),
        (Role::Proxy, run.proxies),
    ];
    let roles: Vec<Role> = counts.into_iter().flat_map(|(role, count)| (0..count).map(move |_| role)).collect();
    match roles.len() {
        count if (1..=crate::limits::NODES_MAX as usize).contains(&count) => Ok(roles),
        count => {
            Err(io::Error::other(format!("{count} nodes; one process simulates 1 to {}", crate::limits::NODES_MAX)))
        }
    }
}

fn registration(run: &Run, role: Role, number: u32) -> Registration {
    let own = run.node_versions.iter().rfind(|(of, _)| *of == number);
    Registration {
        role,
        version: own.map_or(&run.milvus_version, |(_, version)| version).clone(),
        hostname: "roost-sim".to_owned(),
        labels: run.labels.iter().cloned().collect(),
        capacity: Some(Resources {
            cpu_millis: run.cpu_millis,
            memory_bytes: run.memory_bytes,
            ..Resources::default()
        }),
        ttl_s: run.ttl,
        ..Registration::default()
    }
}

/// Both ways to register; nodes of one kind share their connections.
struct Ways {
    sessions: Coordinators,
    etcd: Arc<Etcd>,
}

impl Ways {
    fn of(run: &Run) -> Self {
        let (endpoints, secret) = (run.etcd_endpoints.clone(), run.secret.clone());
        Ways {
            sessions: Coordinators::new(run.endpoints.clone(), run.secret.as_deref()),
            etcd: Arc::new(Etcd::new(endpoints, secret, run.root_path.clone())),
        }
    }

    fn take(&self, register: Register, number: u32) -> Way {
        let by_session = register == Register::Session || register == Register::Both && number % 2 == 1;
        if by_session { Way::Sessions(self.sessions.clone()) } else { Way::Etcd(self.etcd.clone()) }
    }
}
