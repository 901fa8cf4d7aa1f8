//! The search: makes the runs of consecutive seeds or of given plans, counts what they reach, and shrinks a plan that
//! fails.

mod coverage;
pub mod simulation;

use std::collections::BTreeMap;
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use futures::{StreamExt, stream};

use crate::plan::{Limits, Plan};
use crate::run::{Failure, Outcome};
use crate::site::Programs;
use crate::users::operator::commands;
use coverage::Coverage;

#[derive(clap::Args, Debug)]
#[group(skip)]
pub struct Options {
    /// The seed of the first run; the default is random.
    #[arg(long)]
    pub seed: Option<u64>,
    /// Begin no run after this much real time.
    #[arg(long, default_value_t = 1.0)]
    minutes: f64,
    /// Make this many runs, however long they take.
    #[arg(long)]
    runs: Option<u64>,
    /// The longest plan. The default is four hours in simulated time, and three minutes in real time.
    #[arg(long)]
    run_seconds: Option<f64>,
    /// Run these plans in place of random ones.
    #[arg(long, value_name = "FILE", num_args = 1..)]
    case: Vec<PathBuf>,
    /// Only print the plan of the seed.
    #[arg(long)]
    print: bool,
    /// Make each run under this program, in simulated time.
    #[arg(long, value_name = "FILE")]
    lockstep: Option<PathBuf>,
    /// Make each run twice, and compare their traces.
    #[arg(long, requires = "lockstep")]
    twice: bool,
    /// The number of runs at once; default: the number of cores.
    #[arg(long, requires = "lockstep")]
    jobs: Option<NonZeroUsize>,
    /// Go on with the next seed after a failure.
    #[arg(long)]
    keep_going: bool,
    /// How long to search for a smaller plan that breaks the same promise.
    #[arg(long, default_value_t = 0)]
    shrink_seconds: u64,
}

pub struct Search<'s> {
    pub options: &'s Options,
    pub programs: &'s Programs,
    pub data: &'s Path,
}

impl Search<'_> {
    /// Returns the number of failed runs.
    pub async fn run(&self, first_seed: u64) -> Result<usize> {
        let Options { case, runs, minutes, .. } = self.options;
        if self.options.print {
            print!("{}", self.draw(first_seed));
            return Ok(0);
        }
        if !case.is_empty() {
            let read = |file: &PathBuf| -> Result<_> {
                Ok((file.display().to_string(), first_seed, Plan::parse(&std::fs::read_to_string(file)?)?))
            };
            let cases = case.iter().map(|file| read(file).with_context(|| format!("reading {}", file.display())));
            return self.run_all(cases.collect::<Result<Vec<_>>>()?.into_iter()).await;
        }
        commands::check_all_covered(&self.programs.roostd)?;
        let started = Instant::now();
        let goes_on =
            |seed: &u64| runs.map_or(started.elapsed().as_secs_f64() < minutes * 60.0, |runs| seed - first_seed < runs);
        self.run_all((first_seed..).take_while(goes_on).map(|seed| (format!("seed {seed}"), seed, self.draw(seed))))
            .await
    }

    fn draw(&self, seed: u64) -> Plan {
        let is_in_real_time = self.options.lockstep.is_none();
        let seconds = self.options.run_seconds.unwrap_or(if is_in_real_time { 180.0 } else { 14_400.0 });
        Plan::draw(seed, &Limits { seconds, is_in_real_time, has_real_nodes: self.programs.has_real_nodes })
    }

    async fn run_all(&self, plans: impl Iterator<Item = (String, u64, Plan)>) -> Result<usize> {
        let started = Instant::now();
        let cores = self.options.jobs.or_else(|| std::thread::available_parallelism().ok());
        let jobs = cores.filter(|_| self.options.lockstep.is_some()).map_or(1, usize::from);
        let execute = async |(name, seed, plan)| (self.execute(seed, &plan).await, name, seed, plan);
        let mut runs = stream::iter(plans).map(execute).buffer_unordered(jobs);
        let mut coverage = Coverage::from_sources()?;
        let coverage_file = self.data.join(format!("roost-coverage-{}.txt", std::process::id()));
        let mut done = BTreeMap::<String, u64>::new();
        let mut lasted = Vec::new();
        let mut failures = Vec::new();
        while (failures.is_empty() || self.options.keep_going || !self.options.case.is_empty())
            && let Some((outcome, name, seed, plan)) = runs.next().await
        {
            let mut outcome = outcome?;
            println!("{name}: {}", describe(&outcome));
            if outcome.failure.is_some() && self.fails_without_fault(seed, &plan).await? {
                println!("    it fails without the fault too, so it has not found that");
                outcome.failure = None;
            }
            lasted.push(outcome.lasted);
            coverage.add(&outcome.reached);
            for (what, count) in outcome.done {
                *done.entry(what).or_default() += count;
            }
            coverage.save(&coverage_file, &done)?;
            failures.extend(outcome.failure.map(|failure| (seed, plan, failure)));
        }
        drop(runs);
        println!("{}; see {}", coverage.summary(), coverage_file.display());
        let total: Duration = lasted.iter().sum();
        println!(
            "{} of {} runs failed; their {total:.0?} took {:.0?}",
            failures.len(),
            lasted.len(),
            started.elapsed()
        );
        for (seed, plan, failure) in &failures {
            self.shrink(*seed, plan, failure).await?;
        }
        Ok(failures.len())
    }

    async fn execute(&self, seed: u64, plan: &Plan) -> Result<Outcome> {
        let Some(lockstep) = &self.options.lockstep else {
            return crate::run::run(plan, self.programs, self.data).await;
        };
        let mut outcome = simulation::run(lockstep, seed, plan, self.programs).await?;
        if self.options.twice && simulation::run(lockstep, seed, plan, self.programs).await?.trace != outcome.trace {
            let detail = "the second run has another trace".to_owned();
            outcome.failure = Some(Failure { promise: "a seed repeats its run".to_owned(), detail, kept: None });
        }
        Ok(outcome)
    }

    async fn fails_without_fault(&self, seed: u64, plan: &Plan) -> Result<bool> {
        let programs = Programs { fault: None, ..self.programs.clone() };
        let control = Search { programs: &programs, ..*self };
        Ok(self.programs.fault.is_some() && control.execute(seed, plan).await?.failure.is_some())
    }

    /// Omits one trouble or user after the other, as long as the same promise is broken.
    async fn shrink(&self, seed: u64, plan: &Plan, failure: &Failure) -> Result<()> {
        let Some(kept) = &failure.kept else { return Ok(()) };
        let started = Instant::now();
        let mut smallest = plan.clone();
        let parts = (0..plan.users.len() + plan.troubles.len()).rev();
        for part in parts.take_while(|_| started.elapsed().as_secs() < self.options.shrink_seconds) {
            let mut smaller = smallest.clone();
            match part.checked_sub(plan.users.len()) {
                Some(trouble) => drop(smaller.troubles.remove(trouble)),
                None => drop(smaller.users.remove(part)),
            }
            if let Some(again) = self.execute(seed, &smaller).await?.failure {
                again.kept.iter().try_for_each(std::fs::remove_dir_all)?;
                smallest = if again.promise == failure.promise { smaller } else { smallest };
            }
        }
        let file = kept.join("plan");
        std::fs::write(&file, smallest.to_string())?;
        println!("to repeat it, on the same build and with the same --fault: --seed {seed} --case {}", file.display());
        Ok(())
    }
}

fn describe(outcome: &Outcome) -> String {
    let answers = outcome.done.get("answers").unwrap_or(&0);
    let mut summary = format!("after {} s and {answers} answers", outcome.lasted.as_secs());
    if !outcome.unfinished.is_empty() {
        summary += &format!("; left unfinished: {:?}", outcome.unfinished);
    }
    let Some(Failure { promise, detail, kept }) = &outcome.failure else { return format!("passed {summary}") };
    let logs = kept.as_ref().map(|dir| format!("\n    history and logs: {}", dir.display())).unwrap_or_default();
    format!("FAILED {summary}\n    not true that {promise}: {detail}{logs}")
}
