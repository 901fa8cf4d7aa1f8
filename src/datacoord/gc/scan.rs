//! Deletes files without records: the results of failed tasks, and files of nodes that died before they reported them.

use std::time::{Duration, Instant};

use futures::{StreamExt, TryStreamExt};
use object_store::ObjectMeta;
use roost_core::cluster::call_error::CallError;
use roost_core::state::garbage::GarbageView;
use roost_core::state::{GarbageCommand, View};

use super::collector::{Collector, FILES_AT_ONCE, Halt, Target};
use super::matcher::{FOLDERS, FileMatcher};

/// How long a read may wait for a majority.
const READ_WAIT: Duration = Duration::from_secs(10);
/// The object store's clock may differ by this from the cluster's.
const CLOCK_MS: u64 = 10 * 60 * 1000;
/// Why deletions are held back if the store has files from before the cluster's creation.
const FOREIGN: &str = "the object store has files that are older than this cluster, so another one may use them";

/// Files without records.
#[derive(Default)]
struct Orphans {
    files: Vec<Target>,
    /// Whether one of them may belong to another cluster.
    foreign: bool,
}

impl Collector {
    pub(super) async fn delete_orphans(&mut self) -> Result<(), Halt> {
        let since_ms = self.read(|read| Ok(GarbageView::new(read).status()?.since_ms)).await?;
        if since_ms > 0 && !self.run.dry {
            // Another cluster's old files, which reveal it, may be listed after its new ones.
            self.scan(false).await?;
        }
        self.scan(true).await
    }

    /// Searches all folders, and deletes the files that it finds only if `deletes` is set.
    async fn scan(&mut self, deletes: bool) -> Result<(), Halt> {
        for folder in FOLDERS {
            let mut listing = self.store.list(folder).try_chunks(FILES_AT_ONCE);
            while let Some(files) = listing.next().await {
                let files = files.map_err(|error| self.cannot_list(folder, &error.1))?;
                let orphans = self.orphans(files).await?;
                if orphans.foreign && !self.run.dry {
                    self.propose(GarbageCommand::Hold { reason: FOREIGN.to_owned() }).await?;
                    return Err(Halt::Failed(FOREIGN.to_owned()));
                }
                if deletes {
                    self.delete(&orphans.files).await?;
                }
            }
        }
        Ok(())
    }

    /// Returns the files that no record names. The records are read after the listing, so they include every file that
    /// was reported before it.
    async fn orphans(&self, files: Vec<ObjectMeta>) -> Result<Orphans, Halt> {
        self.replica.read_barrier(Instant::now() + READ_WAIT).await.map_err(CallError::from)?;
        let named = |file: ObjectMeta| Some((self.store.name(&file.location)?.to_owned(), file));
        let files: Vec<_> = files.into_iter().filter_map(named).collect();
        let (tolerance_ms, dry) = (self.settings.gc_missing_tolerance_ms, self.run.dry);
        self.read(move |read| {
            let (garbage, now_ms, mut matcher) =
                (GarbageView::new(read), View::new(read).clock_ms()?, FileMatcher::new(read)?);
            let (since_ms, mut found) = (garbage.status()?.since_ms, Orphans::default());
            for (name, file) in files {
                let written_ms = u64::try_from(file.last_modified.timestamp_millis()).unwrap_or(0);
                if now_ms.saturating_sub(written_ms) < tolerance_ms {
                    continue;
                }
                let Some(collection_id) = matcher.orphan(&name)? else { continue };
                if dry || !garbage.is_paused(collection_id)? {
                    found.foreign |= written_ms.saturating_add(CLOCK_MS) < since_ms;
                    found.files.push(Target { path: file.location, bytes: file.size, collection_id });
                }
            }
            Ok(found)
        })
        .await
    }
}
