//! Makes a run in simulated time, in a child of this program under `lockstep`.

use std::path::Path;
use std::process::ExitCode;

use anyhow::Result;
use tokio::process::Command;

use crate::plan::Plan;
use crate::run::{Failure, Outcome};
use crate::site::Programs;

/// Roughly how long a thread of a release build runs before it blocks.
const TURN_NS: &str = "10000";
const INHERITED_VARIABLES: [&str; 4] = ["PATH", "TMPDIR", "RUST_MIN_STACK", "CHAOS_LOG"];
const PLAN_VARIABLE: &str = "CHAOS_PLAN";

/// Passes everything in variables: arguments determine the run's directory, and so would change the run.
pub async fn run(lockstep: &Path, seed: u64, plan: &Plan, programs: &Programs) -> Result<Outcome> {
    let mut command = Command::new(lockstep);
    command.arg(std::env::current_exe()?).env_clear().kill_on_drop(true);
    command.envs(INHERITED_VARIABLES.iter().filter_map(|name| Some((name, std::env::var_os(name)?))));
    command.env("LOCKSTEP_SEED", seed.to_string()).env("LOCKSTEP_TURN_NS", TURN_NS);
    command.env("CHAOS_ROOSTD", &programs.roostd).env("CHAOS_ROOST_SIM", &programs.workers);
    command.env("CHAOS_SHIM", &programs.shim).env(PLAN_VARIABLE, plan.to_string());
    command.envs(programs.released.as_deref().and_then(Path::parent).map(|dir| ("ROOST_RELEASED_PROGRAMS", dir)));
    let output = command.envs(programs.fault.as_ref().map(|name| ("CHAOS_FAULT", name))).output().await?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    for line in stderr.lines().filter(|line| line.contains("may not repeat")) {
        eprintln!("{line}");
    }
    let mut outcome = serde_json::from_slice(&output.stdout).unwrap_or_else(|_| {
        let failure = Failure { promise: "the run ends".to_owned(), detail: stderr.to_string(), kept: None };
        Outcome { failure: Some(failure), ..Outcome::default() }
    });
    // The next run of this seed takes the same directory.
    if let Some(kept) = outcome.failure.as_mut().and_then(|failure| failure.kept.as_mut()) {
        let new_dir = tempfile::Builder::new().prefix(&format!("roost-seed-{seed}-")).tempdir()?.keep();
        std::fs::rename(&kept, &new_dir)?;
        *kept = new_dir;
    }
    let trace = stderr.split_once("lockstep: trace ").and_then(|(_, rest)| rest.split(' ').next());
    Ok(Outcome { trace: trace.map(str::to_owned), ..outcome })
}

/// The child's part.
pub async fn report_to_parent(programs: &Programs) -> Result<ExitCode> {
    let plan = Plan::parse(&std::env::var(PLAN_VARIABLE)?)?;
    let outcome = crate::run::run(&plan, programs, &std::env::temp_dir()).await?;
    println!("{}", serde_json::to_string(&outcome)?);
    Ok(if outcome.failure.is_some() { ExitCode::FAILURE } else { ExitCode::SUCCESS })
}
