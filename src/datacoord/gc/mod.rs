//! Garbage collection: deletes the files and records of dropped segments and indexes, and files that no record names.
//! The runs, their results, and pauses are in the log (`state/garbage`).
//!
//! - `collector`: one run with its steps; `records`: dropped segments and indexes; `scan`: files without records;
//! - `unused`: finds records that can be discarded; `matcher`: decides whether a file has a record;
//! - `names`: the files of a record; `loaded`: the segments that query nodes use;
//! - `survey`: compares records and store before a scan; `missing`: recorded files that do not exist;
//! - `promised`: the files that must exist; `imported`: a first look for them after an import;
//! - `marker`: tells clusters on one root path of each other; `probe`: renews it;
//! - `calls`: the calls about garbage collection; `health`, `metrics`: what monitoring sees.

mod calls;
mod collector;
mod health;
mod imported;
mod loaded;
mod marker;
mod matcher;
mod metrics;
mod missing;
mod names;
mod probe;
mod promised;
mod records;
mod scan;
mod survey;
#[cfg(test)]
mod tests;
mod twin;
mod unused;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use roost_core::cluster::call_error::CallError;
use roost_core::cluster::replica::Replica;
use roost_core::config::ObjectStorage;
use roost_core::error::Rejection;
use roost_core::nodes::proxy::SessionFolder;
use roost_core::objects::Store;
use roost_core::state::garbage::{Progress, Schedule};
use roost_core::state::worker::folder;
use roost_core::state::{GarbageCommand, GarbageReply};

use self::collector::{Collector, propose};
use self::loaded::QueryNodes;
use crate::shared::Shared;

pub(crate) use imported::ImportedFiles;
pub use marker::Heartbeat;
pub(crate) use marker::Markers;
pub(crate) use matcher::FOLDERS;
pub use matcher::is_orphan;
pub use probe::Fault as StoreFault;
pub(super) use probe::StoreProbe;
pub(crate) use records::ORDERS_MS;
pub use twin::TwinWatch;

/// Interval between checks whether a run is due. Operators wait this long for a requested run.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// Pause after an error of the log.
const RETRY_DELAY: Duration = Duration::from_secs(10);

/// Collects garbage while this node leads.
pub(super) async fn run(shared: &Arc<Shared>) {
    loop {
        match run_next(shared).await {
            Ok(()) => tokio::time::sleep(LOOK_EVERY).await,
            // The cluster is new or being upgraded.
            Err(CallError::Rejected(Rejection::NotSupported { .. })) => tokio::time::sleep(LOOK_EVERY).await,
            Err(error) => {
                tracing::warn!(%error, "garbage collection was interrupted");
                tokio::time::sleep(RETRY_DELAY).await;
            }
        }
    }
}

/// Executes the next run, if one is due.
async fn run_next(shared: &Arc<Shared>) -> Result<(), CallError> {
    let settings = Arc::new(shared.config.get().object_storage.clone());
    let schedule = schedule(&settings);
    if !is_due(shared, schedule)? {
        return Ok(());
    }
    let GarbageReply::Begun { run: Some(id) } = propose(&shared.leader, GarbageCommand::Begin(schedule)).await? else {
        return Ok(());
    };
    let store = match Store::connect(&settings).await {
        Ok(store) => store.patient(),
        Err(why) => {
            tracing::warn!(why, "garbage collection cannot use the object store");
            let mut progress = Progress::default();
            progress.fail(why);
            propose(&shared.leader, GarbageCommand::End { run: id, progress }).await?;
            return Ok(());
        }
    };
    let Some(run) = shared.leader.view()?.garbage().run(id)? else { return Ok(()) };
    let collector = Collector {
        leader: shared.leader.clone(),
        settings,
        store,
        scratch: shared.config.get().node.data_dir.clone(),
        loaded: Arc::new(QueryNodes { replica: shared.leader.replica().clone(), cluster: shared.cluster.clone() }),
        run,
        progress: Progress::default(),
        failed_steps: 0,
        store_ms: None,
    };
    collector.execute().await
}

fn is_due(shared: &Shared, schedule: Schedule) -> io::Result<bool> {
    let is_due = shared.leader.view()?.garbage().is_due(schedule)?;
    let replica = shared.leader.replica();
    Ok(is_due && replica.has_checked_rows() && !has_another_coordinator(replica.as_ref())?)
}

/// Whether another coordinator uses this cluster as its etcd. The files are recorded there, so Roost leaves them alone.
fn has_another_coordinator(replica: &dyn Replica) -> io::Result<bool> {
    let view = replica.view()?;
    let prefix = view.worker_book()?.session_prefix;
    let place = SessionFolder::under(prefix.strip_suffix(&folder("")).unwrap_or_default());
    place.has_another_coordinator(view.as_ref(), &replica.members())
}

fn schedule(settings: &ObjectStorage) -> Schedule {
    let interval_ms = if settings.gc_enabled { settings.gc_interval_ms } else { u64::MAX };
    Schedule { interval_ms, scan_interval_ms: settings.gc_scan_interval_ms }
}
