//! Flushes that let a collection's history have its latest writes. They never fail their call, because the history
//! knows how far it is complete.

use std::time::{Duration, Instant};

use roost_cluster::call::Call;
use roost_cluster::call_error::CallError;
use roost_cluster::leader::Leader;
use roost_cluster::lookup::require_collection;
use roost_cluster::rpc::handler::CallContext;
use roost_state_machine::pb::milvus::DropPartitionRequest;
use roost_state_machine::pb::store;
use roost_state_machine::state::{DEFAULT_PARTITION, View};

use super::has_owners;
use crate::DataCoord;

const FLUSH_TIMEOUT: Duration = Duration::from_secs(10);

impl DataCoord {
    /// Saves the rows that streaming nodes would discard with the partition. Must run on the leader.
    pub async fn flush_for_partition_drop(&self, request: &CallContext<DropPartitionRequest>) -> Result<(), CallError> {
        let collection = self.collection_to_flush(&self.metastore.local_view()?, request)?;
        match collection {
            Some(collection) => self.try_flush(&request.call, &collection).await,
            None => Ok(()),
        }
    }

    /// Returns `None` if the drop will lose nothing, or if nothing can bring the partition back.
    fn collection_to_flush(
        &self,
        view: &View<'_>,
        request: &CallContext<DropPartitionRequest>,
    ) -> Result<Option<store::Collection>, CallError> {
        let DropPartitionRequest { db_name, collection_name, partition_name, .. } = &request.message;
        let Ok(row) = require_collection(view, request.database(db_name), collection_name) else { return Ok(None) };
        let Some(partition) = view.partition(row.id, partition_name)? else { return Ok(None) };
        let is_loaded = view.load(row.id)?.is_some_and(|load| load.includes(partition.id));
        if partition.name == DEFAULT_PARTITION || is_loaded || !view.history().has_segments(&partition)? {
            return Ok(None);
        }
        let window_ms = view.history().window_ms(row.id, self.config.get().object_storage.gc_drop_tolerance_ms)?;
        Ok((view.rules()?.keeps_history() && window_ms > 0).then_some(row))
    }

    /// Leaves half of the call's time for its own work.
    pub(crate) async fn try_flush(&self, call: &Call, collection: &store::Collection) -> Result<(), CallError> {
        if !has_owners(&self.metastore.local_view()?, collection)? {
            return Ok(());
        }
        let timeout = (call.deadline.saturating_duration_since(Instant::now()) / 2).min(FLUSH_TIMEOUT);
        let flusher = self.flusher(&Leader::current(self.metastore.proposer())?);
        if let Err(error) = flusher.flush(collection, Instant::now() + timeout).await {
            tracing::info!(collection_id = collection.id, %error, "the history lacks the latest writes");
        }
        Ok(())
    }
}
