//! Truncation of collections, which deletes all rows but keeps the collection.

use std::io;
use std::time::{Duration, Instant};

use roost_core::cluster::call::Call;
use roost_core::cluster::call_error::CallError;
use roost_core::cluster::metastore::reply;
use roost_core::pb::messages::MessageType;
use roost_core::pb::milvus::{TruncateCollectionRequest, TruncateCollectionResponse};
use roost_core::pb::{common, store};
use roost_core::rpc::handler::CallContext;
use roost_core::state::{CollectionChange, Command, Reply, TruncateCollection, View};
use roost_querycoord::QueryCoord;

use crate::catalog::Catalog;

/// Interval between checks whether the rows of a truncated collection are deleted.
const TRUNCATED_LOOK: Duration = Duration::from_millis(50);

impl Catalog {
    /// Must run on the leader. Deletes all rows that were written so far, and waits until no search finds them.
    pub async fn truncate_collection(
        &self,
        asked: &CallContext<TruncateCollectionRequest>,
        querycoord: &QueryCoord,
    ) -> Result<TruncateCollectionResponse, CallError> {
        if let Some(collection_id) = self.delete_rows(asked).await? {
            querycoord.wait_for_truncation(&asked.call, collection_id).await?;
        }
        Ok(TruncateCollectionResponse { status: Some(common::Status::default()) })
    }

    /// Returns the collection if query nodes may have its rows.
    pub(crate) async fn delete_rows(
        &self,
        asked: &CallContext<TruncateCollectionRequest>,
    ) -> Result<Option<i64>, CallError> {
        let TruncateCollectionRequest { db_name, collection_name, .. } = &asked.message;
        let (database, collection) = (asked.database(db_name).to_owned(), collection_name.clone());
        let ts = self.metastore.timestamp(&asked.call).await?;
        let command = TruncateCollection { database, collection, ts };
        let truncated = reply!(Reply::CollectionAltered { collection_id, .. } => collection_id);
        let command = Command::Collection(CollectionChange::Truncate(command));
        let collection_id = self.metastore.propose(&asked.call, command, truncated).await?;
        self.truncated(&asked.call, collection_id).await
    }

    /// Blocks until the rows are deleted. That needs streaming nodes, because the logs say which rows came before.
    async fn truncated(&self, call: &Call, collection_id: i64) -> Result<Option<i64>, CallError> {
        loop {
            {
                let view = self.metastore.view(call).await?;
                let Some(row) = view.collection_by_id(collection_id)? else { return Ok(None) };
                if !view.streaming()?.ever_enabled {
                    return Ok(None);
                }
                let left = unfinished_shards(&view, &row)?;
                if left == 0 {
                    return Ok(view.load(row.id)?.map(|_| row.id));
                }
                if Instant::now() >= call.answer_by() {
                    let detail = "the rows are deleted when the streaming nodes have read the truncation";
                    return Err(CallError::unfinished(detail, left));
                }
            }
            tokio::time::sleep(TRUNCATED_LOOK).await;
        }
    }
}

/// Counts the shards whose log lacks the truncation, or whose rows are not all deleted.
fn unfinished_shards(view: &View<'_>, row: &store::Collection) -> io::Result<i64> {
    let undelivered = view.broadcasts().undelivered(row.id)?;
    let is_pending = undelivered.iter().any(|task| task.kind() == MessageType::TruncateCollection);
    let mut count = 0;
    for vchannel in &row.vchannels {
        count += i64::from(is_pending || view.segments().is_truncating(vchannel)?);
    }
    Ok(count)
}
