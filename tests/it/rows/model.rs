//! A model-based test with random sequences of every operation that changes rows or files. After each step, a search
//! must return exactly the model's rows, and all referenced files must exist. Each step also asserts its own effect.
//!
//! Garbage collection runs every second with no grace period, so only its rules protect the files. It scans for orphan
//! files only on request, and thus never during a flush: only the grace period would protect a delta log that a
//! streaming node has not reported yet.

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
use roost::pb::milvus::{DescribeIndexRequest, DropCollectionRequest, DropIndexRequest};
use roost::pb::sim::{Knobs, Power};

use super::files::files_in;
use super::leader::call;
use super::life::{NAME, TestEnv};
use super::{TIMEOUT, env_number};
use crate::support::client::with_timeout;
use crate::support::eventually;

/// The partition that is dropped and created again.
const PARTITION: &str = "passing";
/// Enough rows for index files in both shards.
const MANY_ROWS: i64 = 2300;
/// Data nodes delay each response by this much, so that other steps overlap with unfinished tasks.
const SLOW_MS: u32 = 40;
/// The session TTL, long enough to survive the stalls of a busy machine.
const SESSION_S: u32 = 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Write,
    Flush,
    Merge,
    ApplyDeletes,
    Import,
    /// An import with no concurrent step, used to measure how soon its rows become searchable.
    CalmImport,
    AbortedImport,
    /// One import that waits for its commit, and one that is aborted instead. The nodes are upgraded first.
    TwoPhaseImport,
    PassingField,
    DropPartition,
    DropIndex,
    /// Makes searches fall back to the input segments of a merge compaction.
    FallBack,
    Collect,
    Lose(&'static str),
    KillLeader,
    /// Takes a snapshot, runs steps that drop files, and restores the snapshot.
    Snapshot,
}

/// Steps that also happen in the middle of imports and compactions.
const SHORT_STEPS: [Step; 7] = [
    Step::Write,
    Step::Flush,
    Step::Collect,
    Step::Lose("datanode"),
    Step::Lose("querynode"),
    Step::Lose("streamingnode"),
    Step::KillLeader,
];
const LONG_STEPS: [Step; 11] = [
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
/// The most times that a step occurs in a sequence. The count depends on the seed, and is 1 for the default seed.
const REPEATS_MAX: u64 = 3;

/// Runs the sequence of `ROOST_MODEL_SEED`, and those of the next seeds until `ROOST_MODEL_SECONDS` are over.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rows_and_files_agree_with_a_model() {
    let end = Instant::now() + Duration::from_secs(env_number("ROOST_MODEL_SECONDS").unwrap_or(0));
    for seed in env_number("ROOST_MODEL_SEED").unwrap_or(0).. {
        let mut order = StdRng::seed_from_u64(seed);
        let mut steps =
            [&SHORT_STEPS[..], &LONG_STEPS].concat().repeat(usize::try_from(1 + seed % REPEATS_MAX).unwrap());
        steps.shuffle(&mut order);
        let mut model = Model::start(seed).await;
        for step in steps {
            // Reseed for each step, so that retries within a step do not change the random choices of later steps.
            model.random = StdRng::seed_from_u64(order.random());
            model.step(step).await;
        }
        model.finish().await;
        if Instant::now() >= end {
            break;
        }
    }
}

struct Model {
    env: TestEnv,
    seed: u64,
    random: StdRng,
    started: Instant,
    next_key: i64,
    /// The ids of the default partition and of [`PARTITION`].
    default_partition: i64,
    temp_partition: i64,
    temp_keys: BTreeSet<i64>,
    /// Every file that the metadata has ever referenced.
    files: BTreeSet<PathBuf>,
    /// For each `CalmImport`, the time from its completion until a search found its rows.
    delays: Vec<Duration>,
}

impl Model {
    async fn start(seed: u64) -> Self {
        let settings = vec![
            ("ROOST_OBJECT_STORAGE_GC_INTERVAL_MS", "1000".to_owned()),
            ("ROOST_OBJECT_STORAGE_GC_DROP_TOLERANCE_MS", "0".to_owned()),
            ("ROOST_OBJECT_STORAGE_GC_MISSING_TOLERANCE_MS", "0".to_owned()),
        ];
        let mut env = TestEnv::start_with(settings, SESSION_S).await;
        env.set_role_knobs("datanode", Knobs { slow_ms: SLOW_MS, ..Knobs::default() }).await;
        let default_partition = env.ensure_partition("_default").await;
        let temp_partition = env.ensure_partition(PARTITION).await;
        env.insert(0..MANY_ROWS, default_partition).await;
        env.flush().await;
        env.create_index().await;
        env.wait_indexed(MANY_ROWS).await;
        env.load().await;
        let random = StdRng::seed_from_u64(seed);
        let started = Instant::now();
        let files = env.check_files("at the start").await;
        Model {
            env,
            seed,
            random,
            started,
            next_key: MANY_ROWS,
            default_partition,
            temp_partition,
            temp_keys: Default::default(),
            files,
            delays: Default::default(),
        }
    }

    async fn step(&mut self, step: Step) {
        let when = format!("seed {}, {:.1?}: {step:?}", self.seed, self.started.elapsed());
        println!("{when}");
        match step {
            Step::Write => self.write().await,
            Step::Flush => self.flush().await,
            Step::Merge | Step::ApplyDeletes => self.compact(step, &SHORT_STEPS).await,
            Step::Import | Step::CalmImport => assert!(self.import(step).await, "{when}: the import failed"),
            Step::AbortedImport => {
                let aborted = async || (!self.import(step).await).then_some(());
                eventually("an import is aborted before it completes", TIMEOUT, aborted).await;
            }
            Step::TwoPhaseImport => self.import_in_two_phases().await,
            Step::PassingField => self.add_and_drop_field().await,
            Step::DropPartition => self.drop_partition().await,
            Step::DropIndex => self.drop_index().await,
            Step::FallBack => eventually("inputs are loaded", TIMEOUT, async || self.fall_back().await).await,
            Step::Collect => self.collect_orphan().await,
            Step::Lose(role) => self.lose_node(role).await,
            Step::KillLeader => self.kill_leader().await,
            Step::Snapshot => self.snapshot().await,
        }
        self.files.extend(self.env.check_files(&when).await);
        self.env.check_rows(&when).await;
    }

    /// Runs one of `steps` while another step is in progress.
    async fn interleave(&mut self, steps: &[Step]) {
        let Some(&step) = steps.choose(&mut self.random) else { return };
        print!("  meanwhile ");
        Box::pin(self.step(step)).await;
    }

    fn random_partition(&mut self) -> i64 {
        if self.random.random() { self.default_partition } else { self.temp_partition }
    }

    fn new_keys(&mut self, count: i64, partition_id: i64) -> Range<i64> {
        let keys = self.next_key..self.next_key + count;
        self.next_key = keys.end;
        if partition_id == self.temp_partition {
            self.temp_keys.extend(keys.clone());
        }
        keys
    }

    /// Inserts rows, and deletes one of them and some older ones.
    async fn write(&mut self) {
        let count = self.random.random_range(10..600);
        let partition_id = self.random_partition();
        let keys = self.new_keys(count, partition_id);
        self.env.insert(keys.clone(), partition_id).await;
        // Append the latest broadcast again, with rows before and after the duplicate.
        if count % 2 == 0 {
            self.env.sim.repeat_broadcast(self.env.collection_id).await.unwrap();
        }
        let older = (0..6).map(|_| self.random.random_range(0..keys.start));
        let deletes: Vec<i64> = older.chain([keys.start]).collect();
        self.delete(deletes).await;
    }

    /// Deletes rows, including those of a running import.
    async fn delete(&mut self, keys: Vec<i64>) {
        self.env.unknown.retain(|key| !keys.contains(key));
        self.env.delete(keys).await;
    }

    async fn flush(&mut self) {
        self.write().await;
        let sealed = self.env.flush().await;
        let records = self.env.records().await;
        assert!(sealed.iter().all(|id| records.state(*id) != Some(SegmentState::Growing)), "{sealed:?} still grow");
        let saved: i64 = records.segments.iter().map(|segment| segment.num_of_rows).sum();
        assert!(usize::try_from(saved).unwrap() >= self.env.keys.len(), "only {saved} rows are in files");
        self.files.extend(records.files);
    }

    async fn compact(&mut self, step: Step, concurrent: &[Step]) {
        if self.try_compact(step, concurrent).await.is_none() {
            // Roost aborts an L0 compaction if it conflicts with an import or with rows that may be older.
            assert_eq!(step, Step::ApplyDeletes, "the compaction failed");
            eventually("the deletes are applied", TIMEOUT, async || self.try_compact(step, &[]).await).await;
        }
    }

    async fn try_compact(&mut self, step: Step, concurrent: &[Step]) -> Option<()> {
        let kind = if step == Step::ApplyDeletes { "deletes" } else { "" };
        let request = RunCompactionRequest { collection: NAME.into(), kind: kind.into(), ..Default::default() };
        // The leader's own compactions may take the segments first.
        let id = eventually("there is something to compact", TIMEOUT, async || {
            if step == Step::ApplyDeletes {
                self.flush().await;
            }
            let id = call!(self.env, operator.run_compaction(request)).id?;
            // A compaction request has no subtasks (`parts`) while it waits for sorts and index builds.
            let has_parts = eventually("the request is planned", TIMEOUT, async || {
                let described = call!(self.env, operator.describe_compaction(DescribeCompactionRequest { id }));
                (!described.parts.is_empty() || described.compaction?.state != "running")
                    .then_some(!described.parts.is_empty())
            });
            has_parts.await.then_some(id)
        })
        .await;
        self.interleave(concurrent).await;
        let parts = eventually("the compaction ends", TIMEOUT, async || {
            self.env.check_rows("during a compaction").await;
            let parts = call!(self.env, operator.describe_compaction(DescribeCompactionRequest { id })).parts;
            parts.iter().all(|part| matches!(part.state.as_str(), "completed" | "failed")).then_some(parts)
        })
        .await;
        if parts.iter().any(|part| part.state == "failed") {
            println!("  given up: {parts:?}");
            return None;
        }
        let records = self.env.records().await;
        let sources: Vec<i64> = parts.iter().flat_map(|part| part.sources.clone()).collect();
        assert!(!sources.is_empty() && sources.iter().all(|id| records.state(*id).is_none()), "{parts:?}");
        Some(())
    }

    /// Imports rows and deletes some of them meanwhile. Returns whether the import completed.
    async fn import(&mut self, step: Step) -> bool {
        let count = *[100, MANY_ROWS].choose(&mut self.random).unwrap();
        let partition_id = self.random_partition();
        let keys = self.new_keys(count, partition_id);
        self.env.unknown.extend(keys.clone());
        let id = self.submit(&keys, partition_id, Vec::new()).await;
        self.delete(vec![keys.start, keys.start + 1]).await;
        if step == Step::Import {
            let stage = self.random.random_range(1..=3);
            self.wait_for_import(id, &["announced", "scanning", "writing"][..stage]).await;
            self.interleave(&[&SHORT_STEPS[..], &[Step::Merge, Step::ApplyDeletes]].concat()).await;
        } else if step == Step::AbortedImport {
            self.wait_for_import(id, &["scanning", "writing"]).await;
            call!(self.env, operator.abort_import_job(AbortImportJobRequest { id }));
        }
        let (state, ended) = self.wait_for_import(id, &["scanning", "writing", "building"]).await;
        if state == "failed" {
            self.env.unknown.clear();
            return false;
        }
        assert_eq!(self.wait_for_import(id, &["loading"]).await.0, "completed");
        assert!(self.env.check_rows("after an import").await.is_superset(&self.env.unknown));
        if step == Step::CalmImport {
            self.delays.push(ended.elapsed());
        }
        self.env.keys.append(&mut self.env.unknown);
        true
    }

    /// Starts an import, and waits until later deletes affect its rows. Returns its id.
    async fn submit(&mut self, keys: &Range<i64>, partition_id: i64, options: Vec<KeyValuePair>) -> i64 {
        let request = ImportRequestInternal {
            collection_id: self.env.collection_id,
            partition_i_ds: vec![partition_id],
            schema: Some(self.env.schema.clone()),
            files: vec![ImportFile { id: 0, paths: vec![format!("/import/{}-{}.json", keys.start, keys.end - 1)] }],
            options,
            ..Default::default()
        };
        let before = self.last_import().await;
        // A blind retry would import the rows twice, so check the job list to see whether the call took effect.
        let id = eventually("the import is accepted", TIMEOUT, async || {
            let response = with_timeout(self.env.leader.datacoord.import_v2(request.clone())).await;
            let new = self.last_import().await.filter(|id| Some(*id) != before);
            if new.is_none() {
                println!("no import was started: {response:?}");
            }
            new
        })
        .await;
        self.wait_for_import(id, &["announced"]).await;
        id
    }

    async fn last_import(&mut self) -> Option<i64> {
        let jobs = call!(self.env, operator.list_import_jobs(Filter::default())).jobs;
        jobs.last().map(|job| job.id)
    }

    /// Waits until an import is in none of these states. Returns its state, and the last time at which it was known to
    /// be in one of them. No search may find a row of an import that may still fail.
    async fn wait_for_import(&mut self, id: i64, states: &[&str]) -> (String, Instant) {
        let mut last_seen = Instant::now();
        eventually("the import advances", TIMEOUT, async || {
            let found = self.env.check_rows("during an import").await;
            let sent_at = Instant::now();
            let job = call!(self.env, operator.describe_import_job(DescribeImportJobRequest { id })).job.unwrap();
            let is_visible = matches!(job.state.as_str(), "loading" | "completed");
            assert!(is_visible || found.is_disjoint(&self.env.unknown), "rows are found of {job:?}");
            if states.contains(&job.state.as_str()) {
                last_seen = sent_at;
                return None;
            }
            Some((job.state, last_seen))
        })
        .await
    }

    async fn drop_partition(&mut self) {
        let keys = self.new_keys(500, self.temp_partition);
        self.env.insert(keys, self.temp_partition).await;
        self.env.release().await;
        self.env.drop_partition(PARTITION).await;
        self.env.keys = &self.env.keys - &std::mem::take(&mut self.temp_keys);
        self.temp_partition = self.env.ensure_partition(PARTITION).await;
        self.env.load().await;
    }

    async fn drop_index(&mut self) {
        self.env.release().await;
        let request = DropIndexRequest { collection_name: NAME.into(), ..Default::default() };
        call!(self.env, milvus.drop_index(request));
        let indexes = self.env.store.path().join("index_files");
        assert!(!self.env.records().await.files.iter().any(|file| file.starts_with(&indexes)));
        self.env.create_index().await;
        self.env.load().await;
    }

    /// Writes deletes into the result of a merge, and loads the collection while no node can index that result.
    /// Succeeds if inputs of a merge were loaded in its place.
    async fn fall_back(&mut self) -> Option<()> {
        let pause = PauseGarbageCollectionRequest { seconds: 3600, ..Default::default() };
        call!(self.env, operator.pause_garbage_collection(pause));
        // Only indexed segments are merged, and no other merge may take them first.
        self.env.ctl("config set compaction.automatic=false").await;
        eventually("all segments are indexed", TIMEOUT, async || {
            let request = DescribeIndexRequest { collection_name: NAME.into(), ..Default::default() };
            let indexes = call!(self.env, milvus.describe_index(request)).index_descriptions;
            indexes.iter().all(|index| index.pending_index_rows == 0).then_some(())
        })
        .await;
        let knobs = Knobs { slow_ms: SLOW_MS, ..Knobs::default() };
        self.env.set_role_knobs("datanode", Knobs { full_disk: true, ..knobs }).await;
        self.compact(Step::Merge, &[]).await;
        self.delete(self.env.keys.iter().copied().take(2).collect()).await;
        self.compact(Step::ApplyDeletes, &[]).await;
        self.env.release().await;
        self.env.load().await;
        self.env.check_rows("without indexes").await;
        let request = GetRecoveryInfoRequestV2 { collection_id: self.env.collection_id, ..Default::default() };
        let loaded = call!(self.env, datacoord.get_recovery_info_v2(request)).segments;
        let records = self.env.records().await;
        call!(self.env, operator.resume_garbage_collection(ResumeGarbageCollectionRequest::default()));
        self.env.set_role_knobs("datanode", knobs).await;
        self.env.ctl("config unset compaction.automatic").await;
        loaded.iter().any(|segment| records.state(segment.id).is_none()).then_some(())
    }

    /// Creates an orphan file, as a lost worker would, and has it garbage collected.
    async fn collect_orphan(&mut self) {
        let dir =
            self.env.store.path().join(format!("insert_log/{}/{}/1/0", self.env.collection_id, self.default_partition));
        fs::create_dir_all(&dir).unwrap();
        fs::write(dir.join("2"), "").unwrap();
        self.run_gc().await;
        assert!(files_in(&dir).is_empty(), "a file without a record is left");
    }

    /// Requests a GC run, and waits until no run is scanning for orphan files.
    async fn run_gc(&mut self) {
        let id = call!(self.env, operator.start_garbage_run(StartGarbageRunRequest { dry: false })).id;
        eventually("the run ends", TIMEOUT, async || {
            let runs = call!(self.env, operator.list_garbage_runs(ListGarbageRunsRequest {})).runs;
            runs.iter().all(|run| !run.scan || run.ended_ms != 0).then_some(())
        })
        .await;
        let run = call!(self.env, operator.describe_garbage_run(DescribeGarbageRunRequest { id }));
        assert_eq!(run.failed_files, 0, "{run:?}");
    }

    /// Takes a node down, and restarts it with empty memory once searches succeed without it.
    async fn lose_node(&mut self, role: &str) {
        let power = *[Power::Crashed, Power::Stopped].choose(&mut self.random).unwrap();
        let mut nodes = self.env.sim.nodes().await.unwrap();
        nodes.retain(|node| node.role == role);
        nodes.shuffle(&mut self.random);
        let lost = nodes.iter().max_by_key(|node| node.channels.len()).unwrap();
        self.env.sim.power(lost.number, power).await.unwrap();
        self.env.check_rows(&format!("a {role} is {power:?}")).await;
        self.env.sim.power(lost.number, Power::Running).await.unwrap();
        eventually("the node has a new session", TIMEOUT, async || {
            let nodes = self.env.sim.nodes().await.ok()?;
            nodes.iter().any(|node| node.number == lost.number && node.server_id > lost.server_id).then_some(())
        })
        .await;
    }

    async fn kill_leader(&mut self) {
        let cluster = &mut self.env.cluster;
        let leader = cluster.leader().await;
        cluster.node(leader).kill();
        assert_ne!(cluster.leader().await, leader);
        cluster.node(leader).start();
    }

    /// Collects garbage until there is none.
    async fn collect_all(&mut self) {
        let started = Instant::now();
        loop {
            self.run_gc().await;
            let garbage = self.env.garbage().await;
            if garbage.is_empty() {
                return;
            }
            assert!(started.elapsed() < TIMEOUT, "seed {}: never collected: {garbage:?}", self.seed);
        }
    }

    /// Checks that only needed files stay, that they contain all rows, and that none outlives the collection.
    async fn finish(mut self) {
        self.step(Step::Flush).await;
        self.collect_all().await;
        for dir in ["insert_log", "stats_log", "delta_log", "index_files"] {
            let dir = self.env.store.path().join(dir);
            let is_collected = |file: &PathBuf| file.starts_with(&dir) && !file.exists();
            assert!(self.files.iter().any(is_collected), "nothing was collected in {dir:?}");
        }
        let file_count = self.env.check_files("at the end").await.len();
        self.env.release().await;
        self.env.load().await;
        let rows = self.env.check_rows("loaded from the files that are left").await.len();

        let request = DropCollectionRequest { collection_name: NAME.into(), ..Default::default() };
        call!(self.env, milvus.drop_collection(request));
        let request = GcConfirmRequest { collection_id: self.env.collection_id, partition_id: -1 };
        eventually("no record and no file is left", TIMEOUT, async || {
            self.run_gc().await;
            let confirmed = call!(self.env, datacoord.gc_confirm(request)).gc_finished;
            (confirmed && files_in(self.env.store.path()).is_empty()).then_some(())
        })
        .await;
        println!("seed {}: {rows} rows were in {file_count} of {} files before the drop", self.seed, self.files.len());
        println!("seed {}: imported rows were found at most {:.0?} after \"completed\"", self.seed, self.delays);
        self.env.finish().await;
    }
}
