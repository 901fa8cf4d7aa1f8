//! `roost-chaos`: the random test of clusters, in simulated time, in real time and on real Milvus nodes. It has three
//! parts that know nothing of each other, as in Jepsen:
//!
//! - [`users`]: tenants, guests and operators, who work all at once and for the whole run;
//! - [`troubles`], which overlap, and each have their own start, length and strength;
//! - [`checks`], which judge each answer, and the progress of all work, by one model.
//!
//! They share only the [`history`]. A [`plan`] says who and what takes part in a [`run`], the [`site`] is the system
//! under test, and the [`search`] draws plans from seeds. [`calls`] is another test, which sends random requests.

mod calls;
mod checks;
mod history;
#[allow(clippy::unwrap_used, reason = "shared with the crash tests")]
#[path = "../../../raft/tests/it/crash/journal.rs"]
mod journal;
mod plan;
mod run;
mod search;
mod site;
mod troubles;
mod users;

use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::Parser;
use roost_test_support as support;
use tokio::runtime::Builder;

use search::Search;
use site::Programs;

/// scripts/simulate tells a find from an error of this program by it.
const EXIT_BROKEN_PROMISE: u8 = 3;

/// Searches for faults of a cluster. scripts/simulate and scripts/chaos build all that it needs.
#[derive(Debug, Parser)]
#[command(name = "roost-chaos")]
struct Options {
    #[command(flatten)]
    search: search::Options,
    /// Put a repaired fault back. Needs a build with the feature `mutations`.
    #[arg(long, env = "CHAOS_FAULT")]
    fault: Option<String>,
    /// Send random calls of every method to one node, in place of the search.
    #[arg(long)]
    calls: bool,
    /// How long to send them.
    #[arg(long, default_value_t = 60, requires = "calls")]
    seconds: u64,
    /// Where the runs have their directories.
    #[arg(long, value_name = "DIRECTORY", default_value_os_t = std::env::temp_dir())]
    data: PathBuf,
    /// The server under test. `roostctl` must be beside it.
    #[arg(long, value_name = "FILE", env = "CHAOS_ROOSTD")]
    roostd: PathBuf,
    /// Runs that begin with an older version take the last release's roostd in this directory.
    #[arg(long, value_name = "DIRECTORY", env = "ROOST_RELEASED_PROGRAMS")]
    released: Option<PathBuf>,
    /// The program that runs Milvus' nodes.
    #[arg(long, value_name = "FILE", env = "CHAOS_ROOST_SIM")]
    roost_sim: PathBuf,
    /// Those are real ones.
    #[arg(long, conflicts_with = "lockstep")]
    real_nodes: bool,
    /// The compiled `shim.c`.
    #[arg(long, hide = true, env = "CHAOS_SHIM")]
    shim: Option<PathBuf>,
}

fn main() -> Result<ExitCode> {
    // In real time, the proxies between the nodes must not wait for the checks.
    let mut runtime = if site::is_simulated() { Builder::new_current_thread() } else { Builder::new_multi_thread() };
    runtime.enable_all().build()?.block_on(execute())
}

async fn execute() -> Result<ExitCode> {
    let options = Options::parse();
    let tools = tempfile::tempdir()?;
    let programs = Programs {
        roostd: options.roostd,
        released: options.released.map(|dir| dir.join("roostd")),
        workers: options.roost_sim,
        has_real_nodes: options.real_nodes,
        shim: options.shim.map_or_else(|| compile_shim(tools.path()), Ok)?,
        fault: options.fault,
    };
    if site::is_simulated() {
        return search::simulation::report_to_parent(&programs).await;
    }
    let seed = options.search.seed.unwrap_or_else(|| rand::random_range(0..1_000_000_000));
    if options.calls {
        calls::run(&programs, &options.data, seed, Duration::from_secs(options.seconds)).await?;
        return Ok(ExitCode::SUCCESS);
    }
    let failed = Search { options: &options.search, programs: &programs, data: &options.data }.run(seed).await?;
    Ok(if failed == 0 { ExitCode::SUCCESS } else { ExitCode::from(EXIT_BROKEN_PROMISE) })
}

fn compile_shim(directory: &Path) -> Result<PathBuf> {
    let library = directory.join("shim.so");
    let mut compiler = Command::new("cc");
    compiler.args(["-shared", "-fPIC", "-O1", concat!(env!("CARGO_MANIFEST_DIR"), "/shim.c"), "-ldl", "-o"]);
    ensure!(compiler.arg(&library).status().context("a C compiler named cc is needed")?.success(), "cc has failed");
    Ok(library)
}
