//! Truncation of collections, which deletes all rows but keeps the collection.

use std::io;
use std::time::{Duration, Instant};

use roost_cluster::call::Call;
use roost_cluster::call_error::CallError;
use roost_cluster::rpc::handler::CallContext;
use roost_querycoord::QueryCoord;
use roost_state_machine::pb::messages::MessageType;
use roost_state_machine::pb::milvus::{TruncateCollectionRequest, TruncateCollectionResponse};
use roost_state_machine::pb::{common, store};
use roost_state_machine::state::{TruncateCollection, View};

use crate::catalog::Catalog;

/// How often to check whether the rows of a truncated collection have been deleted.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

impl Catalog {
    /// Must run on the leader. Deletes all rows that were written so far, and waits until no search finds them.
    pub async fn truncate_collection(
        &self,
        request: &CallContext<TruncateCollectionRequest>,
        querycoord: &QueryCoord,
    ) -> Result<TruncateCollectionResponse, CallError> {
        if let Some(collection_id) = self.delete_rows(request).await? {
            querycoord.wait_for_truncation(&request.call, collection_id).await?;
        }
        querycoord.wait_for_stale_proxies(&request.call).await?;
        Ok(TruncateCollectionResponse { status: Some(common::Status::default()) })
    }

    /// Commits the truncation and waits for it. Returns the collection id if query nodes may still hold its rows.
    pub(crate) async fn delete_rows(
        &self,
        request: &CallContext<TruncateCollectionRequest>,
    ) -> Result<Option<i64>, CallError> {
        let TruncateCollectionRequest { db_name, collection_name, .. } = &request.message;
        let database = request.database(db_name).to_owned();
        let collection = collection_name.clone();
        let ts = self.metastore.timestamp(&request.call).await?;
        let command = TruncateCollection { database, collection, ts };
        let collection_id = self.metastore.propose(&request.call, command).await?.collection_id;
        self.wait_until_truncated(&request.call, collection_id).await
    }

    /// Waits until the rows are deleted. WAL order decides which rows are affected, so this needs streaming nodes,
    /// unless the cluster has never had any. Returns the collection id if the collection is loaded.
    async fn wait_until_truncated(&self, call: &Call, collection_id: i64) -> Result<Option<i64>, CallError> {
        loop {
            {
                let view = self.metastore.view(call).await?;
                let Some(row) = view.collection_by_id(collection_id)? else { return Ok(None) };
                if !view.streaming()?.ever_enabled {
                    return Ok(None);
                }
                let remaining = unfinished_shards(&view, &row)?;
                if remaining == 0 {
                    return Ok(view.load(row.id)?.map(|_| row.id));
                }
                if Instant::now() >= call.reply_deadline() {
                    let detail = "the rows are deleted when the streaming nodes have read the truncation";
                    return Err(CallError::unfinished(detail, remaining));
                }
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

/// Counts the shards whose WAL lacks the truncation message, or whose rows are not all deleted yet.
fn unfinished_shards(view: &View<'_>, row: &store::Collection) -> io::Result<i64> {
    let undelivered = view.broadcasts().undelivered(row.id)?;
    let is_pending = undelivered.iter().any(|task| task.kind() == MessageType::TruncateCollection);
    let mut count = 0;
    for vchannel in &row.vchannels {
        count += i64::from(is_pending || view.segments().is_truncating(vchannel)?);
    }
    Ok(count)
}
