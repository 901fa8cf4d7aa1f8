//! The `roostd` entry point: loads the configuration, runs the node, and maps its errors to exit codes.

use std::collections::BTreeMap;
use std::fs::File;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use clap::{CommandFactory, FromArgMatches};
use futures::FutureExt;
use roost_admin::{HostNode, VitalsSource, address_change};
use roost_cluster::data_dir;
use roost_cluster::keyring::Keyring;
use roost_cluster::raft_node::{HostRaftNode, RaftNode, log_when_removed};
use roost_config::{
    Config, ConfigError, ConfigOverrides, ConfigSources, ListenConfig, ResolvedConfig, RoostdArgs, RoostdCommand,
};
use roost_milvus::VERSION;
use roost_milvus::services::NodeServices;
use roost_platform::process::{boot_id, manuals, shutdown, sockets, supervisor, telemetry};
use roost_platform::tls::TlsError;
use roost_raft::Host;
use roost_raft::error::HostStartError;
use roost_raft::host::{BatchLimits, DiskFault, HostConfig};
use roost_raft::injected_bug;
use roost_raft::storage::disk::DiskGuard;
use roost_raft::storage::rocks::RocksBudget;
use roost_raft::types::Member;
use roost_state_machine::pb::admin;
use roost_state_machine::state::Roost;
use roost_state_machine::state::engine::invariant;
use tokio::runtime::{Builder, Handle};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::task::JoinSet;

use super::ingress::MethodTableError;
use super::startup::{Startup, raft_services};
use super::watchdog::{RAFT_THREADS, SERVER_THREADS, Watchdog};
use super::{EtcdSettings, Extensions, Listeners, ServerNode, config_command, healing, peer_link};
use crate::budget::MemoryBudget;
use crate::settings::{BaseConfig, SettingsUpdater, check_wal_kind, format_error, startup_config};

/// Exit code for a configuration that cannot be used.
pub(super) const EXIT_CONFIG: u8 = 2;
/// Exit code for an unusable disk. A supervisor does not restart the node after this code or [`EXIT_CONFIG`].
const EXIT_DISK: u8 = 3;
/// How long the process waits for its last tasks.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, thiserror::Error)]
pub(super) enum ProcessError {
    #[error("data directory: {0}")]
    Boot(std::io::Error),
    /// The configuration contradicts what the cluster has stored.
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error(transparent)]
    Start(#[from] HostStartError),
    #[error(transparent)]
    Server(#[from] super::ServerError),
    #[error(transparent)]
    Methods(#[from] MethodTableError),
    #[error(transparent)]
    Tls(#[from] TlsError),
    #[error("cannot listen for signals: {0}")]
    Signals(std::io::Error),
    #[error("cannot start the watchdog: {0}")]
    Watchdog(std::io::Error),
    /// The running node has found that its disk cannot be used.
    #[error("{1}")]
    Disk(DiskFault, super::ServerError),
    #[error("stopped before it had joined")]
    Stopped,
}

impl ProcessError {
    pub(super) fn from_server(host: &Host<Roost>, error: super::ServerError) -> ProcessError {
        match host.disk_fault() {
            Some(fault) => ProcessError::Disk(fault, error),
            None => ProcessError::Server(error),
        }
    }

    fn disk_fault(&self) -> Option<DiskFault> {
        match self {
            ProcessError::Disk(fault, _) => Some(*fault),
            ProcessError::Start(error) => error.disk_fault(),
            _ => None,
        }
    }

    fn exit_code(&self) -> u8 {
        match self {
            ProcessError::Config(_) | ProcessError::Tls(_) => EXIT_CONFIG,
            _ if self.disk_fault().is_some() => EXIT_DISK,
            _ => 1,
        }
    }
}

/// Runs `roostd`.
pub fn main() -> ExitCode {
    main_with(Extensions::default())
}

/// Runs `roostd` with custom balancer policies and interceptors.
pub fn main_with(extensions: Extensions) -> ExitCode {
    let args = parse_args();
    if let Some(dir) = &args.write_manuals {
        return manuals::write(RoostdArgs::command(), dir).map_or_else(|error| fail(&error, 1), |()| ExitCode::SUCCESS);
    }
    if let Some(RoostdCommand::Config(command)) = args.command {
        return config_command::run(command, &args, &extensions);
    }
    let runtime = match Builder::new_multi_thread().thread_name(SERVER_THREADS).enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => return fail(&error, 1),
    };
    // Install the handler early, so that a SIGHUP during startup neither kills the process nor is lost.
    let hangups = match runtime.block_on(async { signal(SignalKind::hangup()) }) {
        Ok(hangups) => hangups,
        Err(error) => return fail(&ProcessError::Signals(error), 1),
    };
    let (base, ResolvedConfig { config, warnings, .. }) = match load_config(&args, extensions) {
        Ok(read) => read,
        Err(error) => return fail(&error, EXIT_CONFIG),
    };
    if let Err(error) = telemetry::init(&config.log) {
        return fail(&error, EXIT_CONFIG);
    }
    for warning in &warnings {
        tracing::warn!("{warning}");
    }
    abort_on_raft_panic();
    supervisor::raise_open_files_limit();
    let outcome = runtime.block_on(serve(&config, &base, ConfigReloader { args, hangups }));
    let damage = outcome.as_ref().err().filter(|error| error.disk_fault() == Some(DiskFault::Damaged));
    let should_self_heal = || damage.is_some_and(|error| healing::can_discard_data(&config, error));
    // Always `None`, unless a test injects this bug.
    let decided_early = injected_bug::is_active("lead-while-damaged").then(should_self_heal);
    // The wait is necessary. Tasks of open connections hold the database, and RocksDB aborts if it is used or closed
    // while the process is exiting.
    runtime.shutdown_timeout(SHUTDOWN_TIMEOUT);
    sockets::shut_down_all();
    if decided_early.unwrap_or_else(should_self_heal) {
        let error = healing::restart_empty(&config);
        tracing::error!(%error, "this node cannot replace itself");
    }
    let was_transient = damage.is_some_and(|error| healing::is_readable_again(&config, error));
    if config.ephemeral {
        // The directory was created for this run, and a leftover does no harm.
        let _ = std::fs::remove_dir_all(&config.node.data_dir);
    }
    match outcome {
        Ok(()) | Err(ProcessError::Stopped) => ExitCode::SUCCESS,
        Err(_) if was_transient => fail(&"the disk has failed a read that now succeeds; start this node again", 1),
        Err(error) if config.uses_join() && error.exit_code() == EXIT_DISK => {
            fail(&format_args!("{error}. With cluster.join, a start on an empty directory is enough"), EXIT_DISK)
        }
        Err(error) => fail(&error, error.exit_code()),
    }
}

fn load_config(args: &RoostdArgs, extensions: Extensions) -> Result<(BaseConfig, ResolvedConfig), ConfigError> {
    let base = BaseConfig { sources: ConfigSources::from_process(args)?, extensions };
    let resolved = base.resolve(&ConfigOverrides::default())?;
    Ok((base, resolved))
}

/// Reloads the configuration files on SIGHUP.
struct ConfigReloader {
    args: RoostdArgs,
    hangups: Signal,
}

impl ConfigReloader {
    async fn run(mut self, settings: Arc<SettingsUpdater>) {
        while self.hangups.recv().await.is_some() {
            let args = self.args.clone();
            let settings = settings.clone();
            let reading = tokio::task::spawn_blocking(move || settings.reload(ConfigSources::from_process(&args)?));
            match reading.await {
                Ok(Ok(())) => tracing::info!("SIGHUP: the configuration was read again"),
                Ok(Err(error)) => {
                    tracing::error!(error = %format_error(&error), "SIGHUP: the settings stay as they are")
                }
                Err(error) => tracing::error!(%error, "SIGHUP: the settings stay as they are"),
            }
        }
    }
}

fn parse_args() -> RoostdArgs {
    let matches = RoostdArgs::command().version(crate::BUILD).get_matches();
    RoostdArgs::from_arg_matches(&matches).unwrap_or_else(|error| error.exit())
}

/// Aborts the process if a Raft thread panics. Peers can replace a dead node, but not one that only appears to run. A
/// panic while applying a command only rejects that command.
fn abort_on_raft_panic() {
    let default_hook = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        default_hook(panic);
        if matches!(std::thread::current().name(), Some(RAFT_THREADS | "wal-sync")) && !invariant::catches_panics() {
            std::process::abort();
        }
    }));
}

/// Prints the error in one line on stderr, whatever the log settings.
fn fail(error: &dyn std::fmt::Display, code: u8) -> ExitCode {
    eprintln!("roostd: {error}");
    ExitCode::from(code)
}

/// `config` is the node's local configuration, without the replicated cluster settings.
async fn serve(config: &Config, base: &BaseConfig, reloader: ConfigReloader) -> Result<(), ProcessError> {
    let (_trigger, shutdown) = shutdown::on_signals().map_err(ProcessError::Signals)?;
    let keyring = Keyring::from_config(config);
    let tls = peer_link::load_tls(config, &keyring)?;
    tokio::spawn(tls.clone().watch());
    tokio::spawn(peer_link::follow_secrets(tls.clone(), &keyring));
    let budget = MemoryBudget::from_config(config);
    let listeners = Listeners::bind(&config.listen, &budget).await?.with_tls(&tls);
    let (_dir_lock, boot) = claim_data_dir(config).map_err(ProcessError::Boot)?;
    telemetry::outlast_stderr(&config.node.data_dir).map_err(ProcessError::Boot)?;
    tokio::spawn(keyring.clone().watch_files());
    let mut startup = Startup::begin(config, listeners, shutdown.clone());
    let advertised = startup.resolve_addresses(config).await?;
    let mut background = JoinSet::new();
    background.spawn(tls.clone().monitor_own_certificate(advertised.peer.clone()));
    let host = startup
        .start_host(config, &advertised, host_config(config, &keyring), tls.peer.connector.raft_dialer())
        .await?;
    let raft = Arc::new(HostRaftNode::new(host.clone()));
    if config.tls.is_peer_mode_automatic() {
        background.spawn(peer_link::relax_during_upgrade(tls.peer.clone(), raft.clone()));
    }
    start_watchdog(&host, raft.clone(), &config.listen).map_err(ProcessError::Watchdog)?;
    let config = &startup_config(base, config, raft.as_ref());
    check_wal_kind(raft.as_ref(), config)?;
    let services = NodeServices::with_tls(raft, config, boot, keyring.clone(), tls.clone());
    let health = services.health.clone();
    services.metrics.register(|registry| host.register_metrics(registry, move || !health.is_quorum_lost()));
    services.health.require_probe();
    let vitals =
        VitalsSource { budget, config: services.config.clone(), tls: tls.clone(), health: services.health.clone() };
    let host_node =
        HostNode::new(host.clone(), services.oracle.clone(), services.proposer.clone(), advertised.clone(), vitals);
    let host_node = Arc::new(host_node);
    let node = ServerNode::new(services, config, EtcdSettings::from_config(config, &keyring), host_node.clone(), base)?;
    let listeners = startup.finish(&host, &config.listen, &tls).await?;
    log_serving(config, host.node_id(), boot);
    background.spawn(reloader.run(node.settings.clone()));
    background.spawn(log_when_removed(host.clone()));
    let reachability = background.spawn_on(host.log_reachability(), host.runtime());
    // Stop logging unreachable peers on shutdown: they may be stopping too, which is not an outage.
    background.spawn(super::stopped(&shutdown).map(move |()| reachability.abort()));
    let address = admin::Address { peer: advertised.peer, client: advertised.client, internal: advertised.internal };
    background.spawn(check_own_addresses(config.listen.clone(), address.clone()));
    let initial = config.cluster.initial_members.iter().map(|entry| &entry.peer);
    let configured = initial.chain(&config.cluster.join).map(ToString::to_string).collect();
    background.spawn(address_change::publish_addresses(host_node, node.services.peers.clone(), address, configured));
    let outcome = super::run(node, listeners, raft_services(&host), host.runtime(), &shutdown).await;
    let Err(error) = outcome else { return Ok(()) };
    // Stop Raft without draining calls, because a failed node's heartbeats would prevent an election.
    if !injected_bug::is_active("lead-while-damaged") {
        host.stop_raft().await;
    }
    Err(ProcessError::from_server(&host, error))
}

fn log_serving(config: &Config, node: u64, boot: u64) {
    tracing::info!(
        node,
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
}

/// Returns the directory lock and the boot id, which grows with every start and is part of each request id.
fn claim_data_dir(config: &Config) -> std::io::Result<(File, u64)> {
    let dir = &config.node.data_dir;
    let storage = &config.storage;
    let dir_lock = data_dir::claim(dir)?;
    DiskGuard::new(dir, storage.min_free_bytes, storage.ballast_bytes).free_space_for_startup()?;
    Ok((dir_lock, boot_id::next(dir)?))
}

fn start_watchdog(host: &Host<Roost>, raft: Arc<dyn RaftNode>, listen: &ListenConfig) -> std::io::Result<()> {
    let watchdog = Watchdog {
        progress: host.progress(),
        raft: Arc::downgrade(&raft),
        raft_runtime: host.runtime().clone(),
        server_runtime: Handle::current(),
        caller_ports: [listen.client.port(), listen.internal.port()],
    };
    watchdog.start()
}

async fn check_own_addresses(listen: ListenConfig, advertised: admin::Address) {
    address_change::check_advertised("client", listen.client, &advertised.client).await;
    address_change::check_advertised("internal", listen.internal, &advertised.internal).await;
    address_change::check_advertised("peer", listen.peer, &advertised.peer).await;
}

pub(super) fn to_raft_member(configured: &roost_config::MemberConfig) -> Member {
    Member {
        peer: configured.peer.as_str().to_owned(),
        client: configured.client.as_str().to_owned(),
        internal: configured.internal.as_str().to_owned(),
    }
}

fn host_config(config: &Config, keyring: &Keyring) -> HostConfig {
    let initial: BTreeMap<u64, Member> =
        config.cluster.initial_members.iter().map(|entry| (entry.id, to_raft_member(entry))).collect();
    let bytes = |count: u64| usize::try_from(count).unwrap_or(usize::MAX);
    let raft = &config.raft;
    let storage = &config.storage;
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
        trust_clock: raft.trust_clock.unwrap_or(false),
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
