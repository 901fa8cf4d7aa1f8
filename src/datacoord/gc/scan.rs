//! Deletes files without records: the results of failed tasks, and files of nodes that died before they reported them.

use std::time::{Duration, Instant};

use futures::{StreamExt, TryStreamExt};
use object_store::ObjectMeta;
use roost_core::cluster::call_error::CallError;
use roost_core::state::View;
use roost_core::state::backup::Pins;
use roost_core::state::garbage::{GarbageView, Origin};
use roost_raft::mutation;

use super::collector::{Collector, FILES_AT_ONCE, Halt, Target};
use super::matcher::{FOLDERS, FileMatcher};
use super::{Markers, marker, names};

/// How long a read may wait for a majority.
const READ_WAIT: Duration = Duration::from_secs(10);

/// Files without records.
#[derive(Default)]
pub(super) struct Orphans {
    /// Those that may be deleted now.
    files: Vec<Target>,
    /// Those that another cluster has written.
    pub foreign: Vec<ObjectMeta>,
}

impl Collector {
    pub(super) async fn delete_orphans(&mut self) -> Result<(), Halt> {
        // Only its age protects a file that a node has not reported yet, and the nodes' clocks may all be ahead.
        let markers = Markers::new(&self.store, self.leader.replica().as_ref(), &self.settings)?;
        self.store_ms = markers.store_time_ms().await;
        for folder in FOLDERS {
            let mut listing = self.store.scan(folder).try_chunks(FILES_AT_ONCE);
            while let Some(files) = listing.next().await {
                let files = files.map_err(|error| self.cannot_list(folder, &error.1))?;
                let orphans = self.orphans(files).await?;
                self.delete(&orphans.files).await?;
            }
        }
        Ok(())
    }

    /// Returns the files that no record names. The records are read after the listing, so they include every file that
    /// was reported before it.
    pub(super) async fn orphans(&self, files: Vec<ObjectMeta>) -> Result<Orphans, Halt> {
        self.leader.replica().read_barrier(Instant::now() + READ_WAIT).await.map_err(CallError::from)?;
        let named = |file: ObjectMeta| Some((self.store.name(&file.location)?.to_owned(), file));
        let files: Vec<_> = files.into_iter().filter_map(named).collect();
        let (tolerance_ms, dry) = (self.settings.gc_missing_tolerance_ms, self.run.dry);
        let today_ms = self.store_ms.unwrap_or_else(|| self.leader.now_ms());
        self.read(move |read| {
            let pins = Pins::read(read)?;
            let (garbage, now_ms, mut matcher) =
                (GarbageView::new(read), View::new(read).clock_ms()?.min(today_ms), FileMatcher::new(read)?);
            let (ownership, mut found) = (garbage.ownership()?, Orphans::default());
            for (name, file) in files {
                if mutation::active("collect-live-files") {
                    found.files.push(Target { path: file.location, bytes: file.size, collection_id: 0 });
                    continue;
                }
                let (highest_id, written_ms) = (names::highest_id(&name), marker::written_ms(&file));
                let origin = ownership.origin(highest_id, written_ms);
                let is_young = now_ms.saturating_sub(written_ms) < tolerance_ms;
                if is_young && origin != Origin::Foreign {
                    continue;
                }
                let orphan = if ownership.is_unassigned(highest_id) { Some(0) } else { matcher.orphan(&name)? };
                let Some(collection_id) = orphan else { continue };
                if origin == Origin::Foreign {
                    found.foreign.push(file);
                } else if !pins.keeps_file(&name, written_ms) && (dry || !garbage.is_paused(collection_id)?) {
                    found.files.push(Target { path: file.location, bytes: file.size, collection_id });
                }
            }
            Ok(found)
        })
        .await
    }
}
