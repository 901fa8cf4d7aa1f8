//! One run of garbage collection: its steps, and its report.

use std::collections::BTreeSet;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::TryStreamExt;
use object_store::path::Path;
use roost_core::cluster::call_error::CallError;
use roost_core::cluster::leader::Leader;
use roost_core::config::ObjectStorage;
use roost_core::error::Rejection;
use roost_core::objects::Store;
use roost_core::pb::store;
use roost_core::state::garbage::{Progress, Step};
use roost_core::state::{Command, GarbageCommand, GarbageReply, Reply};
use roost_raft::kv::Read;

use super::loaded::Loaded;

/// Maximum number of files of one step.
pub(super) const FILES_AT_ONCE: usize = 1000;
/// How long a step may delete files. The state considers it over after twice this time.
const STEP_WAIT: Duration = Duration::from_secs(30);
/// A run ends after this many steps without any success in a row.
const FAILED_STEPS_MAX: u32 = 3;

/// A file to delete.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Target {
    pub path: Path,
    pub bytes: u64,
    /// 0 if it is unknown.
    pub collection_id: i64,
}

/// Why a run ends early.
#[derive(Debug, thiserror::Error)]
pub(super) enum Halt {
    /// This node may not lead any more. The next leader continues the run.
    #[error(transparent)]
    Log(#[from] CallError),
    #[error("{0}")]
    Failed(String),
}

impl From<io::Error> for Halt {
    fn from(error: io::Error) -> Self {
        Halt::Log(error.into())
    }
}

/// Everything that a run needs.
pub(super) struct Collector {
    pub leader: Leader,
    pub settings: Arc<ObjectStorage>,
    pub store: Store,
    /// The folder for temporary files.
    pub scratch: PathBuf,
    pub loaded: Arc<dyn Loaded>,
    pub run: store::GarbageRun,
    /// What was done since the last report.
    pub progress: Progress,
    pub failed_steps: u32,
    /// When the scan began, by the clock of the store.
    pub store_ms: Option<u64>,
}

/// Executes a command of garbage collection.
pub(super) async fn propose(leader: &Leader, command: GarbageCommand) -> Result<GarbageReply, CallError> {
    match leader.propose(Command::Garbage(command)).await? {
        Reply::Garbage(reply) => Ok(reply),
        other => {
            tracing::error!(?other, "unexpected reply to a command of garbage collection");
            Err(Rejection::Internal { detail: "unexpected reply of the state machine".into() }.into())
        }
    }
}

impl Collector {
    /// Executes the run and records its end. An error means that the run is not over.
    pub(super) async fn execute(mut self) -> Result<(), CallError> {
        match self.delete_garbage().await {
            Ok(()) => {}
            Err(Halt::Log(error)) => return Err(error),
            Err(Halt::Failed(why)) => self.progress.fail(why),
        }
        let (run, progress) = (self.run.id, std::mem::take(&mut self.progress));
        tracing::info!(run, dry = self.run.dry, %progress, errors = ?progress.errors, "garbage collection has run");
        self.propose(GarbageCommand::End { run, progress }).await?;
        Ok(())
    }

    async fn delete_garbage(&mut self) -> Result<(), Halt> {
        if self.run.scan {
            self.survey().await?;
        }
        self.delete_records().await?;
        if self.run.scan {
            self.delete_orphans().await?;
        }
        Ok(())
    }

    pub(super) async fn propose(&self, command: GarbageCommand) -> Result<GarbageReply, CallError> {
        propose(&self.leader, command).await
    }

    /// Reads the state on a thread that may block, because there can be many records.
    pub(super) async fn read<T: Send + 'static>(
        &self,
        read: impl FnOnce(&dyn Read) -> io::Result<T> + Send + 'static,
    ) -> Result<T, Halt> {
        Ok(self.leader.read(move |view| read(view.as_ref())).await?)
    }

    /// Deletes files and returns those that are left. A dry run only counts them.
    pub(super) async fn delete(&mut self, files: &[Target]) -> Result<BTreeSet<Path>, Halt> {
        if self.run.dry {
            self.count(files.iter());
            files.iter().for_each(|file| self.progress.show(file.path.as_ref()));
            return Ok(BTreeSet::new());
        }
        let mut left = BTreeSet::new();
        for files in files.chunks(FILES_AT_ONCE) {
            left.append(&mut self.step(files).await?);
        }
        Ok(left)
    }

    async fn step(&mut self, files: &[Target]) -> Result<BTreeSet<Path>, Halt> {
        self.check_markers().await?;
        let collections: BTreeSet<i64> = files.iter().map(|file| file.collection_id).collect();
        let all = || files.iter().map(|file| file.path.clone());
        match self.report(collections.into_iter().collect()).await? {
            GarbageReply::Go => {}
            GarbageReply::Paused => return Ok(all().collect()),
            _ => return Err(Halt::Failed("the run was stopped".to_owned())),
        }
        let (begun, paths) = (Instant::now(), all().collect::<Vec<_>>());
        let left = match tokio::time::timeout(STEP_WAIT, self.store.delete(&paths)).await {
            Ok(left) => left,
            Err(_) => paths.into_iter().map(|path| (path, "the object store is too slow".to_owned())).collect(),
        };
        left.iter().for_each(|(path, error)| self.progress.fail(format!("{path}: {error}")));
        self.progress.failed_files = self.progress.failed_files.saturating_add(left.len() as u64);
        let left: BTreeSet<Path> = left.into_iter().map(|(path, _)| path).collect();
        self.count(files.iter().filter(|file| !left.contains(&file.path)));
        self.failed_steps = if left.len() < files.len() { 0 } else { self.failed_steps.saturating_add(1) };
        // Tells a waiting pause that the step is over, before the leader sleeps.
        self.report(Vec::new()).await?;
        if self.failed_steps >= FAILED_STEPS_MAX {
            return Err(Halt::Failed("the object store does not delete files".to_owned()));
        }
        self.limit_rate(begun, files.len()).await;
        Ok(left)
    }

    /// Reports the progress, and asks whether files of these collections may be deleted now.
    async fn report(&mut self, collections: Vec<i64>) -> Result<GarbageReply, CallError> {
        let (run, progress) = (self.run.id, std::mem::take(&mut self.progress));
        self.propose(GarbageCommand::Step(Step { run, progress, collections })).await
    }

    fn count<'f>(&mut self, files: impl Iterator<Item = &'f Target>) {
        for file in files {
            self.progress.files = self.progress.files.saturating_add(1);
            self.progress.bytes = self.progress.bytes.saturating_add(file.bytes);
        }
    }

    async fn limit_rate(&self, begun: Instant, files: usize) {
        let per_s = self.settings.gc_files_per_s;
        if per_s > 0 {
            let due = Duration::from_secs(files as u64) / per_s;
            tokio::time::sleep(due.saturating_sub(begun.elapsed())).await;
        }
    }

    /// Lists the files in a folder that belongs to one collection.
    pub(super) async fn files_in(&self, folder: &str, collection_id: i64) -> Result<Vec<Target>, Halt> {
        let target = |file: object_store::ObjectMeta| Target { path: file.location, bytes: file.size, collection_id };
        self.store.list(folder).map_ok(target).try_collect().await.map_err(|error| self.cannot_list(folder, &error))
    }

    pub(super) fn cannot_list(&self, folder: &str, error: &object_store::Error) -> Halt {
        Halt::Failed(format!("cannot list {folder}: {}", self.store.explain(error)))
    }
}
