//! Releases collections and partitions; a no-op for unloaded data. `release_wait` waits for the release to finish.

use std::time::{Duration, Instant};

use roost_cluster::call::Call;
use roost_cluster::call_error::CallError;
use roost_cluster::rpc::handler::CallContext;
use roost_milvus::schema;
use roost_state_machine::error::Rejection;
use roost_state_machine::pb::milvus::{ReleaseCollectionRequest, ReleasePartitionsRequest};
use roost_state_machine::pb::query;
use roost_state_machine::state::{ReleaseCollection, ReleasePartitions};

use super::QueryCoord;
use super::progress::partition_ids;

/// Time reserved before a call's deadline for sending the response. The release continues in the background.
const RESPONSE_MARGIN: Duration = Duration::from_millis(500);

impl QueryCoord {
    /// Releases a collection. Must run on the leader.
    pub async fn release_collection(&self, request: &CallContext<ReleaseCollectionRequest>) -> Result<(), CallError> {
        let message = &request.message;
        schema::check_collection(&message.collection_name)?;
        let row = self.collection(request, &message.db_name, &message.collection_name).await?;
        self.release(&request.call, row.id).await
    }

    /// Releases a collection. Must run on the leader. A missing collection counts as released.
    pub(super) async fn release_collection_by_id(
        &self,
        request: &CallContext<query::ReleaseCollectionRequest>,
    ) -> Result<(), CallError> {
        let id = request.message.collection_id;
        match self.read_collection_by_id(request, id, |_, _| Ok(())).await {
            Err(CallError::Rejected(Rejection::CollectionIdNotFound { .. })) => Ok(()),
            Err(failure) => Err(failure),
            Ok(()) => self.release(&request.call, id).await,
        }
    }

    async fn release(&self, call: &Call, collection_id: i64) -> Result<(), CallError> {
        self.metastore.propose(call, ReleaseCollection { collection_id }).await?;
        let cache = &self.serving.cache;
        cache.set_error(collection_id, None);
        cache.set_abort_reason(collection_id, None);
        self.wait_for_release(call, collection_id, Vec::new()).await
    }

    /// Releases partitions. Must run on the leader. Releasing the last partition releases the collection.
    pub async fn release_partitions(&self, request: &CallContext<ReleasePartitionsRequest>) -> Result<(), CallError> {
        let message = &request.message;
        schema::check_collection(&message.collection_name)?;
        let lookup = self.read_collection(request, &message.db_name, &message.collection_name, |view, row| {
            if row.decoded_schema()?.fields.iter().any(|field| field.is_partition_key) {
                return Err(Rejection::invalid("disable release partitions if partition key mode is used").into());
            }
            let config = self.metastore.config();
            Ok((row.id, partition_ids(view, row.id, &message.partition_names, &config.milvus.default_partition_name)?))
        });
        let (collection_id, partition_i_ds) = lookup.await?;
        let by_id = query::ReleasePartitionsRequest { collection_id, partition_i_ds, ..Default::default() };
        self.release_partitions_by_id(&request.with_message(by_id)).await
    }

    /// Releases partitions. Must run on the leader. Missing partitions count as released.
    pub(super) async fn release_partitions_by_id(
        &self,
        request: &CallContext<query::ReleasePartitionsRequest>,
    ) -> Result<(), CallError> {
        let query::ReleasePartitionsRequest { collection_id, partition_i_ds: ids, .. } = &request.message;
        if ids.is_empty() {
            let expected = "any partition".to_owned();
            let actual = "empty partition list".to_owned();
            return Err(Rejection::ParameterUnexpected { expected, actual, detail: String::new() }.into());
        }
        let existing = self.read_collection_by_id(request, *collection_id, |view, row| {
            let all = view.partitions_of(&row)?.into_iter().map(|partition| partition.id);
            Ok(all.filter(|id| ids.contains(id)).collect::<Vec<_>>())
        });
        match existing.await? {
            existing if existing.is_empty() => Ok(()),
            existing => self.release_existing(&request.call, *collection_id, existing).await,
        }
    }

    async fn release_existing(&self, call: &Call, collection_id: i64, partitions: Vec<i64>) -> Result<(), CallError> {
        let ts = self.metastore.timestamp(call).await?;
        let command = ReleasePartitions { collection_id, partitions: partitions.clone(), ts };
        self.metastore.propose(call, command).await?;
        self.wait_for_release(call, collection_id, partitions).await
    }
}

/// Returns when a call must stop waiting for query nodes: shortly before its deadline, or after `timeout`.
pub(super) fn wait_deadline(call: &Call, timeout: Option<Duration>) -> Instant {
    let deadline = call.deadline.checked_sub(RESPONSE_MARGIN).unwrap_or(call.deadline);
    timeout.map_or(deadline, |timeout| deadline.min(Instant::now() + timeout))
}
