//! Executes the steps of one run, either in this process or in a child that `lockstep` runs in simulated time.

use std::collections::BTreeSet;
use std::fmt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Result;
use serde::{Deserialize, Serialize};
use tokio::process::Command;
use tokio::time::Instant;

use super::TestEnv;
use super::step::{self, Step};
use super::world::World;

/// Roughly how long a thread of a release build runs before it blocks.
const TIME_SLICE_NS: &str = "10000";
const INHERITED_ENV_VARS: [&str; 4] = ["PATH", "TMPDIR", "RUST_MIN_STACK", "CHAOS_LOG"];

#[derive(Default, Serialize, Deserialize)]
pub struct RunOutcome {
    pub failure: Option<RunFailure>,
    pub lasted: Duration,
    /// The problem kinds that were reported, and the warnings that were logged.
    pub reached: BTreeSet<String>,
    trace: Option<String>,
}

#[derive(Serialize, Deserialize)]
pub struct RunFailure {
    /// The steps up to the one that failed.
    pub steps: Vec<Step>,
    text: String,
    pub kept: Option<PathBuf>,
}

impl RunFailure {
    pub fn promise(&self) -> Option<&str> {
        self.text.split(':').next()
    }
}

impl fmt::Display for RunOutcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} after {} s", if self.failure.is_some() { "FAILED" } else { "passed" }, self.lasted.as_secs())?;
        self.trace.iter().try_for_each(|trace| write!(f, ", trace {trace}"))?;
        let Some(failure) = &self.failure else { return Ok(()) };
        write!(f, "\n    {}\n    steps: {}", failure.text, step::format_list(&failure.steps))?;
        failure.kept.iter().try_for_each(|dir| write!(f, "\n    logs: {}", dir.display()))
    }
}

pub fn is_simulated() -> bool {
    std::env::var_os("LOCKSTEP_WORLD").is_some()
}

pub struct Runner<'r> {
    pub env: &'r TestEnv,
    pub lockstep: Option<&'r Path>,
    pub run_twice: bool,
}

impl Runner<'_> {
    /// In real time, steps that would start after `deadline` are skipped.
    pub async fn execute(&self, seed: u64, steps: &[Step], deadline: Option<Instant>) -> Result<RunOutcome> {
        let Some(lockstep) = self.lockstep else { return execute_in_process(self.env, steps, deadline).await };
        let mut outcome = self.simulate(lockstep, seed, steps).await?;
        if self.run_twice && self.simulate(lockstep, seed, steps).await?.trace != outcome.trace {
            let text = "the second run has another trace".to_owned();
            outcome.failure = Some(RunFailure { steps: steps.to_vec(), text, kept: None });
        }
        Ok(outcome)
    }

    /// Passes everything in environment variables: arguments determine the run's directory, and so would change the
    /// run.
    async fn simulate(&self, lockstep: &Path, seed: u64, steps: &[Step]) -> Result<RunOutcome> {
        let TestEnv { program, released, sim, .. } = self.env;
        let mut command = Command::new(lockstep);
        command.arg(std::env::current_exe()?).env_clear().kill_on_drop(true);
        command.envs(INHERITED_ENV_VARS.iter().filter_map(|name| Some((name, std::env::var_os(name)?))));
        command.env("LOCKSTEP_SEED", seed.to_string()).env("LOCKSTEP_TURN_NS", TIME_SLICE_NS);
        command.envs([("CHAOS_ROOSTD", &program.roostd), ("CHAOS_ROOST_SIM", sim), ("CHAOS_SHIM", &program.shim)]);
        command.envs(released.as_deref().and_then(Path::parent).map(|dir| ("ROOST_RELEASED_PROGRAMS", dir)));
        command.envs(program.mutation.as_ref().map(|name| ("CHAOS_FAULT", name)));
        let output = command.env("CHAOS_STEPS", format!("{},", step::format_list(steps))).output().await?;
        let stderr = String::from_utf8_lossy(&output.stderr);
        let aborted = |_| {
            let text = format!("the run broke off: {stderr}");
            RunOutcome {
                failure: Some(RunFailure { steps: steps.to_vec(), text, kept: None }),
                ..RunOutcome::default()
            }
        };
        let trace = stderr.split_once("lockstep: trace ").and_then(|(_, rest)| rest.split(' ').next());
        let mut outcome = serde_json::from_slice(&output.stdout).unwrap_or_else(aborted);
        for line in stderr.lines().filter(|line| line.contains("may not repeat")) {
            eprintln!("{line}");
        }
        // Move the logs away, because the next run of this seed reuses the directory.
        if let Some(kept) = outcome.failure.as_mut().and_then(|failure| failure.kept.as_mut()) {
            let new_dir = tempfile::Builder::new().prefix(&format!("roost-seed-{seed}-")).tempdir()?.keep();
            std::fs::rename(&kept, &new_dir)?;
            *kept = new_dir;
        }
        Ok(RunOutcome { trace: trace.map(str::to_owned), ..outcome })
    }

    /// Returns the command line that reproduces a run.
    pub fn repro_command(&self, seed: u64, steps: &[Step]) -> String {
        let mut line = String::from(match self.lockstep {
            Some(_) if cfg!(debug_assertions) => "ROOST_PROFILE=dev scripts/simulate",
            Some(_) => "scripts/simulate",
            None if self.env.has_real_nodes => "scripts/chaos --milvus PROGRAM",
            None => "scripts/chaos",
        });
        line.extend(self.env.program.mutation.iter().map(|name| format!(" --fault {name}")));
        let released = self.env.released.as_deref().and_then(Path::parent);
        line.extend(released.map(|dir| format!(" --released {dir:?}")));
        format!("{line} --seed {seed} --steps '{}'", step::format_list(steps))
    }
}

pub async fn report_to_parent(env: &TestEnv, steps: &[Step]) -> Result<ExitCode> {
    let outcome = execute_in_process(env, steps, None).await?;
    println!("{}", serde_json::to_string(&outcome)?);
    Ok(if outcome.failure.is_some() { ExitCode::FAILURE } else { ExitCode::SUCCESS })
}

/// Executes the steps on a new cluster, then heals the cluster and runs all checks.
async fn execute_in_process(env: &TestEnv, steps: &[Step], deadline: Option<Instant>) -> Result<RunOutcome> {
    let started = Instant::now();
    let mut executed = Vec::new();
    let mut world = World::new(env, steps.first().map(|step| step.verb))?;
    let run = async {
        world.bootstrap().await?;
        for step in steps.iter().take_while(|_| deadline.is_none_or(|deadline| Instant::now() < deadline)) {
            executed.push(*step);
            world.run_step(*step).await?;
        }
        world.finish().await
    };
    let error = run.await.err();
    // If startup failed, report the first step anyway, because it may have determined the cluster's setup.
    executed.extend(steps.first().filter(|_| executed.is_empty()));
    let reached = world.coverage()?;
    let failure =
        error.map(|error| RunFailure { steps: executed, text: format!("{error:#}"), kept: Some(world.keep_dir()) });
    Ok(RunOutcome { failure, lasted: started.elapsed(), reached, trace: None })
}
