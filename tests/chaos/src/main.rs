//! `roost-chaos`: three real roostd processes, a load that records its observations, one fault after the other, and
//! checkers for the record. scripts/chaos builds everything that this program needs.
//!
//! [`fault`] defines the faults and draws them from the seed. [`strike`] applies them to the [`cluster`]: with signals
//! and disks ([`node`]), the network between the processes ([`proxy`]) and commands of an [`operator`]. [`load`]
//! contains the clients. [`verify`] and [`workers`] check what must hold after the healing, with the pure functions of
//! [`check`] over the [`history`]. Those two modules are this package's library, because the simulation uses them too.
//! [`stored`] checks tables, files and backups, and [`work`] counts what was done with rows and files.
//! [`mutation`] lists the deliberate errors that test the checkers.
//!
//! [`lifecycle`] is a second test with the same nodes, whose steps are those of an operator's years with a cluster.
//! [`calls`] is a third, which sends random requests.
//!
//! A seed repeats the faults and their order, but not the timing of threads and packets.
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
mod load;
mod mutation;
mod node;
mod operator;
mod proxy;
mod run;
mod stored;
mod strike;
mod verify;
mod work;
mod workers;

use roost_test_support as support;

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Result, bail};
use clap::Parser;
// Re-exported under the names that this program's modules use.
use roost_chaos::{check, history, request, shim};

use crate::cluster::Wal;
use crate::fault::Fault;
use crate::mutation::Mutation;
use crate::node::Program;
use crate::run::{Outcome, Plan, run};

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
    wal: Option<Wal>,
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
    lifecycle: lifecycle::Options,
    /// Data directory of the nodes.
    #[arg(long, value_name = "DIRECTORY", default_value_os_t = std::env::temp_dir())]
    data: PathBuf,
    /// The server under test. `roostctl` must be beside it.
    #[arg(long, value_name = "FILE", env = "CHAOS_ROOSTD")]
    roostd: PathBuf,
    /// Directory with the roostd of a released version. The run begins with it and upgrades node by node.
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
    let program = Program { roostd, shim, mutation: None, trust_clock: false, settings: Vec::new() };
    if options.calls {
        calls::run(program, &options.data, seed, Duration::from_secs(options.seconds)).await?;
        return Ok(ExitCode::SUCCESS);
    }
    if options.lifecycle.is_chosen() {
        let Some(sim) = options.roost_sim else { bail!("--lifecycle needs --roost-sim") };
        let settings = Vec::from_iter(std::env::var("CHAOS_LOG").map(|filter| ("ROOST_LOG_LEVEL", filter)));
        let program = Program { mutation: options.lifecycle.fault.clone(), settings, ..program };
        let has_real_nodes = options.lifecycle.real_nodes;
        let tools = lifecycle::Tools { program, released, sim, has_real_nodes, data: options.data };
        return lifecycle::run(&options.lifecycle, &tools, seed, Duration::from_secs(options.seconds)).await;
    }
    eprintln!("==> chaos with seed {seed}");
    let plan = |mutation: Option<Mutation>| Plan {
        program: Program {
            mutation: mutation.map(|mutation| mutation.name().to_owned()),
            trust_clock: mutation == Some(Mutation::TrustClock),
            ..program.clone()
        },
        released: released.clone().filter(|_| mutation.is_none() && options.only.is_none()),
        workers: options.roost_sim.clone(),
        wal: mutation.map_or(Wal::Woodpecker, Mutation::wal),
        data: options.data.clone(),
        seed,
        lasting: Duration::from_secs(options.seconds),
        faults_max: options.faults,
        faults: mutation.map(Mutation::faults).or_else(|| options.only.as_deref().map(Fault::described)),
    };
    let chosen = if options.mutations { Mutation::ALL.to_vec() } else { options.mutation.clone() };
    if chosen.is_empty() {
        let wals = match (options.wal, &options.roost_sim) {
            (None, Some(_)) => vec![Wal::Woodpecker, Wal::Pulsar],
            (wal, _) => vec![wal.unwrap_or(Wal::Woodpecker)],
        };
        return run_each(&wals, || plan(None)).await;
    }
    let mut unseen = 0;
    let mut lines = Vec::new();
    for mutation in chosen {
        eprintln!("==> {mutation}");
        let outcome = run(plan(Some(mutation))).await?;
        if let Some(kept) = &outcome.kept {
            std::fs::remove_dir_all(kept)?;
        }
        let (seen, line) = verdict(mutation, &outcome);
        unseen += usize::from(!seen);
        lines.push(line);
    }
    lines.iter().for_each(|line| println!("{line}"));
    println!("chaos: {} of {} mutations detected by their checker — seed {seed}", lines.len() - unseen, lines.len());
    Ok(if unseen == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Divides a plan among these kinds of log. Only the first part begins with an upgrade.
async fn run_each(wals: &[Wal], plan: impl Fn() -> Plan) -> Result<ExitCode> {
    let parts = u32::try_from(wals.len())?;
    for (part, wal) in wals.iter().copied().enumerate() {
        eprintln!("==> {wal}");
        let whole = plan();
        let (lasting, faults_max, seed) = (whole.lasting / parts, whole.faults_max.div_ceil(parts.into()), whole.seed);
        let released = whole.released.filter(|_| part == 0);
        let outcome = run(Plan { wal, lasting, faults_max, released, ..whole }).await?;
        if let Some(kept) = &outcome.kept {
            eprintln!("    disks and logs are kept in {}", kept.display());
        }
        println!("{}", outcome.summary(seed));
        if !outcome.violations.is_empty() {
            return Ok(ExitCode::FAILURE);
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Returns whether one of its checkers detected the mutation, and a line for the report.
fn verdict(mutation: Mutation, outcome: &Outcome) -> (bool, String) {
    let by = outcome.violations.iter().find(|violation| mutation.seen_by().contains(&violation.checker));
    let line = match (by, outcome.violations.first()) {
        (Some(violation), _) => format!("detected by `{}`", violation.checker),
        (None, Some(other)) => format!("NOT detected by its checker, but by `{}`", other.checker),
        (None, None) => "NOT DETECTED".to_owned(),
    };
    (by.is_some(), format!("{mutation:24} {line}, after {} faults", outcome.faults))
}
