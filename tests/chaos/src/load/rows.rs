//! One loaded collection, whose rows are inserted, imported, deleted, flushed and searched through the simulated nodes.

use std::sync::Arc;
use std::time::Duration;

use roost_core::pb::internal::ImportRequestInternal;
use roost_core::pb::milvus::{LoadCollectionRequest, ShowPartitionsRequest};
use roost_core::pb::sim::sim_client::SimClient;
use roost_core::pb::sim::{FlushRequest, RowsRequest, WriteRequest};
use tokio::time::{sleep, timeout};
use tonic::transport::Channel;

use super::{Fate, PAUSE, Shared, fate, imports, lock};
use crate::support::client::{Client, Refusal, accepted, answered, new_collection, new_index};
use crate::work::Work;

pub const NAME: &str = "rows";
const INSERTED_AT_ONCE: i64 = 4;
/// Older rows are deleted. This many are enough for index files in both shards.
const ROWS_MAX: usize = 3000;
const FLUSH_EVERY: Duration = Duration::from_secs(3);
/// A flush waits for saves and checkpoints, so it takes longer than other calls.
const FLUSHED_IN: Duration = Duration::from_secs(20);

/// The searches so far.
#[derive(Default)]
pub struct Searches {
    /// Counts only those after an acknowledged write, because any answer fits rows with an unknown outcome.
    pub answered: u64,
    /// The last error of a call.
    pub failure: String,
}

pub async fn client(shared: Arc<Shared>, sim: SimClient<Channel>) {
    for attempt in (0..).take_while(|_| !shared.stopped()) {
        match load(shared.through(attempt).milvus).await {
            Ok(import) => {
                let id = import.collection_id;
                let (writes, flushes) = (write_and_search(&shared, sim.clone(), id), flush(&shared, sim.clone(), id));
                tokio::join!(writes, flushes, imports::client(&shared, import));
            }
            Err(refusal) => lock(&shared.searches).failure = format!("not loaded: {refusal:?}"),
        }
        sleep(PAUSE).await;
    }
}

/// Returns a request to import no files into the collection. Each of these calls may be repeated.
pub async fn load(mut client: Client) -> Result<ImportRequestInternal, Refusal> {
    let mut create = new_collection(NAME);
    create.get_mut().shards_num = 2;
    accepted(Some(answered(client.milvus.create_collection(create)).await?))?;
    accepted(Some(answered(client.milvus.create_index(new_index(NAME))).await?))?;
    let load = LoadCollectionRequest { collection_name: NAME.into(), ..Default::default() };
    accepted(Some(answered(client.milvus.load_collection(load)).await?))?;
    let described = client.describe(NAME).await?;
    let partitions = ShowPartitionsRequest { collection_name: NAME.into(), ..Default::default() };
    let partitions = answered(client.milvus.show_partitions(partitions)).await?;
    accepted(partitions.status)?;
    Ok(ImportRequestInternal {
        collection_id: described.collection_id,
        partition_i_ds: partitions.partition_i_ds,
        schema: described.schema,
        ..Default::default()
    })
}

async fn write_and_search(shared: &Shared, mut sim: SimClient<Channel>, collection_id: i64) {
    // The simulated proxy spreads keys over the shards that the logs know. They know all once a search is answered.
    while !shared.stopped() {
        match fate(sim.rows(RowsRequest { collection_id })).await {
            Fate::Answered(_) => break,
            Fate::Unknown(status) => lock(&shared.searches).failure = status.to_string(),
            Fate::Unsent => {}
        }
        sleep(PAUSE).await;
    }
    let mut acknowledged = false;
    while !shared.stopped() {
        match fate(sim.rows(RowsRequest { collection_id })).await {
            Fate::Answered(found) => {
                shared.found(lock(&shared.rows).exact(&found.keys));
                lock(&shared.searches).answered += u64::from(acknowledged);
            }
            Fate::Unknown(status) => lock(&shared.searches).failure = status.to_string(),
            Fate::Unsent => {}
        }
        let inserts = lock(&shared.rows).new_keys(INSERTED_AT_ONCE);
        let deletes = lock(&shared.rows).to_delete(ROWS_MAX, rand::random_range(0..usize::MAX));
        let write = WriteRequest { collection_id, inserts, deletes, ..Default::default() };
        let outcome = fate(sim.write(write.clone())).await;
        acknowledged = matches!(outcome, Fate::Answered(_));
        if let Fate::Unknown(status) = outcome {
            lock(&shared.searches).failure = format!("not written: {status}");
        }
        lock(&shared.rows).write(&write.inserts, &write.deletes, acknowledged);
        sleep(PAUSE).await;
    }
}

/// A flush changes no answer, whatever its outcome.
async fn flush(shared: &Shared, mut sim: SimClient<Channel>, collection_id: i64) {
    while !shared.stopped() {
        sleep(FLUSH_EVERY).await;
        let outcome = match timeout(FLUSHED_IN, sim.flush(FlushRequest { collection_id })).await {
            Ok(answer) => answer.map(|_| 1).map_err(|status| status.to_string()),
            Err(_) => Err(format!("no answer within {FLUSHED_IN:?}")),
        };
        shared.worked(Work::Flushes, outcome);
    }
}
