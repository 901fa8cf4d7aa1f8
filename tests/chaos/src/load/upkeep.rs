//! The work that changes files but no rows: compactions, garbage collection and backups.

use std::sync::Arc;
use std::time::Duration;

use roost_core::client::data::data_client::DataClient;
use roost_core::client::data::{DescribeCompactionRequest, ListGarbageRunsRequest, RunCompactionRequest};
use tokio::time::sleep;
use tonic::transport::Channel;

use super::{Shared, rows};
use crate::ctl::Roostctl;
use crate::support::client::{answered, channel};
use crate::work::Work;

const COMPACT_EVERY: Duration = Duration::from_secs(2);
const BACK_UP_EVERY: Duration = Duration::from_secs(8);
const COUNT_GARBAGE_EVERY: Duration = Duration::from_secs(1);
const LOOK_EVERY: Duration = Duration::from_millis(300);
/// After this many, the next compaction is requested.
const LOOKS_MAX: usize = 100;

fn operator(shared: &Shared, turn: usize) -> DataClient<Channel> {
    DataClient::new(channel(&shared.through(turn).internal))
}

/// Merges segments and applies deletes, in turn.
pub async fn compactions(shared: Arc<Shared>) {
    for (turn, kind) in ["", "deletes"].iter().cycle().enumerate().take_while(|_| !shared.stopped()) {
        sleep(COMPACT_EVERY).await;
        shared.worked(Work::Compactions, compact(&shared, turn, kind).await);
    }
}

/// Returns the number of completed parts.
async fn compact(shared: &Shared, turn: usize, kind: &str) -> Result<u64, String> {
    let request = RunCompactionRequest { collection: rows::NAME.into(), kind: kind.into(), ..Default::default() };
    let ordered = answered(operator(shared, turn).run_compaction(request)).await;
    let ordered = ordered.map_err(|refusal| format!("{refusal:?}"))?;
    let id = ordered.id.ok_or("there is nothing to compact")?;
    for turn in (0..LOOKS_MAX).take_while(|_| !shared.stopped()) {
        sleep(LOOK_EVERY).await;
        let described = answered(operator(shared, turn).describe_compaction(DescribeCompactionRequest { id })).await;
        let Ok(described) = described else { continue };
        let count = |state: &str| described.parts.iter().filter(|part| part.state == state).count();
        // A request has no parts while it waits for sorts and indexes.
        let waits =
            described.parts.is_empty() && described.compaction.as_ref().is_some_and(|one| one.state == "running");
        if !waits && count("completed") + count("failed") == described.parts.len() {
            return Ok(count("completed") as u64);
        }
    }
    Err(format!("compaction {id} has not ended"))
}

/// Counts the files that the scheduled runs have deleted.
pub async fn garbage(shared: Arc<Shared>) {
    let mut counted = 0;
    for turn in (0..).take_while(|_| !shared.stopped()) {
        sleep(COUNT_GARBAGE_EVERY).await;
        let Ok(mut listed) = answered(operator(&shared, turn).list_garbage_runs(ListGarbageRunsRequest {})).await
        else {
            continue;
        };
        listed.runs.retain(|run| run.id > counted && run.ended_ms != 0 && !run.dry);
        for run in listed.runs {
            counted = counted.max(run.id);
            let why = || format!("a run is {} without deletions: {:?} {}", run.state, run.errors, listed.held);
            shared.worked(Work::DeletedFiles, if run.files > 0 { Ok(run.files) } else { Err(why()) });
        }
    }
}

/// Requests backups between the scheduled ones.
pub async fn backups(shared: Arc<Shared>, roostctl: Roostctl) {
    while !shared.stopped() {
        sleep(BACK_UP_EVERY).await;
        let _turn = shared.backups.lock().await;
        let outcome = roostctl.json(&["backup", "now"]).await;
        shared.worked(Work::Backups, outcome.map(|_| 1).map_err(|failed| failed.text));
    }
}
