//! Clients for maintenance work, which changes files but not rows: compactions, garbage collection and backups.

use std::sync::Arc;
use std::time::Duration;

use roost_cluster::client::data::data_client::DataClient;
use roost_cluster::client::data::{DescribeCompactionRequest, ListGarbageRunsRequest, RunCompactionRequest};
use tokio::time::sleep;
use tonic::transport::Channel;

use super::{LoadContext, rows};
use crate::ctl::Roostctl;
use crate::support::client::{channel, with_timeout};
use crate::work::WorkKind;

const COMPACTION_INTERVAL: Duration = Duration::from_secs(2);
const BACKUP_INTERVAL: Duration = Duration::from_secs(8);
const GC_POLL_INTERVAL: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(300);
/// After this many polls, the client gives up and requests the next compaction.
const POLLS_MAX: usize = 100;

fn data_client(ctx: &LoadContext, round: usize) -> DataClient<Channel> {
    DataClient::new(channel(&ctx.conn(round).internal))
}

/// Alternates between compactions that merge segments and compactions that apply deletes.
pub async fn run_compactions(ctx: Arc<LoadContext>) {
    for (round, kind) in ["", "deletes"].iter().cycle().enumerate().take_while(|_| !ctx.is_stopped()) {
        sleep(COMPACTION_INTERVAL).await;
        ctx.record_work(WorkKind::Compactions, compact(&ctx, round, kind).await);
    }
}

/// Returns the number of completed parts.
async fn compact(ctx: &LoadContext, round: usize, kind: &str) -> Result<u64, String> {
    let request = RunCompactionRequest { collection: rows::COLLECTION.into(), kind: kind.into(), ..Default::default() };
    let response = with_timeout(data_client(ctx, round).run_compaction(request)).await;
    let response = response.map_err(|error| format!("{error:?}"))?;
    let id = response.id.ok_or("there is nothing to compact")?;
    for round in (0..POLLS_MAX).take_while(|_| !ctx.is_stopped()) {
        sleep(POLL_INTERVAL).await;
        let status = with_timeout(data_client(ctx, round).describe_compaction(DescribeCompactionRequest { id })).await;
        let Ok(status) = status else { continue };
        let count = |state: &str| status.parts.iter().filter(|part| part.state == state).count();
        // A compaction request has no parts while it waits for segment sorting and index builds.
        let is_waiting =
            status.parts.is_empty() && status.compaction.as_ref().is_some_and(|job| job.state == "running");
        if !is_waiting && count("completed") + count("failed") == status.parts.len() {
            return Ok(count("completed") as u64);
        }
    }
    Err(format!("compaction {id} has not ended"))
}

/// Counts the files that the scheduled GC runs have deleted.
pub async fn count_deleted_files(ctx: Arc<LoadContext>) {
    let mut last_run_id = 0;
    for round in (0..).take_while(|_| !ctx.is_stopped()) {
        sleep(GC_POLL_INTERVAL).await;
        let Ok(mut response) =
            with_timeout(data_client(&ctx, round).list_garbage_runs(ListGarbageRunsRequest {})).await
        else {
            continue;
        };
        response.runs.retain(|run| run.id > last_run_id && run.ended_ms != 0 && !run.dry);
        for run in response.runs {
            last_run_id = last_run_id.max(run.id);
            let reason = || format!("a run is {} without deletions: {:?} {}", run.state, run.errors, response.held);
            ctx.record_work(WorkKind::DeletedFiles, if run.files > 0 { Ok(run.files) } else { Err(reason()) });
        }
    }
}

/// Requests backups between the scheduled ones.
pub async fn run_backups(ctx: Arc<LoadContext>, roostctl: Roostctl) {
    while !ctx.is_stopped() {
        sleep(BACKUP_INTERVAL).await;
        let _guard = ctx.backups.lock().await;
        let outcome = roostctl.run_json(&["backup", "now"]).await;
        ctx.record_work(WorkKind::Backups, outcome.map(|_| 1).map_err(|err| err.text));
    }
}
