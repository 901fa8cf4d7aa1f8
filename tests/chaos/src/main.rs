//! `roost-chaos`: a Jepsen-style test. It runs three real roostd processes under a workload, injects one fault after
//! another, and checks the recorded history. scripts/chaos builds everything that this program needs.
//!
//! [`fault`] defines the faults and picks them from the seed. [`nemesis`] injects them into the [`cluster`] through
//! signals and disks ([`node`]), the network between the processes ([`proxy`]) and [`operator`] commands. [`workload`]
//! contains the clients. [`verify`] and [`workers`] check what must hold after healing, by running the pure functions
//! of [`check`] over the [`history`]. The last two are in this package's library, because the simulation uses them too.
//! [`storage`] checks tables, files and backups, and [`work`] counts successful flushes, imports and similar jobs.
//! [`mutation`] lists the deliberate bugs that test the checkers.
//!
//! [`lifecycle`] is a second test on the same nodes, which simulates years of operating a cluster. [`calls`] is a
//! third, which sends random requests.
//!
//! A seed reproduces the faults and their order, but not the timing of threads and packets.
//!
//! Not covered: torn or reordered writes within synced data, a disk that ignores syncs except in the mutation, and
//! packet loss below TCP (a lost chunk is delivered late, as TCP would deliver it).

mod calls;
mod cluster;
mod ctl;
mod fault;
#[allow(clippy::unwrap_used, reason = "shared with the crash tests")]
#[path = "../../../raft/tests/it/crash/journal.rs"]
mod journal;
mod lifecycle;
mod mutation;
mod nemesis;
mod node;
mod operator;
mod proxy;
mod run;
mod storage;
mod verify;
mod work;
mod workers;
mod workload;

use roost_test_support as support;

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Result, bail};
use clap::Parser;
// Re-exported under the names that this program's modules use.
use roost_chaos::{check, history, request, shim};

use crate::cluster::WalKind;
use crate::fault::Fault;
use crate::mutation::Mutation;
use crate::node::LaunchConfig;
use crate::run::{ChaosOutcome, RunPlan, run};

/// Injects every possible fault into a cluster, and checks what clients observed.
#[derive(Debug, Parser)]
#[command(name = "roost-chaos")]
struct Options {
    /// How long to run.
    #[arg(long, default_value_t = 60)]
    seconds: u64,
    /// Stop after this many faults.
    #[arg(long, default_value_t = u64::MAX, hide_default_value = true)]
    faults: u64,
    /// Only faults whose description contains this text, one after the other.
    #[arg(long, value_name = "TEXT")]
    only: Option<String>,
    /// The kind of log. By default each kind gets a cluster, and half of the time and of the faults.
    #[arg(long, value_enum)]
    wal: Option<WalKind>,
    /// Repeat the faults of another run.
    #[arg(long)]
    seed: Option<u64>,
    /// Run a build with a deliberate error until its checker detects it; may be repeated.
    #[arg(long, value_enum)]
    mutation: Vec<Mutation>,
    /// Test all deliberate errors.
    #[arg(long)]
    mutations: bool,
    /// Random calls of every method at one node, in place of the faults.
    #[arg(long)]
    calls: bool,
    #[command(flatten)]
    lifecycle: lifecycle::LifecycleOptions,
    /// Data directory of the nodes.
    #[arg(long, value_name = "DIRECTORY", default_value_os_t = std::env::temp_dir())]
    data: PathBuf,
    /// The server under test. `roostctl` must be beside it.
    #[arg(long, value_name = "FILE", env = "CHAOS_ROOSTD")]
    roostd: PathBuf,
    /// Directory with the roostd of the last release. The run begins with it and upgrades node by node.
    #[arg(long, value_name = "DIRECTORY", env = "ROOST_RELEASED_PROGRAMS")]
    released: Option<PathBuf>,
    /// Program for simulated worker nodes; without it there are none.
    #[arg(long, value_name = "FILE", env = "CHAOS_ROOST_SIM")]
    roost_sim: Option<PathBuf>,
    /// The compiled `shim.c`.
    #[arg(long, hide = true, env = "CHAOS_SHIM")]
    shim: Option<PathBuf>,
}

#[tokio::main(flavor = "multi_thread", worker_threads = 2)]
async fn main() -> Result<ExitCode> {
    let options = Options::parse();
    let released = options.released.as_ref().map(|programs| programs.join("roostd"));
    if let Some(missing) = released.as_ref().filter(|program| !program.is_file()) {
        bail!("the released program {} does not exist", missing.display());
    }
    let tools = tempfile::tempdir()?;
    let compile = || shim::compile(Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/shim.c")), tools.path());
    let shim = options.shim.clone().map_or_else(compile, Ok)?;
    let seed = options.seed.unwrap_or_else(|| rand::random_range(0..1_000_000_000));
    let roostd = options.roostd.clone();
    let program = LaunchConfig { roostd, shim, mutation: None, trust_clock: false, settings: Vec::new() };
    if options.calls {
        calls::run(program, &options.data, seed, Duration::from_secs(options.seconds)).await?;
        return Ok(ExitCode::SUCCESS);
    }
    if options.lifecycle.is_enabled() {
        let Some(sim) = options.roost_sim else { bail!("--lifecycle needs --roost-sim") };
        let settings = Vec::from_iter(std::env::var("CHAOS_LOG").map(|filter| ("ROOST_LOG_LEVEL", filter)));
        let program = LaunchConfig { mutation: options.lifecycle.fault.clone(), settings, ..program };
        let has_real_nodes = options.lifecycle.real_nodes;
        let tools = lifecycle::TestEnv { program, released, sim, has_real_nodes, data: options.data };
        return lifecycle::run(&options.lifecycle, &tools, seed, Duration::from_secs(options.seconds)).await;
    }
    eprintln!("==> chaos with seed {seed}");
    let plan = |mutation: Option<Mutation>| RunPlan {
        program: LaunchConfig {
            mutation: mutation.map(|mutation| mutation.name().to_owned()),
            trust_clock: mutation == Some(Mutation::TrustClock),
            ..program.clone()
        },
        released: released.clone().filter(|_| mutation.is_none() && options.only.is_none()),
        workers: options.roost_sim.clone(),
        wal: mutation.map_or(WalKind::Woodpecker, Mutation::wal),
        data: options.data.clone(),
        seed,
        duration: Duration::from_secs(options.seconds),
        faults_max: options.faults,
        faults: mutation.map(Mutation::faults).or_else(|| options.only.as_deref().map(Fault::matching)),
    };
    let mutations = if options.mutations { Mutation::ALL.to_vec() } else { options.mutation.clone() };
    if mutations.is_empty() {
        let wals = match (options.wal, &options.roost_sim) {
            (None, Some(_)) => vec![WalKind::Woodpecker, WalKind::Pulsar],
            (wal, _) => vec![wal.unwrap_or(WalKind::Woodpecker)],
        };
        return run_per_wal(&wals, || plan(None)).await;
    }
    let mut missed = 0;
    let mut lines = Vec::new();
    for mutation in mutations {
        eprintln!("==> {mutation}");
        let outcome = run(plan(Some(mutation))).await?;
        if let Some(dir) = &outcome.kept_dir {
            std::fs::remove_dir_all(dir)?;
        }
        let (is_detected, line) = evaluate(mutation, &outcome);
        missed += usize::from(!is_detected);
        lines.push(line);
    }
    for line in lines.iter() {
        println!("{line}");
    }
    println!("chaos: {} of {} mutations detected by their checker — seed {seed}", lines.len() - missed, lines.len());
    Ok(if missed == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Splits the plan's time and faults evenly among the WAL kinds. Only the first run includes the upgrade.
async fn run_per_wal(wals: &[WalKind], plan: impl Fn() -> RunPlan) -> Result<ExitCode> {
    let parts = u32::try_from(wals.len())?;
    for (part, wal) in wals.iter().copied().enumerate() {
        eprintln!("==> {wal}");
        let full = plan();
        let duration = full.duration / parts;
        let faults_max = full.faults_max.div_ceil(parts.into());
        let seed = full.seed;
        let released = full.released.filter(|_| part == 0);
        let outcome = run(RunPlan { wal, duration, faults_max, released, ..full }).await?;
        if let Some(dir) = &outcome.kept_dir {
            eprintln!("    disks and logs are kept in {}", dir.display());
        }
        println!("{}", outcome.summary(seed));
        if !outcome.violations.is_empty() {
            return Ok(ExitCode::FAILURE);
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Returns whether one of its checkers detected the mutation, and a line for the report.
fn evaluate(mutation: Mutation, outcome: &ChaosOutcome) -> (bool, String) {
    let detection = outcome.violations.iter().find(|violation| mutation.detected_by().contains(&violation.checker));
    let line = match (detection, outcome.violations.first()) {
        (Some(violation), _) => format!("detected by `{}`", violation.checker),
        (None, Some(other)) => format!("NOT detected by its checker, but by `{}`", other.checker),
        (None, None) => "NOT DETECTED".to_owned(),
    };
    (detection.is_some(), format!("{mutation:24} {line}, after {} faults", outcome.faults))
}
