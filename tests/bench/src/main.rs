//! `roost-bench` runs the same load on two sides, three Roost nodes and three etcd nodes, in turns on the same disk.
//!
//! [`cluster`] starts either side, [`full_log`] fills its Raft log, and [`deployment`] adds real Milvus [`nodes`].
//! [`load`] is the closed-loop load generator, which uses the connections of [`connect`]. Each module of [`workload`]
//! measures one thing on one side. [`report`] compares the sides, and [`chart`] plots the results. scripts/bench
//! installs and builds everything that this program needs.

mod chart;
mod cluster;
mod connect;
mod deployment;
mod env;
mod etcd;
mod full_log;
mod load;
mod metrics;
mod milvus;
mod nodes;
mod noop_server;
mod offline;
mod ports;
mod process;
mod report;
mod stub_server;
mod workload;

use roost_test_support as support;

use std::path::PathBuf;

use anyhow::{Context, Result, bail};
use clap::Parser;

use crate::cluster::Side;
use crate::env::{BenchEnv, Size};
use crate::etcd::Etcd;
use crate::nodes::MilvusInstall;
use crate::report::Report;
use crate::workload::Workload;

#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// Compares Roost with etcd and with Milvus' coordinators, and reports which targets are met.
#[derive(Debug, Parser)]
#[command(name = "roost-bench")]
struct Options {
    /// What to measure; default: everything, or with --quick the quick workloads.
    #[arg(value_enum)]
    workloads: Vec<Workload>,
    /// Use smaller sizes and one round: minutes instead of hours.
    #[arg(long)]
    quick: bool,
    /// Number of rounds of each workload [default: 3, or 1 with --quick].
    #[arg(long)]
    rounds: Option<usize>,
    /// The larger number of segments of live-move [default: 1000000, or 100000 with --quick].
    #[arg(long, value_name = "N")]
    moved_segments: Option<usize>,
    /// Also write the results to this file, as a list.
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
    /// Draw speed and latency against the number of clients to this file, as SVG.
    #[arg(long, value_name = "FILE")]
    chart: Option<PathBuf>,
    /// Measure one side only, without ratios.
    #[arg(long, value_enum)]
    only: Option<Side>,
    /// Data directory of the servers.
    #[arg(long, value_name = "DIRECTORY", default_value = "/tmp")]
    data: PathBuf,
    /// The etcd to compare with [default: the one in PATH].
    #[arg(long, value_name = "PROGRAM")]
    etcd: Option<PathBuf>,
    /// The server under test.
    #[arg(long, value_name = "FILE")]
    roostd: PathBuf,
    /// Program for simulated streaming nodes.
    #[arg(long, value_name = "FILE")]
    roost_sim: PathBuf,
    /// The Milvus 2.6 or 3.0 to compare with. Its nodes need the network of scripts/lib/isolated.
    #[arg(long, value_name = "PROGRAM", requires = "milvus_configs")]
    milvus: Option<PathBuf>,
    /// The folder of its milvus.yaml.
    #[arg(long, value_name = "DIRECTORY")]
    milvus_configs: Option<PathBuf>,
    /// Its LD_LIBRARY_PATH.
    #[arg(long, value_name = "DIRECTORIES", default_value = "")]
    milvus_libraries: String,
    /// The program milvus-backup, with which the workload restores compares.
    #[arg(long, value_name = "PROGRAM", requires = "milvus")]
    milvus_backup: Option<PathBuf>,
    /// A Python with the packages of tests/milvus.
    #[arg(long, value_name = "FILE")]
    milvus_python: PathBuf,
    /// The script that starts the nodes: tests/bench/nodes/main.py.
    #[arg(long, value_name = "FILE")]
    milvus_launcher: PathBuf,
}

impl Options {
    fn milvus(&self) -> Option<MilvusInstall> {
        Some(MilvusInstall {
            program: self.milvus.clone()?,
            configs: self.milvus_configs.clone()?,
            libraries: self.milvus_libraries.clone(),
            python: self.milvus_python.clone(),
            launcher: self.milvus_launcher.clone(),
            backup_tool: self.milvus_backup.clone(),
        })
    }

    fn workloads(&self) -> Result<Vec<Workload>> {
        let can_run = |workload: &Workload| self.milvus.is_some() || !workload.needs_milvus();
        if let Some(workload) = self.workloads.iter().find(|workload| !can_run(workload)) {
            bail!("the workload {workload} needs --milvus PROGRAM");
        }
        if !self.workloads.is_empty() {
            return Ok(self.workloads.clone());
        }
        Ok(Workload::ALL.into_iter().filter(can_run).filter(|workload| !(self.quick && workload.is_long())).collect())
    }
}

#[tokio::main(flavor = "multi_thread", worker_threads = 2)]
async fn main() -> Result<()> {
    let options = Options::parse();
    let env = BenchEnv {
        size: if options.quick { Size::Quick } else { Size::Full },
        moved_segments: options.moved_segments,
        data_dir: std::path::absolute(&options.data)?,
        etcd: Etcd::find(options.etcd.as_deref())?,
        roostd: options.roostd.clone(),
        roost_sim: options.roost_sim.clone(),
        milvus: options.milvus(),
    };
    let rounds = options.rounds.unwrap_or(if options.quick { 1 } else { 3 });
    let workloads = options.workloads()?;

    let mut report = Report::new(env.etcd.to_string(), rounds);
    let mut failures = Vec::new();
    for workload in workloads {
        for round in 1..=rounds {
            if let Err(error) = run_round(&env, workload, round, options.only, &mut report).await {
                let failure = format!("{workload}, round {round} of {rounds}: {error:#}");
                eprintln!("==> FAILED: {failure}");
                failures.push(failure);
            }
        }
    }
    println!("{}", report.table());
    if env.milvus.is_none() {
        println!("Without --milvus, nothing is compared with Milvus' coordinators.");
    }
    if let Some(file) = &options.json {
        std::fs::write(file, report.json()?).with_context(|| format!("writing {}", file.display()))?;
    }
    if let Some(file) = &options.chart {
        let svg = chart::render_svg(&report.entries(), &env.etcd.to_string())
            .context("--chart: nothing was measured with several clients")?;
        std::fs::write(file, svg).with_context(|| format!("writing {}", file.display()))?;
    }
    if !failures.is_empty() {
        // The other results are worth keeping, but the run has failed.
        bail!("{} failed:\n{}", failures.len(), failures.join("\n"));
    }
    Ok(())
}

/// Measures the machine and both sides once.
async fn run_round(
    env: &BenchEnv,
    workload: Workload,
    round: usize,
    only: Option<Side>,
    report: &mut Report,
) -> Result<()> {
    let baselines = workload.baselines(env).await?;
    for sample in baselines.iter() {
        eprintln!("    {sample}");
    }
    report.add_baselines(baselines);
    // The order alternates, because each side inherits the state of disk and machine from the previous one.
    let sides = if round % 2 == 1 { [Side::Etcd, Side::Roost] } else { [Side::Roost, Side::Etcd] };
    for side in sides.into_iter().filter(|side| only.is_none_or(|only| only == *side)) {
        eprintln!("==> {workload}, round {round}: {side}");
        let samples = workload.run(env, side).await.with_context(|| side.to_string())?;
        for sample in samples.iter() {
            eprintln!("    {sample}");
        }
        report.add(round, side, samples);
    }
    Ok(())
}
