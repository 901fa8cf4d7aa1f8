//! The leader task that drives all unfinished import jobs and purges the records of old ones. State machine events wake
//! the jobs, so a small import does not wait for a timer.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use roost_cluster::call_error::CallError;
use roost_cluster::raft_node::StateChange;
use roost_state_machine::pb::store::ImportJob;
use roost_state_machine::state::Event;
use roost_state_machine::state::data::import::PurgeImport;
use tokio::sync::Notify;
use tokio::task::JoinSet;

use super::drive::{JobDriver, drive};
use crate::context::TermContext;
use crate::limits;

const PURGE_INTERVAL: Duration = Duration::from_secs(60);
const PAGE_SIZE: usize = 1024;

/// The running jobs. Dropped when the leader's term ends, which aborts them.
#[derive(Default)]
struct RunningJobs {
    drivers: JoinSet<i64>,
    /// Job id to (collection id, waker).
    jobs: BTreeMap<i64, (i64, Arc<Notify>)>,
}

/// Executes imports while this node leads.
pub(crate) async fn run(ctx: &Arc<TermContext>) {
    let mut changes = ctx.leader.changes();
    let mut running = RunningJobs::default();
    let mut needs_reload = true;
    let mut purge_timer = tokio::time::interval(PURGE_INTERVAL);
    loop {
        if needs_reload {
            match running.spawn_new(ctx) {
                Ok(()) => needs_reload = false,
                Err(error) => {
                    tracing::error!(%error, "could not read the open imports");
                    tokio::time::sleep(limits::TASK_RETRY_DELAY).await;
                    continue;
                }
            }
        }
        tokio::select! {
            change = changes.next() => match change {
                StateChange::Events(events) => for event in events.iter() {
                    needs_reload |= matches!(event, Event::ImportsChanged { .. });
                    running.wake(|job, collection_id| affects_job(event, job, collection_id));
                },
                StateChange::Reset => {
                    needs_reload = true;
                    running.wake(|_, _| true);
                }
            },
            Some(result) = running.drivers.join_next() => match result {
                Ok(id) => _ = running.jobs.remove(&id),
                // The error does not identify the job that panicked, so restart all jobs.
                Err(error) => {
                    tracing::error!(%error, "import panicked");
                    running = RunningJobs::default();
                    needs_reload = true;
                }
            },
            _ = purge_timer.tick() => if let Err(error) = purge_old_jobs(ctx).await {
                tracing::warn!(%error, "could not delete the records of old imports");
            },
        }
    }
}

/// Whether an event may allow a job to continue, or may end it.
fn affects_job(event: &Event, id: i64, job_collection: i64) -> bool {
    match event {
        Event::ImportsChanged { job } => *job == id,
        Event::TasksChanged { collection_id }
        | Event::SegmentsChanged { collection_id }
        | Event::CollectionDropped { collection_id, .. }
        | Event::CollectionTruncated { collection_id, .. }
        | Event::PartitionDropped { collection_id, .. }
        | Event::IndexDropped { collection_id, .. } => *collection_id == job_collection,
        _ => false,
    }
}

impl RunningJobs {
    /// Starts a driver for each unfinished job that has none.
    fn spawn_new(&mut self, ctx: &Arc<TermContext>) -> io::Result<()> {
        let view = ctx.leader.view()?;
        let imports = view.imports();
        for id in imports.open_job_ids()? {
            if self.jobs.contains_key(&id) {
                continue;
            }
            let Some(row) = imports.job(id)? else { continue };
            let changed = Arc::new(Notify::new());
            self.jobs.insert(id, (row.collection_id, changed.clone()));
            let job = JobDriver { ctx: ctx.clone(), id, changed, deadline: OnceLock::new() };
            self.drivers.spawn(async move {
                drive(&job).await;
                id
            });
        }
        Ok(())
    }

    fn wake(&self, filter: impl Fn(i64, i64) -> bool) {
        for (id, (collection_id, changed)) in &self.jobs {
            if filter(*id, *collection_id) {
                changed.notify_one();
            }
        }
    }
}

async fn purge_old_jobs(ctx: &TermContext) -> Result<(), CallError> {
    let mut after = None;
    loop {
        let page = {
            let view = ctx.leader.view()?;
            let now_ms = view.clock_ms()?;
            let cutoff_ms = now_ms.saturating_sub(ctx.config.get().tasks.import_retention_ms);
            let mut page = view.imports().jobs(after, PAGE_SIZE)?;
            // Jobs are listed oldest first, so a page without old jobs ends the loop.
            page.retain(|job| job.created_ms < cutoff_ms);
            let is_old =
                |job: &ImportJob| job.has_ended() && job.ended_ms < cutoff_ms && !job.is_kept_for_retries(now_ms);
            let mut jobs = Vec::with_capacity(page.len());
            for job in &page {
                jobs.push((job.id, is_old(job) && !view.imports().is_loading(job)?));
            }
            jobs
        };
        let Some((last, _)) = page.last() else { return Ok(()) };
        after = Some(*last);
        for (job, _) in page.into_iter().filter(|(_, is_old)| *is_old) {
            ctx.leader.propose(PurgeImport { job }).await?;
        }
    }
}
