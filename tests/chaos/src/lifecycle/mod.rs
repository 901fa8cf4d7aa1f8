//! The life of a cluster: the work of clients and operators, their mistakes, and troubles that last, in seeded order.
//!
//! A run is a list of [`step`]s on a new cluster. Each step checks its own promises at the moment of the answer, and
//! does nothing if it makes no sense where it stands. So any part of a list is a list, and a failing one is shrunk by
//! leaving steps out. `tests/chaos/cases` has such lists.
//!
//! - [`runner`]: takes the steps in real or in simulated time; [`coverage`]: counts what the runs have reached;
//! - [`site`]: the nodes with one `cluster.join`; [`world`]: two sites, Milvus' nodes and the model;
//! - the steps: [`clients`], [`routines`], [`snapshots`], [`serving`], [`machines`], [`disks`], [`troubles`],
//!   [`problems`] and [`handovers`];
//! - [`checks`]: what must hold; [`commands`]: makes sure that no command of `roostctl` is forgotten.

mod checks;
mod clients;
mod commands;
mod coverage;
mod disks;
mod handovers;
mod machines;
mod problems;
mod routines;
mod runner;
mod serving;
mod site;
mod snapshots;
mod step;
mod troubles;
mod world;

use std::cell::Cell;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result};
use futures::StreamExt;
use tokio::time::Instant;

use crate::node::Program;
use coverage::Coverage;
use runner::{Failure, Runner};
use step::Step;

/// The runs in real time that may go on at once. They mostly wait.
const CASES_AT_ONCE: usize = 3;

#[derive(clap::Args, Debug)]
#[group(skip)]
pub struct Options {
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

impl Options {
    pub fn is_chosen(&self) -> bool {
        self.lifecycle || self.has_given_steps() || self.lockstep.is_some()
    }

    fn has_given_steps(&self) -> bool {
        !self.case.is_empty() || self.steps.is_some()
    }

    fn simulated_jobs(&self) -> Option<usize> {
        let jobs = self.jobs.or_else(|| std::thread::available_parallelism().ok());
        jobs.filter(|_| self.lockstep.is_some()).map(usize::from)
    }
}

/// The programs of a run, and the folder for its disks.
pub struct Tools {
    pub program: Program,
    /// The `roostd` of a release. Without it, the one under test offers an older apply version.
    pub released: Option<PathBuf>,
    pub sim: PathBuf,
    pub has_real_nodes: bool,
    pub data: PathBuf,
}

pub async fn run(options: &Options, tools: &Tools, seed: u64, lasting: Duration) -> Result<ExitCode> {
    checks::choose_timeouts(tools);
    if runner::is_simulated() {
        return runner::report_to_parent(tools, &step::parse(options.steps.as_deref().unwrap_or_default())?).await;
    }
    let runner = Runner { tools, lockstep: options.lockstep.as_deref(), repeats: options.twice };
    let searches = options.lifecycle || !options.has_given_steps();
    if searches {
        commands::check_all_are_known(&tools.program.roostd)?;
    }
    let searching = async { if searches { search(options, &runner, seed, lasting).await } else { Ok(0) } };
    let failed = tokio::try_join!(run_cases(options, &runner, seed), searching)?;
    Ok(if failed == (0, 0) { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Returns the number of cases that have failed.
async fn run_cases(options: &Options, runner: &Runner<'_>, first_seed: u64) -> Result<usize> {
    let mut cases = Vec::from_iter(options.steps.clone().map(|text| ("the steps".to_owned(), text)));
    for file in &options.case {
        let text = std::fs::read_to_string(file).with_context(|| format!("reading {}", file.display()))?;
        cases.push((file.file_stem().unwrap_or_default().to_string_lossy().into_owned(), text));
    }
    let run_case = async |((name, text), seed): ((String, String), u64)| {
        let steps = step::parse(&text).with_context(|| format!("in {name}"))?;
        let outcome = runner.execute(seed, &steps, None).await?;
        println!("lifecycle: {name}: {outcome}");
        outcome.failure.iter().for_each(|failure| println!("{}", runner.command(seed, &failure.steps)));
        Ok::<_, anyhow::Error>(usize::from(outcome.failure.is_some()))
    };
    let jobs = options.simulated_jobs().unwrap_or(if options.real_nodes { 1 } else { CASES_AT_ONCE });
    let runs = futures::stream::iter(cases.into_iter().zip(first_seed..)).map(run_case).buffer_unordered(jobs);
    runs.collect::<Vec<_>>().await.into_iter().sum()
}

/// Begins runs with consecutive seeds until these have lasted long enough. Returns the number that have failed.
async fn search(options: &Options, runner: &Runner<'_>, first_seed: u64, lasting: Duration) -> Result<usize> {
    let (began, lasted) = (Instant::now(), Cell::new(Duration::ZERO));
    let run_seed = async |seed| (seed, runner.execute(seed, &step::draw(seed), began.checked_add(lasting)).await);
    let seeds = (first_seed..).take_while(|_| lasted.get() < lasting);
    let mut runs = futures::stream::iter(seeds).map(run_seed).buffer_unordered(options.simulated_jobs().unwrap_or(1));
    let (mut coverage, mut count, mut failures) = (Coverage::of_sources()?, 0, Vec::new());
    while (failures.is_empty() || options.keep_going)
        && let Some((seed, outcome)) = runs.next().await
    {
        let outcome = outcome?;
        println!("lifecycle: seed {seed}: {outcome}");
        count += 1;
        lasted.update(|lasted| lasted + outcome.lasted);
        coverage.add(&outcome.reached);
        failures.extend(outcome.failure.map(|failure| (seed, failure)));
    }
    drop(runs);
    coverage.report(&runner.tools.data.join(format!("roost-coverage-{first_seed}.txt")))?;
    let (failed, lasted, took) = (failures.len(), lasted.get().as_secs(), began.elapsed().as_secs());
    println!("lifecycle: {failed} of {count} runs from seed {first_seed} failed; their {lasted} s took {took} s");
    for (seed, failure) in failures {
        let shortest = shrink(runner, seed, failure, Duration::from_secs(options.shrink_seconds)).await?;
        println!("lifecycle: this repeats the failure:\n{}", runner.command(seed, &shortest));
    }
    Ok(failed)
}

/// Leaves out ever smaller parts of the steps, as long as the same promise is broken.
async fn shrink(runner: &Runner<'_>, seed: u64, failure: Failure, lasting: Duration) -> Result<Vec<Step>> {
    let (began, mut steps) = (Instant::now(), failure.steps.clone());
    let mut length = steps.len().div_ceil(2);
    while length > 0 {
        let mut start = 0;
        while start < steps.len() && began.elapsed() < lasting {
            let mut fewer = steps.clone();
            fewer.drain(start..steps.len().min(start + length));
            eprintln!("==> trying {}", step::listed(&fewer));
            let found = runner.execute(seed, &fewer, None).await?.failure;
            found.iter().filter_map(|found| found.kept.as_ref()).try_for_each(std::fs::remove_dir_all)?;
            match found.filter(|found| found.promise() == failure.promise()) {
                Some(found) => steps = found.steps,
                None => start += length,
            }
        }
        length = if length == 1 { 0 } else { length.div_ceil(2) };
    }
    Ok(steps)
}
