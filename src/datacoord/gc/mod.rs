//! Garbage collection (GC): deletes the files and metadata records of dropped segments and indexes, and orphan files.
//! Runs, their results and pauses are replicated (`state/data/garbage`). A hold stops GC until it is released.
//!
//! - `collector`: executes one run; `records`: deletes dropped segments and indexes; `scan`: deletes orphan files;
//! - `unused`: finds records that can be discarded; `matcher`: decides whether a file is an orphan;
//! - `paths`: the file paths of a record; `usage`: the segments in use on query nodes;
//! - `precheck`: compares metadata and store before a scan; `missing`: referenced files that do not exist;
//! - `referenced`: the files that must exist; `migrated`: spot-checks them after a migration;
//! - `manifests`: checks the files of Storage V3 segments; `lobs`: deletes unused files of TEXT values;
//! - `marker`: detects clusters that share a root path; `probe`: renews the marker; `clone_detector`: detects copies;
//! - `calls`: the GC RPCs; `health`, `metrics`: monitoring.

mod calls;
mod clone_detector;
mod collector;
mod health;
mod lobs;
mod manifests;
mod marker;
mod matcher;
mod metrics;
mod migrated;
mod missing;
mod paths;
mod precheck;
mod probe;
mod records;
mod referenced;
mod scan;
#[cfg(test)]
mod tests;
mod unused;
mod usage;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use roost_cluster::call_error::CallError;
use roost_cluster::raft_node::RaftNode;
use roost_config::ObjectStoreConfig;
use roost_milvus::nodes::proxy::SessionPrefix;
use roost_platform::objects::StorageClient;
use roost_state_machine::state::cluster::worker::session_prefix;
use roost_state_machine::state::data::garbage::{EndGc, GcProgress, GcSchedule};

use self::collector::Collector;
use self::usage::QueryNodes;
use crate::context::TermContext;

pub use clone_detector::CloneDetector;
pub use marker::MarkerHeartbeat;
pub(crate) use marker::{ForeignMarkers, MarkerWatch, Markers};
pub(crate) use matcher::SCAN_PREFIXES;
pub use matcher::is_orphan;
pub(crate) use migrated::MigratedFilesCheck;
pub use probe::StoreFault;
pub(super) use probe::{StoreProbe, has_store};
pub(crate) use records::LOAD_GRACE_MS;

/// Interval between checks whether a run is due. Operators wait this long for a requested run.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Delay after a Raft error.
const RETRY_DELAY: Duration = Duration::from_secs(10);

/// Collects garbage while this node leads.
pub(super) async fn run(ctx: &Arc<TermContext>) {
    loop {
        match run_next(ctx).await {
            Ok(()) => tokio::time::sleep(POLL_INTERVAL).await,
            Err(error) => {
                tracing::warn!(%error, "garbage collection was interrupted");
                tokio::time::sleep(RETRY_DELAY).await;
            }
        }
    }
}

/// Executes the next run, if one is due.
async fn run_next(ctx: &Arc<TermContext>) -> Result<(), CallError> {
    let settings = Arc::new(ctx.config.get().object_storage.clone());
    let schedule = schedule(&settings);
    if !is_due(ctx, schedule)? {
        return Ok(());
    }
    let Some(id) = ctx.leader.propose(schedule).await?.run else { return Ok(()) };
    let store = match StorageClient::connect(&settings).await {
        Ok(store) => store.with_list_retries(),
        Err(reason) => {
            tracing::warn!(reason, "garbage collection cannot use the object store");
            let mut progress = GcProgress::default();
            progress.add_error(reason);
            ctx.leader.propose(EndGc { run: id, progress }).await?;
            return Ok(());
        }
    };
    let Some(run) = ctx.leader.view()?.garbage().run(id)? else { return Ok(()) };
    let collector = Collector {
        leader: ctx.leader.clone(),
        settings,
        store,
        temp_dir: ctx.config.get().node.data_dir.clone(),
        usage: Arc::new(QueryNodes { raft: ctx.leader.raft().clone(), cluster: ctx.cluster.clone() }),
        run,
        progress: GcProgress::default(),
        failed_steps: 0,
        store_now_ms: None,
    };
    collector.execute().await
}

fn is_due(ctx: &TermContext, schedule: GcSchedule) -> io::Result<bool> {
    let is_due = ctx.leader.view()?.garbage().is_due(schedule)?;
    let raft = ctx.leader.raft();
    // Wait until this node has verified that its metadata is complete: lost records would make live files look unused.
    Ok(is_due && raft.has_checked_rows() && !has_another_coordinator(raft.as_ref())?)
}

/// Whether another coordinator uses this cluster as its etcd. That coordinator owns the files, so Roost keeps them.
fn has_another_coordinator(raft: &dyn RaftNode) -> io::Result<bool> {
    let view = raft.view()?;
    let prefix = view.worker_meta()?.session_prefix;
    let sessions = SessionPrefix::new(prefix.strip_suffix(&session_prefix("")).unwrap_or_default());
    sessions.has_another_coordinator(view.as_ref())
}

fn schedule(settings: &ObjectStoreConfig) -> GcSchedule {
    let interval_ms = if settings.gc_enabled { settings.gc_interval_ms } else { u64::MAX };
    GcSchedule { interval_ms, scan_interval_ms: settings.gc_scan_interval_ms }
}
