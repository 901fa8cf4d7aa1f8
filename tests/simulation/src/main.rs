//! `roost-simulation`: a deterministic simulation of three nodes and their clients in one thread. A seed determines the
//! disks, network and clocks, so it reproduces a run exactly. `scripts/chaos --simulate` builds and runs it.
//!
//! [`node`] runs the production Raft host, state machine, peer protocol, proposer and TSO on an in-memory [`disk`] and
//! on turmoil's network and time. [`client`] and [`workload`] are the clients, which speak [`protocol`]. [`fault`]
//! picks the faults and [`mod@run`] injects them. [`verify`] runs the checkers of roost-chaos on the client history.
//! [`launcher`] executes each run in a separate process. [`mutation`] lists the deliberate bugs that must be detected.
//!
//! Not covered: RocksDB and files (a snapshot in transfer and the sync marker are real files, which survive a crash),
//! roostd's listeners and request forwarding, threads, suspended machines, and full or faulty disks.

mod client;
mod disk;
mod fault;
mod launcher;
mod mutation;
mod node;
mod protocol;
mod run;
mod trace;
mod verify;
mod workload;

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::Result;
use clap::Parser;

use crate::launcher::{Launcher, RunReport, RunSettings};
use crate::mutation::Mutation;
use crate::run::{RunPlan, run};
use crate::trace::Trace;

/// Number of seeds after which an undetected mutation is abandoned.
const MUTATION_SEEDS: u64 = 60;

/// Injects faults into a simulated cluster, and checks what its clients observed.
#[derive(Debug, Parser)]
#[command(name = "roost-simulation")]
struct Options {
    /// Run this seed, which repeats the run exactly; default: random.
    #[arg(long)]
    seed: Option<u64>,
    /// Number of consecutive seeds.
    #[arg(long, default_value_t = 1)]
    seeds: u64,
    /// Number of faults in each run.
    #[arg(long, default_value_t = 8)]
    faults: u64,
    /// Number of concurrent runs; default: the number of cores.
    #[arg(long)]
    jobs: Option<usize>,
    /// Run each seed twice and compare everything that happened.
    #[arg(long)]
    twice: bool,
    /// Log of the nodes on stderr, with virtual times: tracing directives such as info,roost_raft=debug.
    #[arg(long, value_name = "FILTER")]
    log: Option<String>,
    /// Write a line-by-line trace to this file.
    #[arg(long, value_name = "FILE")]
    trace: Option<PathBuf>,
    /// Make a deliberate error and run seeds until its checker detects it. Needs a build with the feature `mutations`.
    #[arg(long, value_enum)]
    mutation: Vec<Mutation>,
    /// Test all deliberate errors.
    #[arg(long)]
    mutations: bool,
    /// Marks the process that executes a single run.
    #[arg(long, hide = true, value_name = "DIRECTORY")]
    run_in: Option<PathBuf>,
}

fn main() -> Result<ExitCode> {
    let options = Options::parse();
    let seed = options.seed.unwrap_or_else(|| rand::random_range(0..1_000_000_000));
    if let Some(dir) = &options.run_in {
        println!("{}", serde_json::to_string(&run_in_process(seed, dir, &options)?)?);
        return Ok(ExitCode::SUCCESS);
    }
    let settings =
        RunSettings { faults: options.faults, mutation: None, log: options.log.clone(), trace: options.trace.clone() };
    let launcher = Launcher::new(options.jobs)?;
    let mutations = if options.mutations { Mutation::ALL.to_vec() } else { options.mutation.clone() };
    if !mutations.is_empty() {
        return run_mutations(&launcher, seed, &settings, &mutations);
    }
    let run = |seed| {
        let report = if options.twice { launcher.run_twice(seed, &settings) } else { launcher.run(seed, &settings) };
        report.inspect(print_report)
    };
    let reports = launcher.run_all(seed..seed.saturating_add(options.seeds), run, |_| false)?;
    let sum = |field: fn(&RunReport) -> u64| reports.iter().map(field).sum::<u64>();
    let failed_seeds: Vec<u64> =
        reports.iter().filter(|report| !report.violations.is_empty()).map(|report| report.seed).collect();
    println!(
        "simulation: {} seeds from {seed}, {} faults, {} calls answered, {} left open, {} snapshots installed, slowest \
         recovery {} ms, {} s of virtual time, {} histories too long to decide: {}",
        reports.len(),
        sum(|report| report.faults.len() as u64),
        sum(|report| report.answered),
        sum(|report| report.open),
        sum(|report| report.snapshots),
        reports.iter().map(|report| report.slowest_ms).max().unwrap_or(0),
        sum(|report| report.lasted_ms) / 1000,
        sum(|report| report.undecided),
        if failed_seeds.is_empty() {
            "no violation".to_owned()
        } else {
            format!("VIOLATIONS with seeds {failed_seeds:?}")
        }
    );
    Ok(if failed_seeds.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Executes a run in the process that was started for it.
fn run_in_process(seed: u64, dir: &Path, options: &Options) -> Result<RunReport> {
    if let Some(filter) = &options.log {
        trace::init_logging(filter)?;
    }
    let trace = if options.trace.is_some() { Trace::with_lines() } else { Trace::default() };
    let plan = RunPlan { seed, faults: options.faults, trace: trace.clone(), dir: dir.to_path_buf() };
    let outcome = run(&plan);
    if let Some(file) = &options.trace {
        std::fs::write(file, trace.lines().join("\n"))?;
    }
    Ok(RunReport::new(seed, outcome?))
}

/// Prints the result of a run on stderr.
fn print_report(report: &RunReport) {
    let RunReport { seed, answered, open, snapshots, slowest_ms, lasted_ms, .. } = report;
    eprintln!(
        "    seed {seed}: {} faults, {answered} calls answered, {open} open, {snapshots} snapshots, slowest recovery \
         {slowest_ms} ms, {lasted_ms} ms",
        report.faults.len()
    );
    for (checker, message) in &report.violations {
        eprintln!("VIOLATION of `{checker}`, seed {seed}, after {:?}: {message}", report.faults);
        eprintln!("    repeat: scripts/chaos --simulate --seed {seed}");
    }
}

/// For each mutation, runs seeds until one of its checkers detects it.
fn run_mutations(launcher: &Launcher, seed: u64, settings: &RunSettings, mutations: &[Mutation]) -> Result<ExitCode> {
    if !cfg!(feature = "mutations") {
        anyhow::bail!("this build has no deliberate errors; build it with the feature `mutations`");
    }
    let mut missed = 0;
    for mutation in mutations {
        let settings = RunSettings { mutation: Some(*mutation), ..settings.clone() };
        let checkers = mutation.detected_by();
        let find_violation =
            |report: &RunReport| report.violations.iter().find(|(checker, _)| checkers.contains(checker)).cloned();
        let run = |seed| launcher.run(seed, &settings);
        let reports = launcher.run_all(seed..seed + MUTATION_SEEDS, run, |report| find_violation(report).is_some())?;
        let detection = reports.iter().find_map(|report| Some((report.seed, find_violation(report)?)));
        missed += usize::from(detection.is_none());
        match detection {
            Some((seed, (checker, message))) => {
                eprintln!("    {}, seed {seed}: {message}", mutation.name());
                println!(
                    "{:24} detected by `{checker}` with seed {seed}, after {} seeds",
                    mutation.name(),
                    reports.len()
                );
            }
            None => {
                let others: Vec<_> = reports.iter().flat_map(|report| &report.violations).take(3).collect();
                println!("{:24} NOT DETECTED in {} seeds; others: {others:?}", mutation.name(), reports.len());
            }
        }
    }
    println!("simulation: {} of {} mutations detected", mutations.len() - missed, mutations.len());
    Ok(if missed == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
