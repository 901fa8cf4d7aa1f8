//! Flushes all collections, so that the files of a backup have every write that was acknowledged before it.

use std::collections::BTreeSet;
use std::io;
use std::time::{Duration, Instant};

use futures::{StreamExt, stream};
use parking_lot::Mutex;
use roost_cluster::delivery::has_streaming_node;
use roost_cluster::leader::Leader;
use roost_datacoord::{Cut, FlushError, Flusher};
use roost_state_machine::pb::store;
use roost_state_machine::state::cluster::backup::{RecordCuts, cuts};
use roost_state_machine::state::streaming::quarantine;
use roost_state_machine::state::streaming::replayed_drop::{self, DropScope};
use roost_state_machine::state::{View, closing};

use super::BackupContext;
use super::task::BackupError;

/// Most flushes only wait for the next sync of their WAL and for a checkpoint, which they share.
const CONCURRENT_FLUSHES: usize = 256;
/// A backup must end although collections keep coming.
const LATE_ROUNDS_MAX: u32 = 3;
const DROP_POLL_INTERVAL: Duration = Duration::from_millis(250);

impl BackupContext {
    /// Returns why the backup in progress is incomplete, or an empty text.
    pub(super) async fn flush_all(&self, leader: &Leader) -> Result<String, BackupError> {
        let mut known = BTreeSet::new();
        let unflushed = self.flush(leader, read_new_collections(leader, &mut known).await?).await?;
        self.wait_for_drops(leader).await?;
        // The backup owes no write of a collection that has appeared meanwhile, but a restore needs its cut.
        for _ in 0..LATE_ROUNDS_MAX {
            let late = read_new_collections(leader, &mut known).await?;
            if late.is_empty() || !self.flush(leader, late).await?.is_empty() {
                break;
            }
        }
        Ok(unflushed)
    }

    /// Waits for the flushes of earlier drops. One that is unfinished in the backup is incomplete after a restore.
    async fn wait_for_drops(&self, leader: &Leader) -> Result<(), BackupError> {
        let deadline = Instant::now() + Duration::from_millis(self.live_config.get().backup.flush_timeout_ms);
        let wait = async {
            let ids = closing::collection_ids(leader.view()?.as_ref())?;
            for id in ids {
                while is_being_flushed(leader, id)? && Instant::now() < deadline {
                    tokio::time::sleep(DROP_POLL_INTERVAL).await;
                }
            }
            io::Result::Ok(())
        };
        wait.await.map_err(|error| error.to_string())?;
        Ok(())
    }

    /// Records the cuts. Returns why some collections were not flushed, or an empty text.
    async fn flush(
        &self,
        leader: &Leader,
        collections: Vec<(String, store::Collection)>,
    ) -> Result<String, BackupError> {
        let Some(datacoord) = self.datacoord.get() else { return Ok(String::new()) };
        let total = collections.len();
        if total == 0 {
            return Ok(String::new());
        }
        if let Some(reason) = self.read(|read| why_nothing_flushes(&View::new(read)))? {
            return Ok(format!("no collection was flushed, because {reason}"));
        }
        let flusher = datacoord.flusher(leader);
        let timeout = Duration::from_millis(self.live_config.get().backup.flush_timeout_ms);
        let last_success = Mutex::new(Instant::now());
        let flush = |(name, row): (String, store::Collection)| {
            let deadline = *last_success.lock() + timeout;
            let cut = flush_unless_dropped(leader, &flusher, row, deadline);
            async move { cut.await.map_err(|error| format!("{name}: {error}")) }
        };
        let mut flushes = stream::iter(collections).map(flush).buffer_unordered(CONCURRENT_FLUSHES);
        let mut time_ticks: Vec<(String, u64)> = Vec::new();
        let mut failures = Vec::new();
        while let Some(result) = flushes.next().await {
            match result {
                Ok(cut) => {
                    time_ticks.extend(cut);
                    *last_success.lock() = Instant::now();
                }
                Err(failure) => failures.push(failure),
            }
        }
        if self.read(|read| View::new(read).rules())?.backups_record_cuts() {
            for batch in time_ticks.chunks(cuts::BATCH_SIZE) {
                self.propose(leader, RecordCuts { cuts: batch.to_vec() }).await?;
            }
        }
        let describe =
            |first: &String| format!("{} of {total} collections were not flushed, such as {first}", failures.len());
        Ok(failures.first().map(describe).unwrap_or_default())
    }
}

/// Returns the collections whose vchannels are not `known`, and adds those.
async fn read_new_collections(
    leader: &Leader,
    known: &mut BTreeSet<Vec<String>>,
) -> Result<Vec<(String, store::Collection)>, BackupError> {
    let mut collections = leader.read(read_collections).await.map_err(|error| error.to_string())?;
    collections.retain(|(_, row)| known.insert(row.vchannels.clone()));
    Ok(collections)
}

/// Returns the collections that may have buffered writes, with their qualified names. Schemas are large, and left out.
fn read_collections(view: &View<'_>) -> io::Result<Vec<(String, store::Collection)>> {
    let mut collections = Vec::new();
    if !view.streaming()?.ever_enabled {
        return Ok(collections);
    }
    // No node reads these again. `restore_unfinished` reports their collections.
    let closed = replayed_drop::closed_vchannels(view.as_ref())?;
    let is_dropped = |vchannel: &String| closed.get(vchannel) == Some(&DropScope::Collection);
    for database in view.databases(None, usize::MAX)? {
        for id in view.collection_ids(database.id, None, usize::MAX)? {
            let Some(store::Collection { name, vchannels, .. }) = view.collection_by_id(id)? else { continue };
            if vchannels.iter().any(is_dropped) {
                continue;
            }
            let row = store::Collection { id, vchannels, ..Default::default() };
            collections.push((format!("{}.{name}", database.name), row));
        }
    }
    Ok(collections)
}

fn is_being_flushed(leader: &Leader, dropped_id: i64) -> io::Result<bool> {
    let view = leader.view()?;
    Ok(closing::is_closing(view.as_ref(), dropped_id)? && why_nothing_flushes(&view)?.is_none())
}

fn why_nothing_flushes(view: &View<'_>) -> io::Result<Option<&'static str>> {
    if quarantine::duration(view.as_ref())?.is_some() {
        return Ok(Some("no channel was assigned yet"));
    }
    Ok((!has_streaming_node(view)?).then_some("no streaming node was running"))
}

async fn flush_unless_dropped(
    leader: &Leader,
    flusher: &Flusher,
    row: store::Collection,
    deadline: Instant,
) -> Result<Cut, FlushError> {
    let exists = || leader.view()?.collection_by_id(row.id).map(|row| row.is_some());
    let dropped = async {
        while exists()? {
            tokio::time::sleep(DROP_POLL_INTERVAL).await;
        }
        Ok::<_, FlushError>(Cut::new())
    };
    tokio::select! {
        biased;
        result = dropped => result,
        result = flusher.flush(&row, deadline) => match result {
            Err(_) if !exists()? => Ok(Cut::new()),
            result => result,
        },
    }
}
