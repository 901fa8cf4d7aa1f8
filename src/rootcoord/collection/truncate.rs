//! Truncation of collections, which deletes all rows but keeps the collection.

use std::io;
use std::time::{Duration, Instant};

use roost_core::cluster::call::Call;
use roost_core::cluster::call_error::CallError;
use roost_core::error::Rejection;
use roost_core::limits;
use roost_core::pb::messages::MessageType;
use roost_core::pb::milvus::{TruncateCollectionRequest, TruncateCollectionResponse};
use roost_core::pb::{common, store};
use roost_core::rpc::handler::CallContext;
use roost_core::state::{CollectionChange, TruncateCollection, View};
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
        let (database, collection) = (command.database.clone(), command.collection.clone());
        self.change_collection(&asked.call, CollectionChange::Truncate(command)).await?;
        self.truncated(&asked.call, &database, &collection).await
    }

    /// Blocks until the rows are deleted. Until the logs contain the message, new rows may precede it and be deleted
    /// too, so the call must not succeed earlier.
    async fn truncated(&self, call: &Call, database: &str, collection: &str) -> Result<Option<i64>, CallError> {
        loop {
            {
                let view = self.metastore.view(call).await?;
                let row = match view.database(database)? {
                    Some(found) => view.collection(found.id, collection)?,
                    None => None,
                };
                let Some(row) = row else { return Ok(None) };
                if !view.streaming()?.ever_enabled {
                    return Ok(None);
                }
                if !is_truncating(&view, &row)? {
                    return Ok(view.load(row.id)?.map(|_| row.id));
                }
            }
            if call.deadline.saturating_duration_since(Instant::now()) < limits::CHANGE_BARRIER_MARGIN {
                let detail =
                    "the rows will go when streaming nodes have heard of it, and so may those written until then";
                return Err(Rejection::OutcomeUnknown { detail: detail.into() }.into());
            }
            tokio::time::sleep(TRUNCATED_LOOK).await;
        }
    }
}

/// Whether some log does not contain the truncation yet, or some of its rows are not deleted.
fn is_truncating(view: &View<'_>, row: &store::Collection) -> io::Result<bool> {
    for id in view.broadcasts().about(row.id, limits::BROADCASTS_HEARD)? {
        let task = view.broadcasts().task(id)?;
        let truncates = |task: store::BroadcastTask| {
            task.is_pending() && task.message_type == i32::from(MessageType::TruncateCollection)
        };
        if task.is_some_and(truncates) {
            return Ok(true);
        }
    }
    for vchannel in &row.vchannels {
        if view.segments().is_truncating(vchannel)? {
            return Ok(true);
        }
    }
    Ok(false)
}
