//! Executes one garbage collection run: deletes files in batches, called steps, and commits the progress.

use std::collections::BTreeSet;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::TryStreamExt;
use object_store::path::Path;
use roost_cluster::call_error::CallError;
use roost_cluster::leader::Leader;
use roost_config::ObjectStoreConfig;
use roost_platform::objects::StorageClient;
use roost_raft::kv::Read;
use roost_state_machine::pb::store;
use roost_state_machine::state::data::collection_snapshot::SnapshotView;
use roost_state_machine::state::data::garbage::{EndGc, GcProgress, GcStep, StepPermission};
use roost_state_machine::state::data::history::{HistoryView, PRUNE_BATCH_SIZE, PruneHistory};

use super::usage::UsageSource;

pub(super) const FILES_PER_STEP: usize = 1000;
/// How long a step may delete files. The state machine considers the step finished after twice this time.
const STEP_TIMEOUT: Duration = Duration::from_secs(30);
/// A run is aborted after this many consecutive steps that delete nothing.
const FAILED_STEPS_MAX: u32 = 3;

/// A file to delete.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct GarbageFile {
    pub path: Path,
    pub bytes: u64,
    /// 0 if it is unknown.
    pub collection_id: i64,
}

/// Why a run ends early.
#[derive(Debug, thiserror::Error)]
pub(super) enum GcError {
    /// This node may have lost leadership. The next leader resumes the run.
    #[error(transparent)]
    Raft(#[from] CallError),
    #[error("{0}")]
    Failed(String),
}

impl From<io::Error> for GcError {
    fn from(error: io::Error) -> Self {
        GcError::Raft(error.into())
    }
}

/// The state and dependencies of one GC run.
pub(super) struct Collector {
    pub leader: Leader,
    pub settings: Arc<ObjectStoreConfig>,
    pub store: StorageClient,
    pub temp_dir: PathBuf,
    pub usage: Arc<dyn UsageSource>,
    pub run: store::GarbageRun,
    /// The progress that has not been committed yet.
    pub progress: GcProgress,
    pub failed_steps: u32,
    /// When the orphan scan began, by the object store's clock.
    pub store_now_ms: Option<u64>,
}

impl Collector {
    /// Executes the run and records its end. An error means that the run is not over.
    pub(super) async fn execute(mut self) -> Result<(), CallError> {
        match self.delete_garbage().await {
            Ok(()) => {}
            Err(GcError::Raft(error)) => return Err(error),
            Err(GcError::Failed(reason)) => self.progress.add_error(reason),
        }
        let run = self.run.id;
        let progress = std::mem::take(&mut self.progress);
        tracing::info!(run, dry = self.run.dry, %progress, errors = ?progress.errors, "garbage collection has run");
        self.leader.propose(EndGc { run, progress }).await?;
        Ok(())
    }

    async fn delete_garbage(&mut self) -> Result<(), GcError> {
        let unread = self.read(|read| SnapshotView::new(read).unread()).await?;
        if let Some(id) = unread.first().filter(|_| !self.run.dry) {
            let advice = "see the leader's log, and repair or drop it";
            self.progress
                .add_error(format!("Milvus' snapshot {id} is not read yet, so its collection is spared: {advice}"));
        }
        if self.run.scan {
            self.precheck().await?;
        }
        self.prune_history().await?;
        self.delete_records().await?;
        if self.run.scan {
            self.delete_orphans().await?;
        }
        Ok(())
    }

    /// Deletes the old definitions that have left their windows.
    async fn prune_history(&self) -> Result<(), GcError> {
        let drop_tolerance_ms = self.settings.gc_drop_tolerance_ms;
        let now_ms = self.leader.view()?.clock_ms()?;
        loop {
            let outdated = self.read(move |read| HistoryView::new(read).outdated(drop_tolerance_ms, now_ms)).await?;
            if outdated.is_empty() || self.run.dry {
                return Ok(());
            }
            for collections in outdated.chunks(PRUNE_BATCH_SIZE) {
                self.leader.propose(PruneHistory { collections: collections.to_vec(), drop_tolerance_ms }).await?;
            }
        }
    }

    /// Reads the state on a thread that may block, because there can be many records.
    pub(super) async fn read<T: Send + 'static>(
        &self,
        read: impl FnOnce(&dyn Read) -> io::Result<T> + Send + 'static,
    ) -> Result<T, GcError> {
        Ok(self.leader.read(move |view| read(view.as_ref())).await?)
    }

    /// Deletes files and returns those that could not be deleted. A dry run only counts them.
    pub(super) async fn delete(&mut self, files: &[GarbageFile]) -> Result<BTreeSet<Path>, GcError> {
        if self.run.dry {
            self.count_deleted(files.iter());
            for file in files {
                self.progress.add_example(file.path.as_ref());
            }
            return Ok(BTreeSet::new());
        }
        let mut undeleted = BTreeSet::new();
        for files in files.chunks(FILES_PER_STEP) {
            undeleted.append(&mut self.step(files).await?);
        }
        Ok(undeleted)
    }

    async fn step(&mut self, files: &[GarbageFile]) -> Result<BTreeSet<Path>, GcError> {
        self.check_markers().await?;
        let collections: BTreeSet<i64> = files.iter().map(|file| file.collection_id).collect();
        let all_paths = || files.iter().map(|file| file.path.clone());
        match self.report(collections.into_iter().collect()).await? {
            StepPermission::Proceed => {}
            StepPermission::Paused => return Ok(all_paths().collect()),
            StepPermission::Stop => return Err(GcError::Failed("the run was stopped".to_owned())),
        }
        let started = Instant::now();
        let paths = all_paths().collect::<Vec<_>>();
        let undeleted = match tokio::time::timeout(STEP_TIMEOUT, self.store.delete(&paths)).await {
            Ok(undeleted) => undeleted,
            Err(_) => paths.into_iter().map(|path| (path, "the object store is too slow".to_owned())).collect(),
        };
        for (path, error) in &undeleted {
            self.progress.add_error(format!("{path}: {error}"));
        }
        self.progress.failed_files = self.progress.failed_files.saturating_add(undeleted.len() as u64);
        let undeleted: BTreeSet<Path> = undeleted.into_iter().map(|(path, _)| path).collect();
        self.count_deleted(files.iter().filter(|file| !undeleted.contains(&file.path)));
        self.failed_steps = if undeleted.len() < files.len() { 0 } else { self.failed_steps.saturating_add(1) };
        // Report before sleeping, so that a waiting pause request sees that the step has finished.
        self.report(Vec::new()).await?;
        if self.failed_steps >= FAILED_STEPS_MAX {
            return Err(GcError::Failed("the object store does not delete files".to_owned()));
        }
        self.limit_rate(started, files.len()).await;
        Ok(undeleted)
    }

    /// Commits the progress and requests permission to delete files of `collections`.
    async fn report(&mut self, collections: Vec<i64>) -> Result<StepPermission, CallError> {
        let run = self.run.id;
        let progress = std::mem::take(&mut self.progress);
        self.leader.propose(GcStep { run, progress, collections }).await
    }

    fn count_deleted<'f>(&mut self, files: impl Iterator<Item = &'f GarbageFile>) {
        for file in files {
            self.progress.files = self.progress.files.saturating_add(1);
            self.progress.bytes = self.progress.bytes.saturating_add(file.bytes);
        }
    }

    async fn limit_rate(&self, started: Instant, files: usize) {
        let per_s = self.settings.gc_files_per_s;
        if per_s > 0 {
            let min_duration = Duration::from_secs(files as u64) / per_s;
            tokio::time::sleep(min_duration.saturating_sub(started.elapsed())).await;
        }
    }

    pub(super) async fn list_files(&self, prefix: &str) -> Result<Vec<object_store::ObjectMeta>, GcError> {
        self.store.list(prefix).try_collect().await.map_err(|error| self.list_error(prefix, &error))
    }

    pub(super) fn list_error(&self, prefix: &str, error: &object_store::Error) -> GcError {
        GcError::Failed(format!("cannot list {prefix}: {}", self.store.format_error(error)))
    }
}
