//! Executes each run in a separate process with `shim.c` preloaded. The seed then also determines the random numbers
//! that tokio and std's hashers get from the operating system, and no run depends on an earlier one.

use std::io::Read;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use serde::{Deserialize, Serialize};

use crate::mutation::Mutation;
use crate::run::RunOutcome;

/// In real time. A run that takes longer is stuck: some task never lets the clock advance.
const RUN_TIMEOUT: Duration = Duration::from_secs(600);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The report of a run's process.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct RunReport {
    pub seed: u64,
    /// Pairs of checker name and message.
    pub violations: Vec<(String, String)>,
    pub faults: Vec<String>,
    pub answered: u64,
    pub open: u64,
    pub undecided: u64,
    pub snapshots: u64,
    pub slowest_ms: u64,
    /// In virtual time.
    pub lasted_ms: u64,
    pub trace: String,
}

impl RunReport {
    pub fn new(seed: u64, outcome: RunOutcome) -> Self {
        let ms = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        let pair = |violation: roost_chaos::history::Violation| (violation.checker.to_string(), violation.message);
        RunReport {
            seed,
            violations: outcome.violations.into_iter().map(pair).collect(),
            faults: outcome.faults,
            answered: outcome.answered,
            open: outcome.open,
            undecided: outcome.undecided,
            snapshots: outcome.snapshots,
            slowest_ms: ms(outcome.slowest_recovery),
            lasted_ms: ms(outcome.elapsed),
            trace: outcome.trace.to_string(),
        }
    }

    fn aborted(seed: u64, message: String) -> Self {
        RunReport { seed, violations: vec![("the run ends".into(), message)], ..RunReport::default() }
    }
}

#[derive(Clone, Debug, Default)]
pub struct RunSettings {
    pub faults: u64,
    pub mutation: Option<Mutation>,
    pub log: Option<String>,
    pub trace: Option<PathBuf>,
}

pub struct Launcher {
    shim: PathBuf,
    /// Number of concurrent runs.
    jobs: usize,
    temp_dir: tempfile::TempDir,
    runs: AtomicU64,
}

impl Launcher {
    /// `jobs` defaults to the number of cores.
    pub fn new(jobs: Option<usize>) -> Result<Self> {
        let jobs = jobs.or_else(|| std::thread::available_parallelism().ok().map(usize::from)).unwrap_or(1);
        let temp_dir = tempfile::tempdir()?;
        let shim = Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/shim.c"));
        let shim = roost_chaos::shim::compile(shim, temp_dir.path())?;
        Ok(Launcher { shim, jobs, temp_dir, runs: AtomicU64::new(0) })
    }

    /// Runs one seed. A process that fails or gets stuck is a violation as well.
    pub fn run(&self, seed: u64, settings: &RunSettings) -> Result<RunReport> {
        let number = self.runs.fetch_add(1, Ordering::Relaxed);
        let dir = self.temp_dir.path().join(format!("run{number}"));
        std::fs::create_dir(&dir)?;
        let mut command = Command::new(std::env::current_exe()?);
        command.args(["--seed", &seed.to_string(), "--faults", &settings.faults.to_string()]);
        command.arg("--run-in").arg(&dir);
        command.env("LD_PRELOAD", &self.shim).env("ROOST_SIMULATION_SEED", seed.to_string());
        command.env_remove("ROOST_MUTATION").stdin(Stdio::null()).stdout(Stdio::piped());
        if let Some(mutation) = settings.mutation {
            command.env("ROOST_MUTATION", mutation.name());
        }
        match &settings.log {
            Some(filter) => _ = command.args(["--log", filter]),
            // Discarding stderr is safe, because a panic shows up through its effects.
            None => _ = command.stderr(Stdio::null()),
        }
        if let Some(trace) = &settings.trace {
            command.arg("--trace").arg(trace);
        }
        let mut child = command.spawn().context("the simulation's own program cannot be started")?;
        let mut output = child.stdout.take().context("no output")?;
        let reader = std::thread::spawn(move || {
            let mut text = String::new();
            output.read_to_string(&mut text).map(|_| text)
        });
        let started = Instant::now();
        let exit = loop {
            match child.try_wait()? {
                Some(status) => break Some(status),
                None if started.elapsed() > RUN_TIMEOUT => {
                    child.kill()?;
                    child.wait()?;
                    break None;
                }
                None => std::thread::sleep(POLL_INTERVAL),
            }
        };
        let text = reader.join().map_err(|_| anyhow::anyhow!("the reader of a run's output panicked"))??;
        std::fs::remove_dir_all(&dir)?;
        let Some(status) = exit else {
            return Ok(RunReport::aborted(seed, format!("it did not end within {RUN_TIMEOUT:?}")));
        };
        match text.lines().last().map(serde_json::from_str::<RunReport>) {
            Some(Ok(report)) if status.success() => Ok(report),
            _ => Ok(RunReport::aborted(seed, format!("its process ended with {status}"))),
        }
    }

    /// Runs a seed twice and compares the traces.
    pub fn run_twice(&self, seed: u64, settings: &RunSettings) -> Result<RunReport> {
        let mut first = self.run(seed, settings)?;
        let second = self.run(seed, settings)?;
        if first.trace != second.trace {
            let message = format!("two runs have the traces {} and {}", first.trace, second.trace);
            first.violations.push(("runs are repeatable".into(), message));
        }
        Ok(first)
    }

    /// Runs seeds in parallel until `should_stop` returns true. Reports may arrive in any order.
    pub fn run_all(
        &self,
        seeds: std::ops::Range<u64>,
        run: impl Fn(u64) -> Result<RunReport> + Sync,
        should_stop: impl Fn(&RunReport) -> bool + Sync,
    ) -> Result<Vec<RunReport>> {
        let next = AtomicU64::new(seeds.start);
        let end = AtomicU64::new(seeds.end);
        let work = || -> Result<Vec<RunReport>> {
            let mut reports = Vec::new();
            loop {
                let seed = next.fetch_add(1, Ordering::Relaxed);
                if seed >= end.load(Ordering::Relaxed) {
                    return Ok(reports);
                }
                let report = run(seed)?;
                if should_stop(&report) {
                    end.store(0, Ordering::Relaxed);
                }
                reports.push(report);
            }
        };
        std::thread::scope(|scope| {
            let workers: Vec<_> = (0..self.jobs).map(|_| scope.spawn(work)).collect();
            let mut all = Vec::new();
            for worker in workers {
                match worker.join() {
                    Ok(reports) => all.extend(reports?),
                    Err(_) => bail!("a worker panicked"),
                }
            }
            Ok(all)
        })
    }
}
