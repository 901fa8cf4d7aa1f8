//! `roost-simulation`: three nodes and their clients in one thread. Disk, network and clocks follow from a seed, so
//! that another run with the same seed shows the same. `scripts/chaos --simulate` builds and runs it.
//!
//! [`node`] is the production host, state machine, peer protocol, proposer and oracle, on an in-memory [`disk`] and on
//! turmoil's network and time. [`client`] and [`load`] are the clients, which speak its [`protocol`]. [`fault`] draws
//! the faults and [`mod@run`] applies them. [`verify`] applies the checkers of roost-chaos to the clients' record.
//! [`farm`] executes each run in a separate process. [`mutation`] lists the deliberate errors that must be detected.
//!
//! Not covered: RocksDB and files (a snapshot in transfer and the mark of synced data are real files, which survive a
//! crash), the listeners of roostd with their forwarding, threads, suspended machines, full or faulty disks.

mod client;
mod disk;
mod farm;
mod fault;
mod load;
mod mutation;
mod node;
mod protocol;
mod run;
mod trace;
mod verify;

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::Result;
use clap::Parser;

use crate::farm::{Farm, Report, Settings};
use crate::mutation::Mutation;
use crate::run::{Plan, run};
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
        println!("{}", serde_json::to_string(&run_here(seed, dir, &options)?)?);
        return Ok(ExitCode::SUCCESS);
    }
    let settings =
        Settings { faults: options.faults, mutation: None, log: options.log.clone(), trace: options.trace.clone() };
    let farm = Farm::new(options.jobs)?;
    let chosen = if options.mutations { Mutation::ALL.to_vec() } else { options.mutation.clone() };
    if !chosen.is_empty() {
        return mutated(&farm, seed, &settings, &chosen);
    }
    let run = |seed| {
        let report = if options.twice { farm.run_twice(seed, &settings) } else { farm.run(seed, &settings) };
        report.inspect(print)
    };
    let reports = farm.run_all(seed..seed.saturating_add(options.seeds), run, |_| false)?;
    let sum = |of: fn(&Report) -> u64| reports.iter().map(of).sum::<u64>();
    let violated: Vec<u64> =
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
        if violated.is_empty() { "no violation".to_owned() } else { format!("VIOLATIONS with seeds {violated:?}") }
    );
    Ok(if violated.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Executes a run in the process that was started for it.
fn run_here(seed: u64, dir: &Path, options: &Options) -> Result<Report> {
    if let Some(filter) = &options.log {
        trace::log(filter)?;
    }
    let trace = if options.trace.is_some() { Trace::keeping_lines() } else { Trace::default() };
    let plan = Plan { seed, faults: options.faults, trace: trace.clone(), dir: dir.to_path_buf() };
    let outcome = run(&plan);
    if let Some(file) = &options.trace {
        std::fs::write(file, trace.lines().join("\n"))?;
    }
    Ok(Report::of(seed, outcome?))
}

/// Prints the result of a run on stderr.
fn print(report: &Report) {
    let Report { seed, answered, open, snapshots, slowest_ms, lasted_ms, .. } = report;
    eprintln!(
        "    seed {seed}: {} faults, {answered} calls answered, {open} open, {snapshots} snapshots, slowest recovery \
         {slowest_ms} ms, {lasted_ms} ms",
        report.faults.len()
    );
    for (checker, what) in &report.violations {
        eprintln!("VIOLATION of `{checker}`, seed {seed}, after {:?}: {what}", report.faults);
        eprintln!("    repeat: scripts/chaos --simulate --seed {seed}");
    }
}

/// Runs seeds with each deliberate error until one of its checkers detects it.
fn mutated(farm: &Farm, seed: u64, settings: &Settings, chosen: &[Mutation]) -> Result<ExitCode> {
    if !cfg!(feature = "mutations") {
        anyhow::bail!("this build has no deliberate errors; build it with the feature `mutations`");
    }
    let mut missed = 0;
    for mutation in chosen {
        let settings = Settings { mutation: Some(*mutation), ..settings.clone() };
        let checkers = mutation.seen_by();
        let finding = |report: &Report| report.violations.iter().find(|(by, _)| checkers.contains(by)).cloned();
        let run = |seed| farm.run(seed, &settings);
        let reports = farm.run_all(seed..seed + MUTATION_SEEDS, run, |report| finding(report).is_some())?;
        let seen = reports.iter().find_map(|report| Some((report.seed, finding(report)?)));
        missed += usize::from(seen.is_none());
        match seen {
            Some((seed, (checker, what))) => {
                eprintln!("    {}, seed {seed}: {what}", mutation.name());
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
    println!("simulation: {} of {} mutations detected", chosen.len() - missed, chosen.len());
    Ok(if missed == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
