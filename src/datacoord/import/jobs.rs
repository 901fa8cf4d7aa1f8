//! The leader's task: executes every open job, and deletes the records of old ones. Events of the log wake the jobs, so
//! that a small import does not wait for a timer.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use roost_core::cluster::call_error::CallError;
use roost_core::cluster::replica::Change;
use roost_core::state::{Event, ImportCommand};
use tokio::sync::Notify;
use tokio::task::JoinSet;

use super::drive::{Job, drive};
use crate::limits;
use crate::shared::Shared;

/// How often old jobs are looked for.
const OLD_IMPORTS_INTERVAL: Duration = Duration::from_secs(60);
/// Jobs that are read at once.
const PAGE: usize = 1024;

/// The running jobs. Dropped when the leader's term ends, which aborts them.
#[derive(Default)]
struct Running {
    set: JoinSet<i64>,
    /// The collection of each job, and what wakes the job.
    jobs: BTreeMap<i64, (i64, Arc<Notify>)>,
}

/// Executes imports while this node leads.
pub(crate) async fn run(shared: &Arc<Shared>) {
    let mut changes = shared.leader.changes();
    let (mut running, mut is_stale) = (Running::default(), true);
    let mut old = tokio::time::interval(OLD_IMPORTS_INTERVAL);
    loop {
        if is_stale {
            match running.begin(shared) {
                Ok(()) => is_stale = false,
                Err(error) => {
                    tracing::error!(%error, "could not read the open imports");
                    tokio::time::sleep(limits::TASKS_RETRY).await;
                    continue;
                }
            }
        }
        tokio::select! {
            change = changes.next() => match change {
                Change::Events(events) => for event in events.iter() {
                    is_stale |= matches!(event, Event::ImportsChanged { .. });
                    running.wake(|job, collection_id| concerns(event, job, collection_id));
                },
                Change::Reset => {
                    is_stale = true;
                    running.wake(|_, _| true);
                }
            },
            Some(ended) = running.set.join_next() => match ended {
                Ok(id) => _ = running.jobs.remove(&id),
                // The failed job is unknown, so all jobs are restarted.
                Err(error) => {
                    tracing::error!(%error, "import panicked");
                    (running, is_stale) = (Running::default(), true);
                }
            },
            _ = old.tick() => if let Err(error) = forget_old(shared).await {
                tracing::warn!(%error, "could not delete the records of old imports");
            },
        }
    }
}

/// Whether an event may allow a job to continue, or may end it.
fn concerns(event: &Event, id: i64, of: i64) -> bool {
    match event {
        Event::ImportsChanged { job } => *job == id,
        Event::TasksChanged { collection_id }
        | Event::SegmentsChanged { collection_id }
        | Event::CollectionDropped { collection_id, .. }
        | Event::CollectionTruncated { collection_id, .. }
        | Event::PartitionDropped { collection_id, .. }
        | Event::IndexDropped { collection_id, .. } => *collection_id == of,
        _ => false,
    }
}

impl Running {
    /// Starts the open jobs that are not running.
    fn begin(&mut self, shared: &Arc<Shared>) -> io::Result<()> {
        let view = shared.leader.view()?;
        let imports = view.imports();
        for id in imports.open()? {
            if self.jobs.contains_key(&id) {
                continue;
            }
            let Some(row) = imports.job(id)? else { continue };
            let changed = Arc::new(Notify::new());
            self.jobs.insert(id, (row.collection_id, changed.clone()));
            let job = Job { shared: shared.clone(), id, changed, limit: OnceLock::new() };
            self.set.spawn(async move {
                drive(&job).await;
                id
            });
        }
        Ok(())
    }

    fn wake(&self, is_meant: impl Fn(i64, i64) -> bool) {
        for (id, (collection_id, changed)) in &self.jobs {
            if is_meant(*id, *collection_id) {
                changed.notify_one();
            }
        }
    }
}

async fn forget_old(shared: &Shared) -> Result<(), CallError> {
    let mut after = None;
    loop {
        let page = {
            let view = shared.leader.view()?;
            let before = view.clock_ms()?.saturating_sub(shared.config.get().tasks.import_retention_ms);
            let mut page = view.imports().jobs(after, PAGE)?;
            // Jobs are listed by age.
            page.retain(|job| job.created_ms < before);
            page.into_iter().map(|job| (job.id, job.has_ended() && job.ended_ms < before)).collect::<Vec<_>>()
        };
        let Some((last, _)) = page.last() else { return Ok(()) };
        after = Some(*last);
        for (job, _) in page.into_iter().filter(|(_, is_old)| *is_old) {
            super::task::propose(shared, ImportCommand::Forget { job }).await?;
        }
    }
}
