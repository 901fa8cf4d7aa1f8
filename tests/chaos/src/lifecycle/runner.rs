//! Takes the steps of one run: in this process, or in a copy of it that `lockstep` runs in simulated time.

use std::collections::BTreeSet;
use std::fmt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Result;
use serde::{Deserialize, Serialize};
use tokio::process::Command;
use tokio::time::Instant;

use super::Tools;
use super::step::{self, Step};
use super::world::World;

/// About what a thread of an optimised node computes between two waits.
const TURN_NS: &str = "10000";
const INHERITED: [&str; 4] = ["PATH", "TMPDIR", "RUST_MIN_STACK", "CHAOS_LOG"];

#[derive(Default, Serialize, Deserialize)]
pub struct RunOutcome {
    pub failure: Option<Failure>,
    pub lasted: Duration,
    /// The kinds of problem that were shown, and the warnings that were logged.
    pub reached: BTreeSet<String>,
    trace: Option<String>,
}

#[derive(Serialize, Deserialize)]
pub struct Failure {
    /// The steps up to the one that failed.
    pub steps: Vec<Step>,
    text: String,
    pub kept: Option<PathBuf>,
}

impl Failure {
    pub fn promise(&self) -> Option<&str> {
        self.text.split(':').next()
    }
}

impl fmt::Display for RunOutcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} after {} s", if self.failure.is_some() { "FAILED" } else { "passed" }, self.lasted.as_secs())?;
        self.trace.iter().try_for_each(|trace| write!(f, ", trace {trace}"))?;
        let Some(failure) = &self.failure else { return Ok(()) };
        write!(f, "\n    {}\n    steps: {}", failure.text, step::listed(&failure.steps))?;
        failure.kept.iter().try_for_each(|folder| write!(f, "\n    logs: {}", folder.display()))
    }
}

pub fn is_simulated() -> bool {
    std::env::var_os("LOCKSTEP_WORLD").is_some()
}

pub struct Runner<'r> {
    pub tools: &'r Tools,
    pub lockstep: Option<&'r Path>,
    pub repeats: bool,
}

impl Runner<'_> {
    /// In real time, only the steps that begin before `until` are taken.
    pub async fn execute(&self, seed: u64, steps: &[Step], until: Option<Instant>) -> Result<RunOutcome> {
        let Some(lockstep) = self.lockstep else { return execute_here(self.tools, steps, until).await };
        let mut outcome = self.simulate(lockstep, seed, steps).await?;
        if self.repeats && self.simulate(lockstep, seed, steps).await?.trace != outcome.trace {
            let text = "the second run has another trace".to_owned();
            outcome.failure = Some(Failure { steps: steps.to_vec(), text, kept: None });
        }
        Ok(outcome)
    }

    /// Passes everything in variables, because arguments choose the run's folder, and so change the run.
    async fn simulate(&self, lockstep: &Path, seed: u64, steps: &[Step]) -> Result<RunOutcome> {
        let Tools { program, released, sim, .. } = self.tools;
        let mut command = Command::new(lockstep);
        command.arg(std::env::current_exe()?).env_clear().kill_on_drop(true);
        command.envs(INHERITED.iter().filter_map(|name| Some((name, std::env::var_os(name)?))));
        command.env("LOCKSTEP_SEED", seed.to_string()).env("LOCKSTEP_TURN_NS", TURN_NS);
        command.envs([("CHAOS_ROOSTD", &program.roostd), ("CHAOS_ROOST_SIM", sim), ("CHAOS_SHIM", &program.shim)]);
        command.envs(released.as_deref().and_then(Path::parent).map(|folder| ("ROOST_RELEASED_PROGRAMS", folder)));
        command.envs(program.mutation.as_ref().map(|name| ("CHAOS_FAULT", name)));
        let output = command.env("CHAOS_STEPS", format!("{},", step::listed(steps))).output().await?;
        let printed = String::from_utf8_lossy(&output.stderr);
        let broken_off = |_| {
            let text = format!("the run broke off: {printed}");
            RunOutcome { failure: Some(Failure { steps: steps.to_vec(), text, kept: None }), ..RunOutcome::default() }
        };
        let trace = printed.split_once("lockstep: trace ").and_then(|(_, rest)| rest.split(' ').next());
        let mut outcome = serde_json::from_slice(&output.stdout).unwrap_or_else(broken_off);
        printed.lines().filter(|line| line.contains("may not repeat")).for_each(|line| eprintln!("{line}"));
        // The next run of this seed takes the same folder.
        if let Some(kept) = outcome.failure.as_mut().and_then(|failure| failure.kept.as_mut()) {
            let lasting = tempfile::Builder::new().prefix(&format!("roost-seed-{seed}-")).tempdir()?.keep();
            std::fs::rename(&kept, &lasting)?;
            *kept = lasting;
        }
        Ok(RunOutcome { trace: trace.map(str::to_owned), ..outcome })
    }

    /// Returns the command line that repeats a run.
    pub fn command(&self, seed: u64, steps: &[Step]) -> String {
        let mut line = String::from(match self.lockstep {
            Some(_) if cfg!(debug_assertions) => "ROOST_PROFILE=dev scripts/simulate",
            Some(_) => "scripts/simulate",
            None if self.tools.has_real_nodes => "scripts/chaos --milvus PROGRAM",
            None => "scripts/chaos",
        });
        line.extend(self.tools.program.mutation.iter().map(|name| format!(" --fault {name}")));
        let released = self.tools.released.as_deref().and_then(Path::parent);
        line.extend(released.map(|folder| format!(" --released {folder:?}")));
        format!("{line} --seed {seed} --steps '{}'", step::listed(steps))
    }
}

pub async fn report_to_parent(tools: &Tools, steps: &[Step]) -> Result<ExitCode> {
    let outcome = execute_here(tools, steps, None).await?;
    println!("{}", serde_json::to_string(&outcome)?);
    Ok(if outcome.failure.is_some() { ExitCode::FAILURE } else { ExitCode::SUCCESS })
}

/// Takes the steps on a new cluster. Then heals it, and checks everything.
async fn execute_here(tools: &Tools, steps: &[Step], until: Option<Instant>) -> Result<RunOutcome> {
    let (began, mut done) = (Instant::now(), Vec::new());
    let mut world = World::new(tools, steps.first().map(|step| step.verb))?;
    let running = async {
        world.begin().await?;
        for step in steps.iter().take_while(|_| until.is_none_or(|until| Instant::now() < until)) {
            done.push(*step);
            world.take(*step).await?;
        }
        world.finish().await
    };
    let error = running.await.err();
    // The first step may have chosen the cluster that has failed to begin.
    done.extend(steps.first().filter(|_| done.is_empty()));
    let reached = world.reached()?;
    let failure = error.map(|error| Failure { steps: done, text: format!("{error:#}"), kept: Some(world.keep()) });
    Ok(RunOutcome { failure, lasted: began.elapsed(), reached, trace: None })
}
