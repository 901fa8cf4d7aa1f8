//! A client that inserts, imports, deletes, flushes and searches rows of one collection through the simulated workers.

use std::sync::Arc;
use std::time::Duration;

use roost_state_machine::pb::internal::ImportRequestInternal;
use roost_state_machine::pb::milvus::{LoadCollectionRequest, ShowPartitionsRequest};
use roost_state_machine::pb::sim::sim_client::SimClient;
use roost_state_machine::pb::sim::{FlushRequest, RowsRequest, WriteRequest};
use tokio::time::{sleep, timeout};
use tonic::transport::Channel;

use super::{CallOutcome, LoadContext, RETRY_DELAY, call_outcome, imports, lock};
use crate::support::client::{Client, ClientError, check_status, new_collection, new_index, with_timeout};
use crate::work::WorkKind;

pub const COLLECTION: &str = "rows";
const INSERT_BATCH: i64 = 4;
/// The oldest rows beyond this limit are deleted. It is high enough for both shards to get index files.
const ROWS_MAX: usize = 3000;
const FLUSH_INTERVAL: Duration = Duration::from_secs(3);
/// A flush waits for binlogs and checkpoints to be saved, so it takes longer than other calls.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Default)]
pub struct SearchStats {
    /// Counts only searches that follow an acknowledged write, because any result is valid after an unknown outcome.
    pub completed: u64,
    pub last_error: String,
}

pub async fn run(ctx: Arc<LoadContext>, sim: SimClient<Channel>) {
    for attempt in (0..).take_while(|_| !ctx.is_stopped()) {
        match create_and_load(ctx.conn(attempt).milvus).await {
            Ok(import) => {
                let id = import.collection_id;
                let writes = write_and_search(&ctx, sim.clone(), id);
                let flushes = flush_loop(&ctx, sim.clone(), id);
                tokio::join!(writes, flushes, imports::run(&ctx, import));
            }
            Err(error) => lock(&ctx.searches).last_error = format!("not loaded: {error:?}"),
        }
        sleep(RETRY_DELAY).await;
    }
}

/// Creates, indexes and loads the collection, and is safe to retry. Returns an import request without files.
pub async fn create_and_load(mut client: Client) -> Result<ImportRequestInternal, ClientError> {
    let mut create = new_collection(COLLECTION);
    create.get_mut().shards_num = 2;
    check_status(Some(with_timeout(client.milvus.create_collection(create)).await?))?;
    check_status(Some(with_timeout(client.milvus.create_index(new_index(COLLECTION))).await?))?;
    let load = LoadCollectionRequest { collection_name: COLLECTION.into(), ..Default::default() };
    check_status(Some(with_timeout(client.milvus.load_collection(load)).await?))?;
    let collection = client.describe(COLLECTION).await?;
    let partitions = ShowPartitionsRequest { collection_name: COLLECTION.into(), ..Default::default() };
    let partitions = with_timeout(client.milvus.show_partitions(partitions)).await?;
    check_status(partitions.status)?;
    Ok(ImportRequestInternal {
        collection_id: collection.collection_id,
        partition_i_ds: partitions.partition_i_ds,
        schema: collection.schema,
        ..Default::default()
    })
}

async fn write_and_search(ctx: &LoadContext, mut sim: SimClient<Channel>, collection_id: i64) {
    // The simulated proxy spreads keys over the shards known to the WALs. All are known once a search succeeds.
    while !ctx.is_stopped() {
        match call_outcome(sim.rows(RowsRequest { collection_id })).await {
            CallOutcome::Completed(_) => break,
            CallOutcome::Unknown(status) => lock(&ctx.searches).last_error = status.to_string(),
            CallOutcome::NotSent => {}
        }
        sleep(RETRY_DELAY).await;
    }
    let mut acknowledged = false;
    while !ctx.is_stopped() {
        match call_outcome(sim.rows(RowsRequest { collection_id })).await {
            CallOutcome::Completed(response) => {
                ctx.report(lock(&ctx.rows).check_search(&response.keys));
                lock(&ctx.searches).completed += u64::from(acknowledged);
            }
            CallOutcome::Unknown(status) => lock(&ctx.searches).last_error = status.to_string(),
            CallOutcome::NotSent => {}
        }
        let inserts = lock(&ctx.rows).new_keys(INSERT_BATCH);
        let deletes = lock(&ctx.rows).pick_deletes(ROWS_MAX, rand::random_range(0..usize::MAX));
        let write = WriteRequest { collection_id, inserts, deletes, ..Default::default() };
        let outcome = call_outcome(sim.write(write.clone())).await;
        acknowledged = matches!(outcome, CallOutcome::Completed(_));
        if let CallOutcome::Unknown(status) = outcome {
            lock(&ctx.searches).last_error = format!("not written: {status}");
        }
        lock(&ctx.rows).record_write(&write.inserts, &write.deletes, acknowledged);
        sleep(RETRY_DELAY).await;
    }
}

/// Flushes never affect search results, so the row model ignores them.
async fn flush_loop(ctx: &LoadContext, mut sim: SimClient<Channel>, collection_id: i64) {
    while !ctx.is_stopped() {
        sleep(FLUSH_INTERVAL).await;
        let outcome = match timeout(FLUSH_TIMEOUT, sim.flush(FlushRequest { collection_id })).await {
            Ok(response) => response.map(|_| 1).map_err(|status| status.to_string()),
            Err(_) => Err(format!("no answer within {FLUSH_TIMEOUT:?}")),
        };
        ctx.record_work(WorkKind::Flushes, outcome);
    }
}
