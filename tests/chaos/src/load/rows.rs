//! One loaded collection, whose rows are inserted, deleted, flushed and searched through the simulated nodes.

use std::sync::Arc;
use std::time::Duration;

use roost::pb::milvus::LoadCollectionRequest;
use roost::pb::sim::sim_client::SimClient;
use roost::pb::sim::{FlushRequest, RowsRequest, WriteRequest};
use tokio::time::sleep;
use tonic::transport::Channel;

use super::{Fate, PAUSE, Shared, fate, lock};
use crate::check::rows::Rows;
use crate::support::client::{Client, Refusal, accepted, answered, new_collection, new_index};

const NAME: &str = "rows";
const INSERTED_AT_ONCE: i64 = 4;
const FLUSH_EVERY: Duration = Duration::from_secs(3);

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
            Ok(id) => _ = tokio::join!(write_and_search(&shared, sim.clone(), id), flush(&shared, sim.clone(), id)),
            Err(refusal) => lock(&shared.searches).failure = format!("not loaded: {refusal:?}"),
        }
        sleep(PAUSE).await;
    }
}

/// Returns the collection's id. Each of these calls may be repeated.
async fn load(mut client: Client) -> Result<i64, Refusal> {
    let mut create = new_collection(NAME);
    create.get_mut().shards_num = 2;
    accepted(Some(answered(client.milvus.create_collection(create)).await?))?;
    accepted(Some(answered(client.milvus.create_index(new_index(NAME))).await?))?;
    let load = LoadCollectionRequest { collection_name: NAME.into(), ..Default::default() };
    accepted(Some(answered(client.milvus.load_collection(load)).await?))?;
    Ok(client.describe(NAME).await?.collection_id)
}

async fn write_and_search(shared: &Shared, mut sim: SimClient<Channel>, collection_id: i64) {
    let (mut rows, mut acknowledged) = (Rows::default(), false);
    for turn in (1..).take_while(|_| !shared.stopped()) {
        match fate(sim.rows(RowsRequest { collection_id })).await {
            Fate::Answered(found) => {
                shared.found(rows.exact(&found.keys));
                lock(&shared.searches).answered += u64::from(acknowledged);
            }
            Fate::Unknown(status) => lock(&shared.searches).failure = status.to_string(),
            Fate::Unsent => {}
        }
        let first = turn * INSERTED_AT_ONCE;
        let (inserts, deletes) = ((first..first + INSERTED_AT_ONCE).collect(), vec![rand::random_range(0..first)]);
        let write = WriteRequest { collection_id, inserts, deletes, ..Default::default() };
        let outcome = fate(sim.write(write.clone())).await;
        acknowledged = matches!(outcome, Fate::Answered(_));
        if let Fate::Unknown(status) = outcome {
            lock(&shared.searches).failure = format!("not written: {status}");
        }
        rows.write(&write.inserts, &write.deletes, acknowledged);
        sleep(PAUSE).await;
    }
}

/// A flush changes no answer, whatever its outcome.
async fn flush(shared: &Shared, mut sim: SimClient<Channel>, collection_id: i64) {
    while !shared.stopped() {
        sleep(FLUSH_EVERY).await;
        fate(sim.flush(FlushRequest { collection_id })).await;
    }
}
