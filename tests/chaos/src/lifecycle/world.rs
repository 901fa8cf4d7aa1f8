//! All that a run consists of, and the model of what its cluster must have.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};

use anyhow::Result;
use roost_core::pb::internal::ImportRequestInternal;
use roost_core::pb::sim::Power;
use tempfile::TempDir;
use tokio::task::JoinSet;

use super::Tools;
use super::checks::{self, Promise};
use super::serving::KnownPartition;
use super::site::{SharedPlaces, Site};
use super::snapshots::KnownSnapshot;
use super::step::{Step, Verb};
use crate::load::rows;
use crate::support::sim::Sim;

/// The numbers of the simulated nodes: two streaming nodes, two query nodes and a data node.
pub const WORKERS: [u32; 5] = [1, 2, 3, 4, 5];
pub const STREAMING_NODES: [u32; 2] = [1, 2];
pub const QUERY_NODES: [u32; 2] = [3, 4];
pub const DATA_NODE: u32 = 5;
const SIM_PORTS: u64 = 9;

/// What the cluster has acknowledged.
#[derive(Default)]
pub struct Model {
    pub keys: BTreeSet<String>,
    pub rows: BTreeSet<i64>,
    /// Rows whose insert or delete has an unknown outcome.
    pub doubtful_rows: BTreeSet<i64>,
    /// Keys, rows and names are numbered, and no number is used twice.
    last_number: i64,
}

impl Model {
    pub fn numbers(&mut self, count: i64) -> Vec<i64> {
        self.last_number += count;
        (self.last_number - count + 1..=self.last_number).collect()
    }

    pub fn name(&mut self) -> String {
        format!("n{}", self.numbers(1)[0])
    }
}

/// A backup whose restore the model can follow.
#[derive(Clone)]
pub struct KnownBackup {
    pub name: String,
    pub keys: BTreeSet<String>,
    /// The rows that were imported afterwards. The logs bring all other changes back.
    pub later_rows: BTreeSet<i64>,
    /// The rows of the collection, if that was dropped at the time.
    pub dropped_rows: Option<BTreeSet<i64>>,
}

pub struct World<'t> {
    // Declared before the directory, so that the processes have ended when it is removed.
    pub site: Site,
    pub sim: Sim,
    /// Clients that go on beside the steps.
    pub writers: JoinSet<()>,
    pub tools: &'t Tools,
    pub model: Model,
    /// Names the collection, and no files.
    pub collection: ImportRequestInternal,
    pub partitions: Vec<KnownPartition>,
    pub backup: Option<KnownBackup>,
    pub snapshot: Option<KnownSnapshot>,
    /// The nodes that run an older binary.
    pub older: BTreeSet<usize>,
    /// The folders with earlier copies of nodes' disks.
    pub volumes: BTreeMap<usize, PathBuf>,
    pub has_troubled_workers: bool,
    pub have_clocks_leapt: bool,
    pub runs_milvus_3: bool,
    home: TempDir,
}

impl<'t> World<'t> {
    pub fn new(tools: &'t Tools, first: Option<Verb>) -> Result<Self> {
        let home = tempfile::Builder::new().prefix("roost-lifecycle-").tempdir_in(&tools.data)?;
        let places = SharedPlaces { store: home.path().join("store"), backups: home.path().join("backups") };
        fs::create_dir(&places.store)?;
        let size = if first == Some(Verb::BeginFive) { 5 } else { 3 };
        let site = Site::new(&home.path().join("main"), &tools.program, places, size, None)?;
        let sim = start_workers(&site, &tools.sim, home.path())?;
        Ok(World {
            site,
            sim,
            writers: JoinSet::new(),
            tools,
            model: Model::default(),
            collection: ImportRequestInternal::default(),
            partitions: Vec::new(),
            backup: None,
            snapshot: None,
            older: (0..size).filter(|_| first == Some(Verb::BeginOlder)).collect(),
            volumes: BTreeMap::new(),
            has_troubled_workers: false,
            have_clocks_leapt: false,
            runs_milvus_3: false,
            home,
        })
    }

    /// Founds the cluster, with a loaded collection and node 1 as its leader.
    pub async fn begin(&mut self) -> Result<()> {
        for node in self.site.all() {
            self.install(node, self.older.contains(&node));
        }
        self.site.start_all()?;
        let loading = async || rows::load(self.site.client()).await.map_err(|refusal| format!("{refusal:?}"));
        self.collection = checks::insist(Promise::Progress, loading).await?;
        self.check_rows().await?;
        self.add_admin().await?;
        self.lead(0).await
    }

    pub fn home(&self) -> &Path {
        self.home.path()
    }

    /// Ends all processes, and returns the folder with their logs.
    pub fn keep(mut self) -> PathBuf {
        self.home.disable_cleanup(true);
        self.home.path().to_owned()
    }

    pub async fn power_workers(&self, power: Power) -> Result<()> {
        for number in WORKERS {
            self.sim.power(number, power).await?;
        }
        Ok(())
    }

    /// Returns the kinds of problem that were shown, and the warnings that were logged.
    pub fn reached(&self) -> Result<BTreeSet<String>> {
        Ok(&self.site.warnings()? | &self.site.problems_seen.borrow())
    }

    /// Marks a place in the logs of all nodes.
    pub fn note(&self, text: &str) -> Result<()> {
        let append = |log| writeln!(fs::File::options().append(true).open(log)?, "==> {text}");
        Ok(self.site.nodes.iter().try_for_each(|node| append(node.log()))?)
    }

    pub async fn take(&mut self, step: Step) -> Result<()> {
        if step.node >= self.site.nodes.len() || (self.tools.has_real_nodes && step.verb.needs_simulated_nodes()) {
            return Ok(());
        }
        self.note(&step.to_string())?;
        // Boxed, because the futures of the steps are large.
        let taken = Box::pin(self.dispatch(step)).await;
        // A node that has ended is the cause of whatever else went wrong.
        self.check_running()?;
        taken
    }

    async fn dispatch(&mut self, Step { verb, node, variant }: Step) -> Result<()> {
        match verb {
            Verb::Put => self.put().await,
            Verb::DeleteKeys => self.delete_keys().await,
            Verb::Age => self.age().await,
            Verb::WriteSteadily => self.write_steadily(node),
            Verb::CallSlowly => self.call_slowly(),
            Verb::Wait => self.wait(variant).await,
            Verb::Insert => self.insert().await,
            Verb::DeleteRows => self.delete_rows().await,
            Verb::Flush => self.flush().await,
            Verb::Import => self.import("import").await,
            Verb::ImportOld => self.import("backup").await,
            Verb::Truncate => self.truncate().await,
            Verb::AddField => self.add_field().await,
            Verb::Compact => self.compact().await,
            Verb::CompactDeletes => self.compact_deletes().await,
            Verb::AddPartition => self.add_partition().await,
            Verb::DropPartition => self.drop_oldest_partition().await,
            Verb::SetReplicas => self.set_replicas(if variant % 4 == 1 { 1 } else { 2 }).await,
            Verb::DropAndUndrop => self.drop_and_undrop(variant % 2 == 1).await,
            Verb::Snapshot => self.snapshot().await,
            Verb::Collect => self.collect().await,
            Verb::Backup => self.back_up().await.map(drop),
            Verb::Routine => self.routine(variant).await,
            Verb::Lead => self.lead(node).await,
            Verb::Kill => self.kill(node).await,
            Verb::Restart => self.restart(node).await,
            Verb::Freeze => self.freeze(node).await,
            Verb::Cut => self.cut(node, variant).await,
            Verb::LosePower => self.lose_power(node, variant % 2 == 1).await,
            Verb::SpoilReads => self.spoil_reads(node, variant % 2 == 1, variant % 4 >= 2).await,
            Verb::Damage => self.damage(node, variant).await,
            Verb::CopyVolume => self.copy_volume(node).await,
            Verb::RollBack => self.roll_back(node).await,
            Verb::Fork => self.fork(node, variant).await,
            Verb::LeapClocks => self.leap_clocks().await,
            Verb::RaceCaches => self.race_caches(node).await,
            Verb::FillDisk => self.fill_disk(node, variant % 2 == 0).await,
            Verb::FreeDisk => self.free_disks().await,
            Verb::RemoveMember => self.remove_member(node).await,
            Verb::RemoveAdmin => self.remove_admin().await,
            Verb::SlowDisk => self.slow_disk(node).await,
            Verb::HangDisk => self.hang_disk(node, variant % 2 == 1).await,
            Verb::SlowLog => self.slow_log().await,
            Verb::SlowStore => self.slow_store(variant % 2 == 1),
            Verb::LoseAnswers => self.lose_answers(variant).await,
            Verb::StallWal => self.stall_wal(variant).await,
            Verb::TroubleWorker => self.trouble_worker(variant).await,
            Verb::LoseDataNode => self.lose_data_node().await,
            Verb::FillQueryNodes => self.fill_query_nodes().await,
            Verb::CauseProblem => self.cause_problem(node, variant).await,
            Verb::BeginOlder | Verb::BeginFive => Ok(()),
            Verb::Upgrade => self.change_binary(node, false).await,
            Verb::Downgrade => self.change_binary(node, true).await,
            Verb::Restore => self.restore(None).await,
            Verb::RestoreWithout => self.restore(Some(node)).await,
            Verb::RestoreDropped => self.restore_dropped().await,
            Verb::RestoreOnly => self.restore_only(node).await,
            Verb::Recover => self.recover(node).await,
            Verb::Drill => self.drill(variant % 2 == 1).await,
            Verb::DrillOnSpare => self.drill_on_spare(node).await,
            Verb::Export => self.export(variant % 2 == 1).await,
            Verb::Cure => self.cure_and_check().await,
        }
    }
}

fn start_workers(site: &Site, program: &Path, home: &Path) -> Result<Sim> {
    let ttl = if checks::has_shipped_timeouts() { "--ttl=15" } else { "--ttl=3" };
    let roles = ["--nodes=2", "--query-nodes=2", "--data-nodes=1", "--register=etcd", ttl];
    let mut arguments = roles.map(str::to_owned).to_vec();
    arguments.extend(site.all().map(|node| format!("--endpoint={}", site.at(node).internal)));
    arguments.extend(site.all().map(|node| format!("--etcd-endpoint={}", site.at(node).client)));
    arguments.extend(["store", "store-root"].map(|option| format!("--{option}={}", site.places.store.display())));
    Ok(Sim::start(program, home, &site.ports.of(SIM_PORTS).client, &arguments)?)
}
