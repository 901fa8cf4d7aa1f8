//! Runs one future for each job that copies or reads files, for as long as the committed state asks for it.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::time::Duration;

use futures::future::{AbortHandle, abortable};
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use roost_platform::process::backoff::Backoff;
use roost_state_machine::pb::store::RestoreStage;
use roost_state_machine::state::data::collection_snapshot::SnapshotView;
use tokio::sync::Semaphore;

use super::attempts::{BACKOFF_MIN, SLOTS, retry_or_fail};
use super::{copy_task, export, ingest, wait_for_change};
use crate::context::TermContext;
use crate::limits;

const MIGRATED_BACKOFF_MAX: Duration = Duration::from_secs(300);

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Work {
    Restore { job: i64, tasks: u64 },
    ReadBundle { job: i64, snapshot: i64 },
    ReadMigrated { snapshot: i64 },
    Export { job: i64 },
}

pub(super) async fn run(ctx: &TermContext) {
    let slots = [Semaphore::new(SLOTS), Semaphore::new(SLOTS)];
    let mut changes = ctx.leader.changes();
    let mut running = FuturesUnordered::new();
    let mut handles = BTreeMap::<Work, AbortHandle>::new();
    let mut needs_reload = true;
    loop {
        if needs_reload {
            let wanted = match ctx.leader.read(|view| wanted_work(SnapshotView::new(view.as_ref()))).await {
                Ok(wanted) => wanted,
                Err(error) => {
                    tracing::error!(%error, "could not read the restores and exports");
                    tokio::time::sleep(limits::TASK_RETRY_DELAY).await;
                    continue;
                }
            };
            for (_, handle) in handles.extract_if(.., |work, _| !wanted.contains(work)) {
                handle.abort();
            }
            for work in wanted {
                handles.entry(work).or_insert_with(|| {
                    let (future, handle) = abortable(execute(ctx, work, &slots).boxed());
                    running.push(future);
                    handle
                });
            }
        }
        needs_reload = tokio::select! {
            () = wait_for_change(&mut changes) => true,
            Some(_) = running.next() => false,
        };
    }
}

fn wanted_work(snapshots: SnapshotView<'_>) -> io::Result<BTreeSet<Work>> {
    let restores = snapshots.jobs(None, usize::MAX)?.into_iter().filter_map(|job| match job.stage() {
        RestoreStage::Reading if job.at_ms == 0 => Some(Work::ReadBundle { job: job.id, snapshot: job.snapshot_id }),
        RestoreStage::Copying => Some(Work::Restore { job: job.id, tasks: job.tasks }),
        _ => None,
    });
    let exports = snapshots.exports()?.into_iter().filter(|job| !job.has_ended());
    let migrated = snapshots.unread()?.into_iter().map(|snapshot| Work::ReadMigrated { snapshot });
    Ok(restores.chain(exports.map(|job| Work::Export { job: job.id })).chain(migrated).collect())
}

async fn execute(ctx: &TermContext, work: Work, [restores, exports]: &[Semaphore; 2]) {
    match work {
        Work::Restore { job, tasks } => copy_task::run_job(ctx, job, tasks, restores).await,
        Work::ReadBundle { job, snapshot } => {
            _ = retry_or_fail(ctx, job, restores, |slot| ingest::run(ctx, snapshot, slot)).await
        }
        Work::Export { job } => _ = retry_or_fail(ctx, job, exports, |slot| export::run(ctx, job, slot)).await,
        Work::ReadMigrated { snapshot } => {
            // Only an operator may give a snapshot up.
            let mut backoff = Backoff::new(BACKOFF_MIN, MIGRATED_BACKOFF_MAX);
            while let Err(error) = ingest::run(ctx, snapshot, restores.acquire().await.ok()).await {
                tracing::warn!(snapshot, %error, "could not read a snapshot that Milvus has taken; retrying");
                tokio::time::sleep(backoff.next_delay()).await;
            }
        }
    }
}
