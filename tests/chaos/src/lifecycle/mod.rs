//! The lifecycle test: a seeded random sequence of client and operator actions, mistakes and persistent faults.
//!
//! A run executes a list of [`step`]s on a new cluster. Each step checks its guarantees as soon as it gets a response,
//! and is a no-op if its preconditions do not hold. Any subsequence is therefore a valid run, and a failing run is
//! shrunk by removing steps. `tests/chaos/cases` contains saved step lists.
//!
//! - [`runner`]: executes the steps in real or simulated time; [`coverage`]: counts what the runs have hit;
//! - [`site`]: the nodes of one Roost cluster; [`world`]: the cluster, the Milvus nodes and the model;
//! - the steps: [`clients`], [`routines`], [`snapshots`], [`serving`], [`machines`], [`disks`], [`faults`],
//!   [`sorts`], [`storage_v3`], [`problems`] and [`handovers`];
//! - [`checks`]: the guarantees; [`commands`]: checks that every `roostctl` command is covered.

mod checks;
mod clients;
mod commands;
mod coverage;
mod disks;
mod faults;
mod handovers;
mod machines;
mod problems;
mod routines;
mod runner;
mod serving;
mod site;
mod snapshots;
mod sorts;
mod step;
mod storage_v3;
mod undrop;
mod world;

use std::cell::Cell;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result};
use futures::StreamExt;
use tokio::time::Instant;

use crate::node::LaunchConfig;
use coverage::Coverage;
use runner::{RunFailure, Runner};
use step::Step;

/// Number of concurrent real-time runs. They are idle most of the time.
const CONCURRENT_CASES: usize = 3;

#[derive(clap::Args, Debug)]
#[group(skip)]
pub struct LifecycleOptions {
    /// Random steps of clients and operators on two clusters, in place of the faults under load.
    #[arg(long)]
    lifecycle: bool,
    /// Run the steps of these files, one in each line.
    #[arg(long, value_name = "FILE", num_args = 1..)]
    case: Vec<PathBuf>,
    /// Run these steps, which commas separate.
    #[arg(long, env = "CHAOS_STEPS")]
    steps: Option<String>,
    /// How long to search for fewer steps that break the same promise.
    #[arg(long, default_value_t = 600)]
    shrink_seconds: u64,
    /// Make each run under this program, in simulated time.
    #[arg(long, value_name = "FILE")]
    lockstep: Option<PathBuf>,
    /// Make each simulated run twice, and compare their traces.
    #[arg(long, requires = "lockstep")]
    twice: bool,
    /// The number of simulated runs at once; default: the number of cores.
    #[arg(long, requires = "lockstep")]
    jobs: Option<std::num::NonZeroUsize>,
    /// Go on with the next seed after a failure.
    #[arg(long)]
    keep_going: bool,
    /// Put a repaired fault back. Needs a build with the feature `mutations`.
    #[arg(long, env = "CHAOS_FAULT", value_parser = FAULTS)]
    pub fault: Option<String>,
    /// The program of --roost-sim runs real Milvus nodes.
    #[arg(long, conflicts_with = "lockstep")]
    pub real_nodes: bool,
}

const FAULTS: [&str; 11] = [
    "keep-callers",
    "lead-while-damaged",
    "ignore-bad-sector",
    "undrop-on-used-pchannel",
    "refuse-early-ack",
    "give-up-served-load",
    "await-all-replicas",
    "starve-busy-delegator",
    "describe-behind-alter",
    "growing-from-zero",
    "reset-load-timer",
];

impl LifecycleOptions {
    pub fn is_enabled(&self) -> bool {
        self.lifecycle || self.has_explicit_steps() || self.lockstep.is_some()
    }

    fn has_explicit_steps(&self) -> bool {
        !self.case.is_empty() || self.steps.is_some()
    }

    fn simulated_jobs(&self) -> Option<usize> {
        let jobs = self.jobs.or_else(|| std::thread::available_parallelism().ok());
        jobs.filter(|_| self.lockstep.is_some()).map(usize::from)
    }
}

/// The binaries that a run uses, and its data directory.
pub struct TestEnv {
    pub program: LaunchConfig,
    /// A released `roostd`. If unset, the binary under test stands in by advertising an older apply version.
    pub released: Option<PathBuf>,
    pub sim: PathBuf,
    pub has_real_nodes: bool,
    pub data: PathBuf,
}

pub async fn run(options: &LifecycleOptions, env: &TestEnv, seed: u64, duration: Duration) -> Result<ExitCode> {
    checks::choose_timeouts(env);
    if runner::is_simulated() {
        return runner::report_to_parent(env, &step::parse(options.steps.as_deref().unwrap_or_default())?).await;
    }
    let runner = Runner { env, lockstep: options.lockstep.as_deref(), run_twice: options.twice };
    let should_search = options.lifecycle || !options.has_explicit_steps();
    if should_search {
        commands::check_all_covered(&env.program.roostd)?;
    }
    let random_runs = async { if should_search { search(options, &runner, seed, duration).await } else { Ok(0) } };
    let failed = tokio::try_join!(run_cases(options, &runner, seed), random_runs)?;
    Ok(if failed == (0, 0) { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Returns the number of cases that have failed.
async fn run_cases(options: &LifecycleOptions, runner: &Runner<'_>, first_seed: u64) -> Result<usize> {
    let mut cases = Vec::from_iter(options.steps.clone().map(|text| ("the steps".to_owned(), text)));
    for file in &options.case {
        let text = std::fs::read_to_string(file).with_context(|| format!("reading {}", file.display()))?;
        cases.push((file.file_stem().unwrap_or_default().to_string_lossy().into_owned(), text));
    }
    let run_case = async |((name, text), seed): ((String, String), u64)| {
        let steps = step::parse(&text).with_context(|| format!("in {name}"))?;
        let outcome = runner.execute(seed, &steps, None).await?;
        println!("lifecycle: {name}: {outcome}");
        for failure in outcome.failure.iter() {
            println!("{}", runner.repro_command(seed, &failure.steps));
        }
        Ok::<_, anyhow::Error>(usize::from(outcome.failure.is_some()))
    };
    let jobs = options.simulated_jobs().unwrap_or(if options.real_nodes { 1 } else { CONCURRENT_CASES });
    let runs = futures::stream::iter(cases.into_iter().zip(first_seed..)).map(run_case).buffer_unordered(jobs);
    runs.collect::<Vec<_>>().await.into_iter().sum()
}

/// Runs consecutive seeds until their total run time reaches `duration`. Returns the number of failed runs.
async fn search(options: &LifecycleOptions, runner: &Runner<'_>, first_seed: u64, duration: Duration) -> Result<usize> {
    let started = Instant::now();
    let run_time = Cell::new(Duration::ZERO);
    let run_seed =
        async |seed| (seed, runner.execute(seed, &step::generate(seed), started.checked_add(duration)).await);
    let seeds = (first_seed..).take_while(|_| run_time.get() < duration);
    let mut runs = futures::stream::iter(seeds).map(run_seed).buffer_unordered(options.simulated_jobs().unwrap_or(1));
    let mut coverage = Coverage::from_sources()?;
    let mut count = 0;
    let mut failures = Vec::new();
    while (failures.is_empty() || options.keep_going)
        && let Some((seed, outcome)) = runs.next().await
    {
        let outcome = outcome?;
        println!("lifecycle: seed {seed}: {outcome}");
        count += 1;
        run_time.update(|run_time| run_time + outcome.lasted);
        coverage.add(&outcome.reached);
        failures.extend(outcome.failure.map(|failure| (seed, failure)));
    }
    drop(runs);
    coverage.report(&runner.env.data.join(format!("roost-coverage-{first_seed}.txt")))?;
    let failed = failures.len();
    let run_time = run_time.get().as_secs();
    let wall_time = started.elapsed().as_secs();
    println!(
        "lifecycle: {failed} of {count} runs from seed {first_seed} failed; their {run_time} s took {wall_time} s"
    );
    for (seed, failure) in failures {
        let shortest = shrink(runner, seed, failure, Duration::from_secs(options.shrink_seconds)).await?;
        println!("lifecycle: this repeats the failure:\n{}", runner.repro_command(seed, &shortest));
    }
    Ok(failed)
}

/// Minimizes a failing run by removing ever smaller chunks of steps, as long as the same promise is violated.
async fn shrink(runner: &Runner<'_>, seed: u64, failure: RunFailure, duration: Duration) -> Result<Vec<Step>> {
    let started = Instant::now();
    let mut steps = failure.steps.clone();
    let mut length = steps.len().div_ceil(2);
    while length > 0 {
        let mut start = 0;
        while start < steps.len() && started.elapsed() < duration {
            let mut candidate = steps.clone();
            candidate.drain(start..steps.len().min(start + length));
            eprintln!("==> trying {}", step::format_list(&candidate));
            let retry = runner.execute(seed, &candidate, None).await?.failure;
            retry.iter().filter_map(|retry| retry.kept.as_ref()).try_for_each(std::fs::remove_dir_all)?;
            match retry.filter(|retry| retry.promise() == failure.promise()) {
                Some(retry) => steps = retry.steps,
                None => start += length,
            }
        }
        length = if length == 1 { 0 } else { length.div_ceil(2) };
    }
    Ok(steps)
}
