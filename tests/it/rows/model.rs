//! Random sequences of everything that changes rows or files. After each step a search returns exactly the model's
//! rows, and all files of live records exist. Each step also asserts its own effect.
//!
//! Garbage collection runs every second without any tolerance, so only its rules protect the files. It searches for
//! files without records only on request, and so never during a flush: nothing but the tolerance protects a file of
//! deletes that a streaming node has not reported yet.

mod fields;
mod snapshots;
mod two_phases;

use std::collections::BTreeSet;
use std::fs;
use std::ops::Range;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{RngExt, SeedableRng};
use roost::client::data::{
    AbortImportJobRequest, DescribeCompactionRequest, DescribeGarbageRunRequest, DescribeImportJobRequest, Filter,
    ListGarbageRunsRequest, PauseGarbageCollectionRequest, ResumeGarbageCollectionRequest, RunCompactionRequest,
    StartGarbageRunRequest,
};
use roost::pb::common::{KeyValuePair, SegmentState};
use roost::pb::data::{GcConfirmRequest, GetRecoveryInfoRequestV2};
use roost::pb::internal::{ImportFile, ImportRequestInternal};
use roost::pb::milvus::{DropCollectionRequest, DropIndexRequest};
use roost::pb::sim::{Knobs, Power};

use super::files::files_in;
use super::leader::ask;
use super::life::{Life, NAME};
use super::{RECOVERY, setting};
use crate::support::client::answered;
use crate::support::eventually;

/// The partition that is dropped and created again.
const PARTITION: &str = "passing";
/// Enough rows for index files in both shards.
const MANY_ROWS: i64 = 2300;
/// Data nodes delay each answer by this, so that other steps meet unfinished tasks.
const SLOW_MS: u32 = 40;
/// Sessions outlast the stalls of a busy machine.
const SESSION_S: u32 = 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Write,
    Flush,
    Merge,
    ApplyDeletes,
    Import,
    /// An import without another step meanwhile, whose delay is measured.
    CalmImport,
    AbortedImport,
    /// An import that waits for its commit, and one that is aborted instead. Nodes are upgraded for them.
    TwoPhaseImport,
    PassingField,
    DropPartition,
    DropIndex,
    /// Searches return to the inputs of a merge.
    FallBack,
    Collect,
    Lose(&'static str),
    KillLeader,
    /// Takes a snapshot, lets files be dropped, and restores it.
    Snapshot,
}

/// Steps that also happen in the middle of imports and compactions.
const SHORT: [Step; 7] = [
    Step::Write,
    Step::Flush,
    Step::Collect,
    Step::Lose("datanode"),
    Step::Lose("querynode"),
    Step::Lose("streamingnode"),
    Step::KillLeader,
];
const LONG: [Step; 11] = [
    Step::Merge,
    Step::ApplyDeletes,
    Step::Import,
    Step::CalmImport,
    Step::AbortedImport,
    Step::TwoPhaseImport,
    Step::PassingField,
    Step::DropPartition,
    Step::DropIndex,
    Step::FallBack,
    Step::Snapshot,
];
/// How often a sequence contains each step at most. The seed decides, and the default one takes each step once.
const REPEATS_MAX: u64 = 3;

/// Runs the sequence of `ROOST_MODEL_SEED`, and those of the next seeds until `ROOST_MODEL_SECONDS` are over.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rows_and_files_agree_with_a_model() {
    let end = Instant::now() + Duration::from_secs(setting("ROOST_MODEL_SECONDS").unwrap_or(0));
    for seed in setting("ROOST_MODEL_SEED").unwrap_or(0).. {
        let mut order = StdRng::seed_from_u64(seed);
        let mut steps = [&SHORT[..], &LONG].concat().repeat(usize::try_from(1 + seed % REPEATS_MAX).unwrap());
        steps.shuffle(&mut order);
        let mut model = Model::begin(seed).await;
        for step in steps {
            // A step that repeats a part must not change the choices of later steps.
            model.random = StdRng::seed_from_u64(order.random());
            model.step(step).await;
        }
        model.end().await;
        if Instant::now() >= end {
            break;
        }
    }
}

struct Model {
    life: Life,
    seed: u64,
    random: StdRng,
    began: Instant,
    next_key: i64,
    /// The ids of the default partition and of [`PARTITION`].
    lasting: i64,
    passing: i64,
    passing_keys: BTreeSet<i64>,
    /// Every file that a record has named.
    files: BTreeSet<PathBuf>,
    /// Times from "completed" until a search found the rows of a calm import.
    delays: Vec<Duration>,
}

impl Model {
    async fn begin(seed: u64) -> Self {
        let settings = vec![
            ("ROOST_OBJECT_STORAGE_GC_INTERVAL_MS", "1000".to_owned()),
            ("ROOST_OBJECT_STORAGE_GC_DROP_TOLERANCE_MS", "0".to_owned()),
            ("ROOST_OBJECT_STORAGE_GC_MISSING_TOLERANCE_MS", "0".to_owned()),
        ];
        let mut life = Life::begin_with(settings, SESSION_S).await;
        for node in life.sim.nodes().await.unwrap().iter().filter(|node| node.role == "datanode") {
            life.sim.turn(node.number, Knobs { slow_ms: SLOW_MS, ..Knobs::default() }).await.unwrap();
        }
        let (lasting, passing) = (life.partition("_default").await, life.partition(PARTITION).await);
        life.insert(0..MANY_ROWS, lasting).await;
        life.flush().await;
        life.index().await;
        life.indexed(MANY_ROWS).await;
        life.load().await;
        let (random, began) = (StdRng::seed_from_u64(seed), Instant::now());
        let files = life.check_files("at the start").await;
        let (passing_keys, delays) = Default::default();
        Model { life, seed, random, began, next_key: MANY_ROWS, lasting, passing, passing_keys, files, delays }
    }

    async fn step(&mut self, step: Step) {
        let when = format!("seed {}, {:.1?}: {step:?}", self.seed, self.began.elapsed());
        println!("{when}");
        match step {
            Step::Write => self.write().await,
            Step::Flush => self.flush().await,
            Step::Merge | Step::ApplyDeletes => self.compact(step, &SHORT).await,
            Step::Import | Step::CalmImport => assert!(self.import(step).await, "{when}: the import failed"),
            Step::AbortedImport => {
                let aborted = async || (!self.import(step).await).then_some(());
                eventually("an import is aborted before it completes", RECOVERY, aborted).await;
            }
            Step::TwoPhaseImport => self.import_in_two_phases().await,
            Step::PassingField => self.add_and_drop_field().await,
            Step::DropPartition => self.drop_partition().await,
            Step::DropIndex => self.drop_index().await,
            Step::FallBack => eventually("inputs are loaded", RECOVERY, async || self.fall_back().await).await,
            Step::Collect => self.collect_orphan().await,
            Step::Lose(role) => self.lose(role).await,
            Step::KillLeader => self.kill_leader().await,
            Step::Snapshot => self.snapshot().await,
        }
        self.files.extend(self.life.check_files(&when).await);
        self.life.check(&when).await;
    }

    /// Takes one of these steps in the middle of another one.
    async fn meanwhile(&mut self, steps: &[Step]) {
        let Some(&step) = steps.choose(&mut self.random) else { return };
        print!("  meanwhile ");
        Box::pin(self.step(step)).await;
    }

    fn any_partition(&mut self) -> i64 {
        if self.random.random() { self.lasting } else { self.passing }
    }

    fn new_keys(&mut self, count: i64, partition_id: i64) -> Range<i64> {
        let keys = self.next_key..self.next_key + count;
        self.next_key = keys.end;
        if partition_id == self.passing {
            self.passing_keys.extend(keys.clone());
        }
        keys
    }

    /// Inserts rows, and deletes one of them and some older ones.
    async fn write(&mut self) {
        let (count, partition_id) = (self.random.random_range(10..600), self.any_partition());
        let keys = self.new_keys(count, partition_id);
        self.life.insert(keys.clone(), partition_id).await;
        // The latest broadcast is appended again, with rows before and behind it.
        if count % 2 == 0 {
            self.life.sim.repeat(self.life.collection_id).await.unwrap();
        }
        let older = (0..6).map(|_| self.random.random_range(0..keys.start));
        let deletes: Vec<i64> = older.chain([keys.start]).collect();
        self.delete(deletes).await;
    }

    /// Deletes rows, also those of a running import.
    async fn delete(&mut self, keys: Vec<i64>) {
        self.life.unknown.retain(|key| !keys.contains(key));
        self.life.delete(keys).await;
    }

    async fn flush(&mut self) {
        self.write().await;
        let sealed = self.life.flush().await;
        let records = self.life.records().await;
        assert!(sealed.iter().all(|id| records.state(*id) != Some(SegmentState::Growing)), "{sealed:?} still grow");
        let saved: i64 = records.segments.iter().map(|segment| segment.num_of_rows).sum();
        assert!(usize::try_from(saved).unwrap() >= self.life.keys.len(), "only {saved} rows are in files");
        self.files.extend(records.files);
    }

    async fn compact(&mut self, step: Step, meanwhile: &[Step]) {
        if self.try_compact(step, meanwhile).await.is_none() {
            // Roost gives up applying deletes when it meets an import, or rows that may be older.
            assert_eq!(step, Step::ApplyDeletes, "the compaction failed");
            eventually("the deletes are applied", RECOVERY, async || self.try_compact(step, &[]).await).await;
        }
    }

    async fn try_compact(&mut self, step: Step, meanwhile: &[Step]) -> Option<()> {
        let kind = if step == Step::ApplyDeletes { "deletes" } else { "" };
        let request = RunCompactionRequest { collection: NAME.into(), kind: kind.into(), ..Default::default() };
        // The leader's own compactions may take the segments first.
        let id = eventually("there is something to compact", RECOVERY, async || {
            if step == Step::ApplyDeletes {
                self.flush().await;
            }
            let id = ask!(self.life, operator.run_compaction(request)).id?;
            // A request has no parts while it waits for sorts and indexes.
            let has_parts = eventually("the request is planned", RECOVERY, async || {
                let described = ask!(self.life, operator.describe_compaction(DescribeCompactionRequest { id }));
                (!described.parts.is_empty() || described.compaction?.state != "running")
                    .then_some(!described.parts.is_empty())
            });
            has_parts.await.then_some(id)
        })
        .await;
        self.meanwhile(meanwhile).await;
        let parts = eventually("the compaction ends", RECOVERY, async || {
            self.life.check("during a compaction").await;
            let parts = ask!(self.life, operator.describe_compaction(DescribeCompactionRequest { id })).parts;
            parts.iter().all(|part| matches!(part.state.as_str(), "completed" | "failed")).then_some(parts)
        })
        .await;
        if parts.iter().any(|part| part.state == "failed") {
            println!("  given up: {parts:?}");
            return None;
        }
        let records = self.life.records().await;
        let sources: Vec<i64> = parts.iter().flat_map(|part| part.sources.clone()).collect();
        assert!(!sources.is_empty() && sources.iter().all(|id| records.state(*id).is_none()), "{parts:?}");
        Some(())
    }

    /// Imports rows and deletes some of them meanwhile. Returns whether the import completed.
    async fn import(&mut self, step: Step) -> bool {
        let (count, partition_id) = (*[100, MANY_ROWS].choose(&mut self.random).unwrap(), self.any_partition());
        let keys = self.new_keys(count, partition_id);
        self.life.unknown.extend(keys.clone());
        let id = self.submit(&keys, partition_id, Vec::new()).await;
        self.delete(vec![keys.start, keys.start + 1]).await;
        if step == Step::Import {
            let stage = self.random.random_range(1..=3);
            self.import_leaves(id, &["announced", "scanning", "writing"][..stage]).await;
            self.meanwhile(&[&SHORT[..], &[Step::Merge, Step::ApplyDeletes]].concat()).await;
        } else if step == Step::AbortedImport {
            self.import_leaves(id, &["scanning", "writing"]).await;
            ask!(self.life, operator.abort_import_job(AbortImportJobRequest { id }));
        }
        let (state, ended) = self.import_leaves(id, &["scanning", "writing", "building"]).await;
        if state != "completed" {
            self.life.unknown.clear();
            return false;
        }
        eventually("the imported rows are found", RECOVERY, async || {
            self.life.check("after an import").await.is_superset(&self.life.unknown).then_some(())
        })
        .await;
        if step == Step::CalmImport {
            self.delays.push(ended.elapsed());
        }
        self.life.keys.append(&mut self.life.unknown);
        true
    }

    /// Starts an import, and waits until later deletes affect its rows. Returns its id.
    async fn submit(&mut self, keys: &Range<i64>, partition_id: i64, options: Vec<KeyValuePair>) -> i64 {
        let request = ImportRequestInternal {
            collection_id: self.life.collection_id,
            partition_i_ds: vec![partition_id],
            schema: Some(self.life.schema.clone()),
            files: vec![ImportFile { id: 0, paths: vec![format!("/import/{}-{}.json", keys.start, keys.end - 1)] }],
            options,
            ..Default::default()
        };
        let before = self.last_import().await;
        // A repeated call would import the rows twice, so the list of jobs decides whether a call was executed.
        let id = eventually("the import is accepted", RECOVERY, async || {
            let answer = answered(self.life.leader.datacoord.import_v2(request.clone())).await;
            let new = self.last_import().await.filter(|id| Some(*id) != before);
            if new.is_none() {
                println!("no import was started: {answer:?}");
            }
            new
        })
        .await;
        self.import_leaves(id, &["announced"]).await;
        id
    }

    async fn last_import(&mut self) -> Option<i64> {
        let jobs = ask!(self.life, operator.list_import_jobs(Filter::default())).jobs;
        jobs.last().map(|job| job.id)
    }

    /// Waits until an import is in none of these states. Returns its state, and the last time at which it was known to
    /// be in one of them. No search may find a row of an import that has not completed.
    async fn import_leaves(&mut self, id: i64, states: &[&str]) -> (String, Instant) {
        let mut last_seen = Instant::now();
        eventually("the import advances", RECOVERY, async || {
            let found = self.life.check("during an import").await;
            let asked = Instant::now();
            let job = ask!(self.life, operator.describe_import_job(DescribeImportJobRequest { id })).job.unwrap();
            assert!(job.state == "completed" || found.is_disjoint(&self.life.unknown), "rows are found of {job:?}");
            if states.contains(&job.state.as_str()) {
                last_seen = asked;
                return None;
            }
            Some((job.state, last_seen))
        })
        .await
    }

    async fn drop_partition(&mut self) {
        let keys = self.new_keys(500, self.passing);
        self.life.insert(keys, self.passing).await;
        self.life.release().await;
        self.life.drop_partition(PARTITION).await;
        self.life.keys = &self.life.keys - &std::mem::take(&mut self.passing_keys);
        self.passing = self.life.partition(PARTITION).await;
        self.life.load().await;
    }

    async fn drop_index(&mut self) {
        self.life.release().await;
        let request = DropIndexRequest { collection_name: NAME.into(), ..Default::default() };
        ask!(self.life, milvus.drop_index(request));
        let indexes = self.life.store.path().join("index_files");
        assert!(!self.life.records().await.files.iter().any(|file| file.starts_with(&indexes)));
        self.life.index().await;
        self.life.load().await;
    }

    /// Writes deletes into the result of a merge, and loads the collection while no node can index that result.
    /// Succeeds if inputs of a merge were loaded in its place.
    async fn fall_back(&mut self) -> Option<()> {
        let pause = PauseGarbageCollectionRequest { seconds: 3600, ..Default::default() };
        ask!(self.life, operator.pause_garbage_collection(pause));
        self.compact(Step::Merge, &[]).await;
        self.delete(self.life.keys.iter().copied().take(2).collect()).await;
        self.compact(Step::ApplyDeletes, &[]).await;
        self.switch_data_nodes(Power::Stopped).await;
        self.drop_index().await;
        self.life.check("without indexes").await;
        let request = GetRecoveryInfoRequestV2 { collection_id: self.life.collection_id, ..Default::default() };
        let loaded = ask!(self.life, datacoord.get_recovery_info_v2(request)).segments;
        let records = self.life.records().await;
        ask!(self.life, operator.resume_garbage_collection(ResumeGarbageCollectionRequest::default()));
        self.switch_data_nodes(Power::Running).await;
        loaded.iter().any(|segment| records.state(segment.id).is_none()).then_some(())
    }

    async fn switch_data_nodes(&self, power: Power) {
        for node in self.life.sim.nodes().await.unwrap().iter().filter(|node| node.role == "datanode") {
            self.life.sim.power(node.number, power).await.unwrap();
        }
    }

    /// Leaves a file as a lost worker does, and has it collected.
    async fn collect_orphan(&mut self) {
        let folder =
            self.life.store.path().join(format!("insert_log/{}/{}/1/0", self.life.collection_id, self.lasting));
        fs::create_dir_all(&folder).unwrap();
        fs::write(folder.join("2"), "").unwrap();
        self.collect().await;
        assert!(files_in(&folder).is_empty(), "a file without a record is left");
    }

    /// Requests a run of garbage collection, and waits until no run searches for files without records any more.
    async fn collect(&mut self) {
        let id = ask!(self.life, operator.start_garbage_run(StartGarbageRunRequest { dry: false })).id;
        eventually("the run ends", RECOVERY, async || {
            let runs = ask!(self.life, operator.list_garbage_runs(ListGarbageRunsRequest {})).runs;
            runs.iter().all(|run| !run.scan || run.ended_ms != 0).then_some(())
        })
        .await;
        let run = ask!(self.life, operator.describe_garbage_run(DescribeGarbageRunRequest { id }));
        assert_eq!(run.failed_files, 0, "{run:?}");
    }

    /// Ends a node. It returns with an empty memory when searches are answered without it.
    async fn lose(&mut self, role: &str) {
        let power = *[Power::Crashed, Power::Stopped].choose(&mut self.random).unwrap();
        let mut nodes = self.life.sim.nodes().await.unwrap();
        nodes.retain(|node| node.role == role);
        nodes.shuffle(&mut self.random);
        let lost = nodes.iter().max_by_key(|node| node.channels.len()).unwrap();
        self.life.sim.power(lost.number, power).await.unwrap();
        self.life.check(&format!("a {role} is {power:?}")).await;
        self.life.sim.power(lost.number, Power::Running).await.unwrap();
        eventually("the node has a new session", RECOVERY, async || {
            let nodes = self.life.sim.nodes().await.ok()?;
            nodes.iter().any(|node| node.number == lost.number && node.server_id > lost.server_id).then_some(())
        })
        .await;
    }

    async fn kill_leader(&mut self) {
        let cluster = &mut self.life.cluster;
        let leader = cluster.leader().await;
        cluster.node(leader).kill();
        assert_ne!(cluster.leader().await, leader);
        cluster.node(leader).start();
    }

    /// Collects garbage until there is none.
    async fn collect_all(&mut self) {
        let began = Instant::now();
        loop {
            self.collect().await;
            let garbage = self.life.garbage().await;
            if garbage.is_empty() {
                return;
            }
            assert!(began.elapsed() < RECOVERY, "seed {}: never collected: {garbage:?}", self.seed);
        }
    }

    /// Checks that only needed files stay, that they contain all rows, and that none outlives the collection.
    async fn end(mut self) {
        self.step(Step::Flush).await;
        self.collect_all().await;
        for folder in ["insert_log", "stats_log", "delta_log", "index_files"] {
            let folder = self.life.store.path().join(folder);
            let is_collected = |file: &PathBuf| file.starts_with(&folder) && !file.exists();
            assert!(self.files.iter().any(is_collected), "nothing was collected in {folder:?}");
        }
        let kept = self.life.check_files("at the end").await.len();
        self.life.release().await;
        self.life.load().await;
        let rows = self.life.check("loaded from the files that are left").await.len();

        let request = DropCollectionRequest { collection_name: NAME.into(), ..Default::default() };
        ask!(self.life, milvus.drop_collection(request));
        let request = GcConfirmRequest { collection_id: self.life.collection_id, partition_id: -1 };
        eventually("no record and no file is left", RECOVERY, async || {
            self.collect().await;
            let confirmed = ask!(self.life, datacoord.gc_confirm(request)).gc_finished;
            (confirmed && files_in(self.life.store.path()).is_empty()).then_some(())
        })
        .await;
        println!("seed {}: {rows} rows were in {kept} of {} files before the drop", self.seed, self.files.len());
        println!("seed {}: imported rows were found at most {:.0?} after \"completed\"", self.seed, self.delays);
        self.life.end().await;
    }
}
