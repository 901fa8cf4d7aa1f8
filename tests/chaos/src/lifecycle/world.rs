//! The state of a lifecycle run: the cluster, its Milvus workers, and a model of the data that it must contain.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};

use anyhow::Result;
use roost_state_machine::pb::internal::ImportRequestInternal;
use roost_state_machine::pb::sim::Power;
use tempfile::TempDir;
use tokio::task::JoinSet;

use super::TestEnv;
use super::checks::{self, Promise};
use super::runner::is_simulated;
use super::serving::TrackedPartition;
use super::site::{Site, StorageDirs};
use super::snapshots::TrackedSnapshot;
use super::step::{Step, Verb};
use crate::support::sim::Sim;
use crate::workload::rows;

/// The numbers of the simulated nodes: two streaming nodes, two query nodes and a data node.
pub const WORKERS: [u32; 5] = [1, 2, 3, 4, 5];
pub const STREAMING_NODES: [u32; 2] = [1, 2];
pub const QUERY_NODES: [u32; 2] = [3, 4];
pub const DATA_NODE: u32 = 5;
const SIM_PORT_SLOT: u64 = 9;

/// The expected data, according to the writes that the cluster has acknowledged.
#[derive(Default)]
pub struct Model {
    pub keys: BTreeSet<String>,
    pub rows: BTreeSet<i64>,
    /// Rows whose insert or delete has an unknown outcome.
    pub uncertain_rows: BTreeSet<i64>,
    /// Keys, rows and names are numbered, and no number is used twice.
    last_number: i64,
}

impl Model {
    pub fn next_numbers(&mut self, count: i64) -> Vec<i64> {
        self.last_number += count;
        (self.last_number - count + 1..=self.last_number).collect()
    }

    pub fn next_name(&mut self) -> String {
        format!("n{}", self.next_numbers(1)[0])
    }
}

/// A backup for which the model can predict the state after a restore.
#[derive(Clone)]
pub struct TrackedBackup {
    pub name: String,
    pub keys: BTreeSet<String>,
    /// Rows imported after the backup, which a restore loses. All other row changes are replayed from the WALs.
    pub later_imports: BTreeSet<i64>,
    /// The collection's rows, if the backup was taken while the collection was dropped.
    pub dropped_rows: Option<BTreeSet<i64>>,
    pub has_older_version: bool,
    pub is_admin_removed_since: bool,
}

pub struct World<'t> {
    // Declared before `home`, so that the processes exit before the directory is removed.
    pub site: Site,
    pub sim: Sim,
    /// Background clients that run concurrently with the steps.
    pub writers: JoinSet<()>,
    pub env: &'t TestEnv,
    pub model: Model,
    /// An import request without files, which holds the test collection's id, partitions and schema.
    pub collection: ImportRequestInternal,
    pub partitions: Vec<TrackedPartition>,
    pub backup: Option<TrackedBackup>,
    pub snapshot: Option<TrackedSnapshot>,
    /// The nodes that run an older binary.
    pub older: BTreeSet<usize>,
    /// Whether a restored backup's older apply version cannot rise, because a node was not restored.
    pub is_version_stuck: bool,
    pub was_restored: bool,
    /// The directories that hold earlier copies of the disks, by node.
    pub volume_copies: BTreeMap<usize, PathBuf>,
    pub has_troubled_workers: bool,
    pub have_clocks_jumped: bool,
    pub runs_milvus_3: bool,
    pub writes_v3: bool,
    home: TempDir,
}

impl<'t> World<'t> {
    pub fn new(env: &'t TestEnv, first: Option<Verb>) -> Result<Self> {
        let home = tempfile::Builder::new().prefix("roost-lifecycle-").tempdir_in(&env.data)?;
        let dirs = StorageDirs { store: home.path().join("store"), backups: home.path().join("backups") };
        fs::create_dir(&dirs.store)?;
        let size = if first == Some(Verb::BeginFive) { 5 } else { 3 };
        let site = Site::new(&home.path().join("main"), &env.program, dirs, size, None)?;
        let sim = start_workers(&site, &env.sim, home.path())?;
        Ok(World {
            site,
            sim,
            writers: JoinSet::new(),
            env,
            model: Model::default(),
            collection: ImportRequestInternal::default(),
            partitions: Vec::new(),
            backup: None,
            snapshot: None,
            older: (0..size).filter(|_| first == Some(Verb::BeginOlder)).collect(),
            is_version_stuck: false,
            was_restored: false,
            volume_copies: BTreeMap::new(),
            has_troubled_workers: false,
            have_clocks_jumped: false,
            runs_milvus_3: false,
            writes_v3: false,
            home,
        })
    }

    /// Starts the cluster, loads a collection, and makes node 1 the leader.
    pub async fn bootstrap(&mut self) -> Result<()> {
        for node in self.site.indexes() {
            self.select_binary(node, self.older.contains(&node));
        }
        self.site.start_all()?;
        let load = async || rows::create_and_load(self.site.client()).await.map_err(|error| format!("{error:?}"));
        self.collection = checks::insist(Promise::Progress, load).await?;
        self.check_rows().await?;
        self.add_admin().await?;
        self.make_leader(0).await
    }

    /// Whether the cluster's apply version is below that of the binary under test.
    pub fn has_older_version(&self) -> bool {
        !self.older.is_empty() || self.is_version_stuck
    }

    pub fn home(&self) -> &Path {
        self.home.path()
    }

    /// Stops all processes, and returns the directory with their logs.
    pub fn keep_dir(mut self) -> PathBuf {
        self.home.disable_cleanup(true);
        self.home.path().to_owned()
    }

    pub async fn set_worker_power(&self, power: Power) -> Result<()> {
        for number in WORKERS {
            self.sim.power(number, power).await?;
        }
        Ok(())
    }

    /// Returns the problem kinds that were reported, and the warnings that were logged.
    pub fn coverage(&self) -> Result<BTreeSet<String>> {
        Ok(&self.site.warnings()? | &self.site.problems_seen.borrow())
    }

    /// Appends a marker line to every node's log file.
    pub fn log_marker(&self, text: &str) -> Result<()> {
        let append = |log| writeln!(fs::File::options().append(true).open(log)?, "==> {text}");
        Ok(self.site.nodes.iter().try_for_each(|node| append(node.log()))?)
    }

    pub async fn run_step(&mut self, step: Step) -> Result<()> {
        if step.node >= self.site.nodes.len() || (self.env.has_real_nodes && step.verb.needs_simulated_nodes()) {
            return Ok(());
        }
        self.log_marker(&step.to_string())?;
        // Boxed, because the futures of the steps are large.
        let result = Box::pin(self.dispatch(step)).await;
        // Report a node exit first, because it is the root cause of any other failure.
        self.check_running()?;
        result
    }

    async fn dispatch(&mut self, Step { verb, node, variant }: Step) -> Result<()> {
        match verb {
            Verb::Put => self.put().await,
            Verb::DeleteKeys => self.delete_keys().await,
            Verb::Age => self.age_storage().await,
            Verb::WriteSteadily => self.spawn_writer(node),
            Verb::CallSlowly => self.spawn_stalled_calls(),
            Verb::Wait => self.wait(variant).await,
            Verb::Insert => self.insert().await,
            Verb::DeleteRows => self.delete_rows().await,
            Verb::Flush => self.flush().await,
            Verb::Import => self.import("import").await,
            Verb::ImportOld => self.import("backup").await,
            Verb::Truncate => self.truncate().await,
            Verb::AddField => self.add_field().await,
            Verb::Compact => self.compact().await,
            Verb::CompactDeletes if variant >= 80 => self.sort_beside_deletes().await,
            Verb::CompactDeletes => self.compact_deletes().await,
            Verb::AddPartition => self.add_partition().await,
            Verb::DropPartition => self.drop_oldest_partition().await,
            Verb::SetReplicas => self.set_replicas(variant).await,
            Verb::Idle => self.release_when_idle(node, variant).await,
            Verb::DropAndUndrop => self.drop_and_undrop(variant % 2 == 1).await,
            Verb::Snapshot => self.take_snapshot().await,
            Verb::ExportSnapshot => self.export_snapshot((variant % 2 == 1).then_some(node)).await,
            Verb::SwitchStorage => self.switch_storage(variant % 2 == 0).await,
            Verb::AddText => self.add_text().await,
            Verb::AddFunction => self.add_function((variant % 2 == 1).then_some(node)).await,
            Verb::Collect if variant % 2 == 1 && self.has_text() => self.collect_eagerly().await,
            Verb::Collect => self.run_gc().await,
            Verb::Backup => self.back_up().await.map(drop),
            Verb::Routine => self.run_routine(variant).await,
            Verb::Lead => self.make_leader(node).await,
            Verb::Kill => self.kill(node).await,
            Verb::Restart => self.restart(node).await,
            Verb::Freeze => self.freeze(node).await,
            Verb::Cut => self.isolate(node, variant).await,
            Verb::LosePower => self.lose_power(node, variant % 2 == 1).await,
            Verb::SpoilReads => self.corrupt_reads(node, variant % 2 == 1, variant % 4 >= 2).await,
            Verb::Damage => self.corrupt_file(node, variant).await,
            Verb::CopyVolume => self.copy_volume(node).await,
            Verb::RollBack => self.roll_back_volume(node).await,
            Verb::Fork => self.fork_history(node, variant).await,
            Verb::LeapClocks => self.jump_clocks().await,
            Verb::RaceCaches => self.race_caches(node).await,
            Verb::FillDisk => self.fill_disk(node, variant % 2 == 0).await,
            Verb::FreeDisk => self.free_disks().await,
            Verb::RemoveMember => self.remove_member(node).await,
            Verb::RemoveAdmin => self.remove_admin().await,
            Verb::SlowDisk => self.slow_disk(node).await,
            Verb::HangDisk => self.hang_disk(node, variant % 2 == 1).await,
            Verb::SlowLog => self.slow_wal().await,
            Verb::SlowStore => self.slow_store(variant % 2 == 1),
            Verb::HangStore => self.hang_store().await,
            Verb::LoseAnswers => self.drop_responses(variant).await,
            Verb::StallWal => self.stall_wal(variant).await,
            Verb::TroubleWorker => self.inject_worker_fault(variant).await,
            Verb::LoseDataNode => self.lose_data_node().await,
            Verb::FillQueryNodes => self.fill_query_nodes().await,
            Verb::CauseProblem => self.cause_problem(node, variant).await,
            Verb::BeginOlder | Verb::BeginFive => Ok(()),
            Verb::Upgrade => self.change_binary(node, false).await,
            Verb::Downgrade => self.change_binary(node, true).await,
            Verb::Restore => self.restore(None).await,
            Verb::RestoreWithout => self.restore(Some(node)).await,
            Verb::RestoreDropped => self.restore_dropped(variant % 2 == 1).await,
            Verb::RestoreOnly => self.restore_only(node).await,
            Verb::Recover => self.recover(node).await,
            Verb::Drill => self.drill(variant % 2 == 1).await,
            Verb::DrillOnSpare => self.drill_on_spare(node).await,
            Verb::Export => self.export(variant % 2 == 1, variant % 4 == 3).await,
            Verb::Cure => self.heal_and_check().await,
        }
    }
}

fn start_workers(site: &Site, program: &Path, home: &Path) -> Result<Sim> {
    let ttl = if checks::uses_default_timeouts() { "--ttl=15" } else { "--ttl=3" };
    let roles = ["--nodes=2", "--query-nodes=2", "--data-nodes=1", "--register=etcd", ttl];
    let mut args = roles.map(str::to_owned).to_vec();
    // Half of Milvus' period, because the timer restarts when a channel moves.
    args.extend(is_simulated().then(|| "--sync-period=300".to_owned()));
    args.extend(site.indexes().map(|node| format!("--endpoint={}", site.addrs(node).internal)));
    args.extend(site.indexes().map(|node| format!("--etcd-endpoint={}", site.addrs(node).client)));
    args.extend(["store", "store-root"].map(|option| format!("--{option}={}", site.dirs.store.display())));
    Ok(Sim::start(program, home, &site.ports.addrs(SIM_PORT_SLOT).client, &args)?)
}
