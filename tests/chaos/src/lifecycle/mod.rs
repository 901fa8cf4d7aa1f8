//! The life of a cluster: the work of clients and operators, their mistakes, and troubles that last, in seeded order.
//!
//! A run is a list of [`step`]s on a new cluster. Each step checks its own promises at the moment of the answer, and
//! does nothing if it makes no sense where it stands. So any part of a list is a list, and a failing one is shrunk by
//! leaving steps out. `tests/chaos/cases` has such lists.
//!
//! - [`site`]: three nodes with one `cluster.join`; [`world`]: two sites, the simulated nodes and the model;
//! - the steps: [`clients`], [`routines`], [`snapshots`], [`disks`], [`troubles`] and [`handovers`];
//! - [`checks`]: what must hold; [`commands`]: makes sure that no command of `roostctl` is forgotten.

mod checks;
mod clients;
mod commands;
mod disks;
mod handovers;
mod routines;
mod site;
mod snapshots;
mod step;
mod troubles;
mod world;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result};
use futures::StreamExt;
use rand::SeedableRng;
use rand::rngs::StdRng;
use tokio::time::Instant;

use crate::node::Program;
use checks::Broken;
use step::Step;
use world::World;

/// The length of a random run.
const STEPS: usize = 14;
/// The runs that may go on at once. They mostly wait.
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
    /// How long to search for fewer steps that break the same promise.
    #[arg(long, default_value_t = 600)]
    shrink_seconds: u64,
}

impl Options {
    pub fn is_chosen(&self) -> bool {
        self.lifecycle || !self.case.is_empty()
    }
}

/// The programs of a run, and the folder for its disks.
pub struct Tools {
    pub program: Program,
    /// The `roostd` of a release. Without it, the one under test offers an older apply version.
    pub released: Option<PathBuf>,
    pub sim: PathBuf,
    pub data: PathBuf,
}

/// A run that has broken a promise.
struct Failure {
    /// The steps up to the one that failed.
    steps: Vec<Step>,
    broken: Broken,
    kept: PathBuf,
}

pub async fn run(options: &Options, tools: &Tools, seed: u64, lasting: Duration) -> Result<ExitCode> {
    if options.lifecycle {
        commands::check_all_are_known(&tools.program.roostd)?;
    }
    let shrinking = Duration::from_secs(options.shrink_seconds);
    let searching = async { Ok(!options.lifecycle || search(tools, seed, lasting, shrinking).await?) };
    let (failed, has_passed) = tokio::try_join!(run_cases(&options.case, tools), searching)?;
    Ok(if failed == 0 && has_passed { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Returns the number of cases that have failed.
async fn run_cases(files: &[PathBuf], tools: &Tools) -> Result<usize> {
    let run_case = async |file: &PathBuf| {
        let name = file.file_stem().unwrap_or_default().to_string_lossy();
        let steps = step::parse(&std::fs::read_to_string(file)?).with_context(|| format!("in {}", file.display()))?;
        let began = Instant::now();
        let failure = execute(tools, &steps, None).await.with_context(|| format!("in the case {name}"))?;
        match &failure {
            Some(failure) => println!("lifecycle: {name} FAILED: {}; see {}", failure.broken, failure.kept.display()),
            None => println!("lifecycle: {name} passed in {} s", began.elapsed().as_secs()),
        }
        Ok::<_, anyhow::Error>(usize::from(failure.is_some()))
    };
    let outcomes: Vec<_> = futures::stream::iter(files).map(run_case).buffer_unordered(CASES_AT_ONCE).collect().await;
    outcomes.into_iter().sum()
}

/// Makes runs with consecutive seeds until the time is up. Returns whether all have passed.
async fn search(tools: &Tools, first_seed: u64, lasting: Duration, shrinking: Duration) -> Result<bool> {
    let until = Instant::now() + lasting;
    let mut seed = first_seed;
    while Instant::now() < until {
        let steps = step::draw(&mut StdRng::seed_from_u64(seed), STEPS);
        eprintln!("==> lifecycle with seed {seed}: {}", step::listed(&steps, ", "));
        if let Some(failure) = execute(tools, &steps, Some(until)).await? {
            println!("lifecycle: FAILED with seed {seed}: {}; see {}", failure.broken, failure.kept.display());
            let shortest = shrink(tools, failure, Instant::now() + shrinking).await?;
            println!("lifecycle: these steps break it, as a file for --case:\n{}", step::listed(&shortest, "\n"));
            return Ok(false);
        }
        seed += 1;
    }
    println!("lifecycle: {} runs broke no promise — seeds from {first_seed}", seed - first_seed);
    Ok(true)
}

/// Executes the steps on a new cluster, or those that begin before `until`. Then heals it, and checks everything.
async fn execute(tools: &Tools, steps: &[Step], until: Option<Instant>) -> Result<Option<Failure>> {
    let mut world = World::new(tools, steps.first().is_some_and(Step::needs_older_start))?;
    let mut done = Vec::new();
    let running = async {
        world.begin().await?;
        for step in steps.iter().take_while(|_| until.is_none_or(|until| Instant::now() < until)) {
            done.push(*step);
            world.take(*step).await?;
        }
        world.cure_and_check().await
    };
    let Err(error) = running.await else { return Ok(None) };
    let kept = world.keep();
    let broken = error.downcast().with_context(|| format!("the test itself failed; see {}", kept.display()))?;
    Ok(Some(Failure { steps: done, broken, kept }))
}

/// Leaves out ever smaller parts of the steps, as long as the same promise is broken.
async fn shrink(tools: &Tools, failure: Failure, until: Instant) -> Result<Vec<Step>> {
    let mut steps = failure.steps;
    let mut length = steps.len().div_ceil(2);
    while length > 0 {
        let mut start = 0;
        while start < steps.len() && Instant::now() < until {
            let mut fewer = steps.clone();
            fewer.drain(start..steps.len().min(start + length));
            eprintln!("==> trying {}", step::listed(&fewer, ", "));
            let found = execute(tools, &fewer, None).await?;
            found.iter().try_for_each(|found| std::fs::remove_dir_all(&found.kept))?;
            match found.filter(|found| found.broken.promise == failure.broken.promise) {
                Some(found) => steps = found.steps,
                None => start += length,
            }
        }
        length = if length == 1 { 0 } else { length.div_ceil(2) };
    }
    Ok(steps)
}
