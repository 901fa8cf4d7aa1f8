//! The whole process, from the configuration to the exit code.

use std::collections::BTreeMap;
use std::fs::File;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use clap::{CommandFactory, FromArgMatches};
use futures::FutureExt;
use roost_core::VERSION;
use roost_core::admin::{HostNode, VitalsSource, moved};
use roost_core::cluster::data_dir;
use roost_core::cluster::keyring::Keyring;
use roost_core::cluster::replica::{HostReplica, Replica, log_when_removed};
use roost_core::config::{Args, Command, Config, ConfigError, Listen, Overrides, Resolved, Sources};
use roost_core::pb::admin;
use roost_core::process::{boot_id, manuals, shutdown, sockets, supervisor, telemetry};
use roost_core::services::Services;
use roost_core::state::{Roost, invariant};
use roost_core::tls::{Links, TlsError};
use roost_raft::Host;
use roost_raft::error::StartError;
use roost_raft::host::{BatchLimits, DiskFault, HostConfig};
use roost_raft::mutation;
use roost_raft::storage::disk::DiskGuard;
use roost_raft::storage::rocks::RocksBudget;
use roost_raft::types::Member;
use tokio::runtime::{Builder, Handle};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::task::JoinSet;

use super::ingress::MethodsError;
use super::startup::{Startup, raft_services};
use super::watchdog::{RAFT_THREADS, SERVER_THREADS, Watchdog};
use super::{EtcdSettings, Extensions, Listeners, Node, config_command, healing};
use crate::budget::Budget;
use crate::settings::{Base, SettingsUpdater, at_start, check_log, one_line};

/// Exit code for a configuration that cannot be used.
pub(super) const EXIT_CONFIG: u8 = 2;
/// Exit code for a disk that cannot be used. A supervisor restarts the node after neither.
const EXIT_DISK: u8 = 3;
/// How long the process waits for its last tasks.
const END_TIMEOUT: Duration = Duration::from_secs(5);

/// Why the node ended.
#[derive(Debug, thiserror::Error)]
pub(super) enum Error {
    #[error("data directory: {0}")]
    Boot(std::io::Error),
    /// The configuration contradicts what the cluster has stored.
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error(transparent)]
    Start(#[from] StartError),
    #[error(transparent)]
    Server(#[from] super::Error),
    #[error(transparent)]
    Methods(#[from] MethodsError),
    #[error(transparent)]
    Tls(#[from] TlsError),
    #[error("cannot listen for signals: {0}")]
    Signals(std::io::Error),
    #[error("cannot start the watchdog: {0}")]
    Watchdog(std::io::Error),
    /// The running node has found that its disk cannot be used.
    #[error("{1}")]
    Disk(DiskFault, super::Error),
    #[error("stopped before it had joined")]
    Stopped,
}

impl Error {
    pub(super) fn of_running(host: &Host<Roost>, error: super::Error) -> Error {
        match host.disk_fault() {
            Some(fault) => Error::Disk(fault, error),
            None => Error::Server(error),
        }
    }

    fn disk_fault(&self) -> Option<DiskFault> {
        match self {
            Error::Disk(fault, _) => Some(*fault),
            Error::Start(error) => error.disk_fault(),
            _ => None,
        }
    }

    fn exit_code(&self) -> u8 {
        match self {
            Error::Config(_) | Error::Tls(_) => EXIT_CONFIG,
            _ if self.disk_fault().is_some() => EXIT_DISK,
            _ => 1,
        }
    }
}

/// Runs `roostd`.
pub fn main() -> ExitCode {
    main_with(Extensions::default())
}

/// Runs `roostd`, with its flags and its configuration, and with a program's own balancer policies and interceptors.
pub fn main_with(extensions: Extensions) -> ExitCode {
    let args = arguments();
    if let Some(folder) = &args.write_manuals {
        return manuals::write(Args::command(), folder)
            .map_or_else(|error| complain(&error, 1), |()| ExitCode::SUCCESS);
    }
    if let Some(Command::Config(command)) = args.command {
        return config_command::run(command, &args, &extensions);
    }
    let runtime = match Builder::new_multi_thread().thread_name(SERVER_THREADS).enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => return complain(&error, 1),
    };
    // From here on SIGHUP does not end the process, and one that comes during the start is not lost.
    let hangups = match runtime.block_on(async { signal(SignalKind::hangup()) }) {
        Ok(hangups) => hangups,
        Err(error) => return complain(&Error::Signals(error), 1),
    };
    let (base, Resolved { config, warnings, .. }) = match configuration(&args, extensions) {
        Ok(read) => read,
        Err(error) => return complain(&error, EXIT_CONFIG),
    };
    if let Err(error) = telemetry::init(&config.log) {
        return complain(&error, EXIT_CONFIG);
    }
    warnings.iter().for_each(|warning| tracing::warn!("{warning}"));
    stop_when_raft_panics();
    supervisor::raise_open_files_limit();
    let outcome = runtime.block_on(serve(&config, &base, Reloads { args, hangups }));
    let damage = outcome.as_ref().err().filter(|error| error.disk_fault() == Some(DiskFault::Damaged));
    let replaces_itself = || damage.is_some_and(|error| healing::may_give_up_disk(&config, error));
    let decided_early = mutation::active("lead-while-damaged").then(replaces_itself);
    // The wait is necessary. Tasks of open connections hold the database, and RocksDB aborts if it is used or closed
    // while the process is exiting.
    runtime.shutdown_timeout(END_TIMEOUT);
    sockets::shut_down_all();
    if decided_early.unwrap_or_else(replaces_itself) {
        let error = healing::start_empty(&config);
        tracing::error!(%error, "this node cannot replace itself");
    }
    let has_passed = damage.is_some_and(|error| healing::is_readable_again(&config, error));
    if config.ephemeral {
        // The directory was created for this run, and a leftover does no harm.
        let _ = std::fs::remove_dir_all(&config.node.data_dir);
    }
    match outcome {
        Ok(()) | Err(Error::Stopped) => ExitCode::SUCCESS,
        Err(_) if has_passed => complain(&"the disk has failed a read that now succeeds; start this node again", 1),
        Err(error) if config.joins() && error.exit_code() == EXIT_DISK => {
            complain(&format_args!("{error}. With cluster.join, a start on an empty directory is enough"), EXIT_DISK)
        }
        Err(error) => complain(&error, error.exit_code()),
    }
}

fn configuration(args: &Args, extensions: Extensions) -> Result<(Base, Resolved), ConfigError> {
    let base = Base { sources: Sources::of_process(args)?, extensions };
    let resolved = base.resolve(&Overrides::default())?;
    Ok((base, resolved))
}

/// What a node needs to read its files again.
struct Reloads {
    args: Args,
    hangups: Signal,
}

impl Reloads {
    async fn run(mut self, settings: Arc<SettingsUpdater>) {
        while self.hangups.recv().await.is_some() {
            let args = self.args.clone();
            let settings = settings.clone();
            let reading = tokio::task::spawn_blocking(move || settings.reload(Sources::of_process(&args)?));
            match reading.await {
                Ok(Ok(())) => tracing::info!("SIGHUP: the configuration was read again"),
                Ok(Err(error)) => tracing::error!(error = %one_line(&error), "SIGHUP: the settings stay as they are"),
                Err(error) => tracing::error!(%error, "SIGHUP: the settings stay as they are"),
            }
        }
    }
}

fn arguments() -> Args {
    let matches = Args::command().version(crate::BUILD).get_matches();
    Args::from_arg_matches(&matches).unwrap_or_else(|error| error.exit())
}

/// Aborts the process if one of Raft's own threads panics. Otherwise the node would seem to run, while its peers can
/// replace a dead node. The panic of a command only rejects that command.
fn stop_when_raft_panics() {
    let report = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        report(panic);
        if matches!(std::thread::current().name(), Some(RAFT_THREADS | "wal-sync")) && !invariant::catches_panics() {
            std::process::abort();
        }
    }));
}

/// Prints the error in one line on stderr, whatever the log settings.
fn complain(error: &dyn std::fmt::Display, code: u8) -> ExitCode {
    eprintln!("roostd: {error}");
    ExitCode::from(code)
}

/// `config` is the node's own configuration, without the cluster's settings.
async fn serve(config: &Config, base: &Base, reloads: Reloads) -> Result<(), Error> {
    let (_trigger, shutdown) = shutdown::on_signals().map_err(Error::Signals)?;
    let tls = Links::load(&config.tls)?;
    tokio::spawn(tls.clone().follow());
    let listeners = Listeners::bind(&config.listen, &Budget::of(config)).await?.secured(&tls);
    let (_claimed, boot) = claim_data_dir(config).map_err(Error::Boot)?;
    let keyring = Keyring::of(config);
    tokio::spawn(keyring.clone().follow());
    let mut startup = Startup::begin(config, listeners, shutdown.clone());
    let own = startup.locate(config).await?;
    let mut background = JoinSet::new();
    background.spawn(tls.clone().warn_of_refusal(own.peer.clone()));
    let host = startup.start_host(config, &own, host_config(config, &keyring), tls.peer.connector.dial()).await?;
    let replica = Arc::new(HostReplica::new(host.clone()));
    start_watchdog(&host, replica.clone(), &config.listen).map_err(Error::Watchdog)?;
    let config = &at_start(base, config, replica.as_ref());
    check_log(replica.as_ref(), config)?;
    let services = Services::secured(replica, config, boot, keyring.clone(), tls.clone());
    let health = services.health.clone();
    services.metrics.register(|registry| host.register_metrics(registry, move || !health.without_quorum()));
    services.health.await_probe();
    let vitals = VitalsSource { config: services.config.clone(), tls: tls.clone(), health: services.health.clone() };
    let operated = HostNode::new(host.clone(), services.oracle.clone(), services.proposer.clone(), own.clone(), vitals);
    let operated = Arc::new(operated);
    let node = Node::new(services, config, EtcdSettings::of(config, &keyring), operated.clone(), base)?;
    let listeners = startup.finish(&host, &config.listen, &tls).await?;
    tracing::info!(
        node = host.node_id(),
        name = config.node_name(),
        version = VERSION,
        build = crate::BUILD,
        boot,
        client = %config.listen.client,
        internal = %config.listen.internal,
        peer = %config.listen.peer,
        http = %config.listen.http,
        data = %config.node.data_dir.display(),
        "roostd serves"
    );
    background.spawn(reloads.run(node.settings.clone()));
    background.spawn(log_when_removed(host.clone()));
    let contacts = background.spawn_on(host.log_contacts(), host.runtime());
    // The peers may be stopping too, which is no outage.
    background.spawn(super::stopped(&shutdown).map(move |()| contacts.abort()));
    let address = admin::Address { peer: own.peer, client: own.client, internal: own.internal };
    background.spawn(check_own_addresses(config.listen.clone(), address.clone()));
    let fixed = config.cluster.initial_members.iter().map(|listed| &listed.peer);
    let configured = fixed.chain(&config.cluster.join).map(ToString::to_string).collect();
    background.spawn(moved::tell_cluster(operated, node.services.peers.clone(), address, configured));
    let outcome = super::run(node, listeners, raft_services(&host), host.runtime(), &shutdown).await;
    let Err(error) = outcome else { return Ok(()) };
    // A failed node waits for no call: its heartbeats would keep the others from electing a leader.
    if !mutation::active("lead-while-damaged") {
        host.stop_raft().await;
    }
    Err(Error::of_running(&host, error))
}

/// Returns the lock of the directory, and the boot id.
fn claim_data_dir(config: &Config) -> std::io::Result<(File, u64)> {
    let (dir, storage) = (&config.node.data_dir, &config.storage);
    let claimed = data_dir::claim(dir)?;
    DiskGuard::new(dir, storage.min_free_bytes, storage.ballast_bytes).make_room_for_start()?;
    Ok((claimed, boot_id::next(dir)?))
}

fn start_watchdog(host: &Host<Roost>, replica: Arc<dyn Replica>, listen: &Listen) -> std::io::Result<()> {
    let watchdog = Watchdog {
        progress: host.progress(),
        replica: Arc::downgrade(&replica),
        raft_runtime: host.runtime().clone(),
        server_runtime: Handle::current(),
        caller_ports: [listen.client.port(), listen.internal.port()],
    };
    watchdog.start()
}

async fn check_own_addresses(listen: Listen, own: admin::Address) {
    moved::check_own("client", listen.client, &own.client).await;
    moved::check_own("internal", listen.internal, &own.internal).await;
    moved::check_own("peer", listen.peer, &own.peer).await;
}

pub(super) fn member(configured: &roost_core::config::Member) -> Member {
    Member {
        peer: configured.peer.as_str().to_owned(),
        client: configured.client.as_str().to_owned(),
        internal: configured.internal.as_str().to_owned(),
    }
}

fn host_config(config: &Config, keyring: &Keyring) -> HostConfig {
    let initial: BTreeMap<u64, Member> =
        config.cluster.initial_members.iter().map(|listed| (listed.id, member(listed))).collect();
    let bytes = |count: u64| usize::try_from(count).unwrap_or(usize::MAX);
    let (raft, storage) = (&config.raft, &config.storage);
    HostConfig {
        shared_secret: keyring.cluster.clone(),
        replace_after: Duration::from_millis(config.cluster.replace_after_ms),
        heartbeat_ms: raft.heartbeat_ms,
        election_min_ms: raft.election_min_ms,
        election_max_ms: raft.election_max_ms,
        quorum_loss_probe_ms: raft.quorum_loss_probe_ms,
        snapshot_log_bytes: raft.snapshot_log_bytes,
        keep_log_bytes: raft.keep_log_bytes,
        max_proposal_bytes_in_flight: bytes(raft.max_proposal_bytes_in_flight),
        batches: BatchLimits {
            commands_max: raft.batch_commands_max,
            wait_max: Duration::from_millis(raft.batch_wait_max_ms),
        },
        trust_clock: raft.trust_clock,
        apply_version_max: raft.apply_version_max,
        min_free_bytes: storage.min_free_bytes,
        ballast_bytes: storage.ballast_bytes,
        budget: RocksBudget {
            block_cache_bytes: bytes(storage.block_cache_bytes),
            write_buffer_bytes: bytes(storage.write_buffer_bytes),
        },
        ..HostConfig::new(config.node.id, config.node.data_dir.clone(), initial, config.cluster_secret())
    }
}
