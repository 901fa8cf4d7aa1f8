//! Releases collections and partitions. Releasing unloaded data succeeds. `released` waits for the effect.

use std::time::{Duration, Instant};

use roost_core::cluster::call::Call;
use roost_core::cluster::call_error::CallError;
use roost_core::cluster::metastore::reply;
use roost_core::error::Rejection;
use roost_core::pb::milvus::{ReleaseCollectionRequest, ReleasePartitionsRequest};
use roost_core::pb::query;
use roost_core::rpc::handler::CallContext;
use roost_core::schema;
use roost_core::state::{Command, LoadCommand, LoadReply, ReleaseCollection, ReleasePartitions, Reply};

use super::QueryCoord;
use super::progress::partition_ids;

/// The part of a call's time that is reserved for its answer. The release continues in the background.
const ANSWER_TIME: Duration = Duration::from_millis(500);

impl QueryCoord {
    /// Releases a collection. Must run on the leader.
    pub async fn release_collection(&self, asked: &CallContext<ReleaseCollectionRequest>) -> Result<(), CallError> {
        let request = &asked.message;
        schema::collection_name(&request.collection_name)?;
        let row = self.collection(asked, &request.db_name, &request.collection_name).await?;
        self.release(&asked.call, row.id).await
    }

    /// Releases a collection. Must run on the leader. A missing collection counts as released.
    pub(super) async fn release_collection_by_id(
        &self,
        asked: &CallContext<query::ReleaseCollectionRequest>,
    ) -> Result<(), CallError> {
        let id = asked.message.collection_id;
        match self.read_collection_by_id(asked, id, |_, _| Ok(())).await {
            Err(CallError::Rejected(Rejection::CollectionIdNotFound { .. })) => Ok(()),
            Err(failure) => Err(failure),
            Ok(()) => self.release(&asked.call, id).await,
        }
    }

    async fn release(&self, call: &Call, collection_id: i64) -> Result<(), CallError> {
        let command = LoadCommand::ReleaseCollection(ReleaseCollection { collection_id });
        let done = reply!(Reply::Load(LoadReply::Released { .. }) => ());
        self.metastore.propose(call, Command::Load(command), done).await?;
        let board = &self.serving.board;
        board.set_trouble(collection_id, None);
        board.set_abandoned(collection_id, None);
        self.wait_for_release(call, collection_id, Vec::new()).await
    }

    /// Releases partitions. Must run on the leader. Releasing the last partition releases the collection.
    pub async fn release_partitions(&self, asked: &CallContext<ReleasePartitionsRequest>) -> Result<(), CallError> {
        let request = &asked.message;
        schema::collection_name(&request.collection_name)?;
        let found = self.read_collection(asked, &request.db_name, &request.collection_name, |view, row| {
            if row.decoded_schema()?.fields.iter().any(|field| field.is_partition_key) {
                return Err(Rejection::invalid("disable release partitions if partition key mode is used").into());
            }
            let config = self.metastore.config();
            Ok((row.id, partition_ids(view, row.id, &request.partition_names, &config.milvus.default_partition_name)?))
        });
        let (collection_id, partition_i_ds) = found.await?;
        let by_id = query::ReleasePartitionsRequest { collection_id, partition_i_ds, ..Default::default() };
        self.release_partitions_by_id(&asked.about(by_id)).await
    }

    /// Releases partitions. Must run on the leader. Missing partitions count as released.
    pub(super) async fn release_partitions_by_id(
        &self,
        asked: &CallContext<query::ReleasePartitionsRequest>,
    ) -> Result<(), CallError> {
        let query::ReleasePartitionsRequest { collection_id, partition_i_ds: named, .. } = &asked.message;
        if named.is_empty() {
            let (expected, actual) = ("any partition".to_owned(), "empty partition list".to_owned());
            return Err(Rejection::ParameterUnexpected { expected, actual, detail: String::new() }.into());
        }
        let present = self.read_collection_by_id(asked, *collection_id, |view, row| {
            let all = view.partitions_of(&row)?.into_iter().map(|partition| partition.id);
            Ok(all.filter(|id| named.contains(id)).collect::<Vec<_>>())
        });
        match present.await? {
            present if present.is_empty() => Ok(()),
            present => self.release_some(&asked.call, *collection_id, present).await,
        }
    }

    async fn release_some(&self, call: &Call, collection_id: i64, partitions: Vec<i64>) -> Result<(), CallError> {
        let ts = self.metastore.timestamp(call).await?;
        let command = ReleasePartitions { collection_id, partitions: partitions.clone(), ts };
        let done = reply!(Reply::Load(LoadReply::Released { .. }) => ());
        self.metastore.propose(call, Command::Load(LoadCommand::ReleasePartitions(command)), done).await?;
        self.wait_for_release(call, collection_id, partitions).await
    }
}

/// Returns how long a call may wait for query nodes.
pub(super) fn until(call: &Call, most: Option<Duration>) -> Instant {
    let last = call.deadline.checked_sub(ANSWER_TIME).unwrap_or(call.deadline);
    most.map_or(last, |most| last.min(Instant::now() + most))
}
