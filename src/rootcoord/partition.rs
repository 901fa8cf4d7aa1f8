//! Partition RPCs, served to both clients and Milvus components. They accept a collection name or an alias.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use roost_cluster::call_error::CallError;
use roost_cluster::lookup::require_collection;
use roost_cluster::rpc::handler::CallContext;
use roost_datacoord::statistics::row_count;
use roost_milvus::schema;
use roost_querycoord::LoadProgress;
use roost_state_machine::error::Rejection;
use roost_state_machine::pb::milvus::{
    CreatePartitionRequest, DropPartitionRequest, GetPartitionStatisticsRequest, GetPartitionStatisticsResponse,
    HasPartitionRequest, ShowPartitionsRequest, ShowPartitionsResponse, ShowType,
};
use roost_state_machine::pb::{common, store};
use roost_state_machine::state::{self, CreatePartition, DEFAULT_PARTITION, DropPartition, View};

use super::catalog::Catalog;
use super::visibility::{Reader, hidden_partitions};
use super::{LookupScope, describe};

/// QueryCoord hides the delegators that cannot follow a release sooner than this.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(30);
const RELEASE_POLL_INTERVAL: Duration = Duration::from_millis(10);

impl Catalog {
    /// Must run on the leader. Returns the partition's id. Creating an existing partition is a success.
    pub async fn create_partition(&self, request: &CallContext<CreatePartitionRequest>) -> Result<i64, CallError> {
        let CreatePartitionRequest { db_name, collection_name, partition_name, .. } = &request.message;
        state::catalog::name::check_padded_partition(partition_name)?;
        self.check_new_name("partition", partition_name.trim())?;
        let command = CreatePartition {
            database: request.database(db_name).to_owned(),
            name: partition_name.clone(),
            collection: collection_name.clone(),
            ts: self.metastore.timestamp(&request.call).await?,
            limits: state::DdlLimits::from(&self.metastore.config().limits),
        };
        Ok(self.metastore.propose(&request.call, command).await?.partition_id)
    }

    /// Must run on the leader. Dropping a missing partition is a success.
    pub async fn drop_partition(&self, request: &CallContext<DropPartitionRequest>) -> Result<(), CallError> {
        let DropPartitionRequest { db_name, collection_name, partition_name, .. } = &request.message;
        // The state machine cannot see the configuration, so it protects only the built-in default partition name.
        let default = self.metastore.config().milvus.default_partition_name.clone();
        if *partition_name == default && default != DEFAULT_PARTITION {
            return Err(Rejection::invalid("default partition cannot be deleted").into());
        }
        self.wait_for_release(request).await?;
        let command = DropPartition {
            database: request.database(db_name).to_owned(),
            name: partition_name.clone(),
            collection: collection_name.clone(),
        };
        self.metastore.propose(&request.call, command).await.map(drop)
    }

    /// Gives a release the time to reach the delegators. The drop of a partition that they still search is refused.
    async fn wait_for_release(&self, request: &CallContext<DropPartitionRequest>) -> Result<(), CallError> {
        let DropPartitionRequest { db_name, collection_name, partition_name, .. } = &request.message;
        let is_searched = || -> Result<bool, CallError> {
            let view = self.metastore.local_view()?;
            let Ok(row) = require_collection(&view, request.database(db_name), collection_name) else {
                return Ok(false);
            };
            let releases = view.serving(row.id)?.unserved_releases;
            Ok(view.partition(row.id, partition_name)?.is_some_and(|partition| releases.contains(&partition.id)))
        };
        let deadline = request.call.reply_deadline().min(Instant::now() + RELEASE_TIMEOUT);
        while is_searched()? && Instant::now() + RELEASE_POLL_INTERVAL < deadline {
            tokio::time::sleep(RELEASE_POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// The collection must exist.
    pub async fn has_partition(&self, request: &CallContext<HasPartitionRequest>) -> Result<bool, CallError> {
        let HasPartitionRequest { db_name, collection_name, partition_name, .. } = &request.message;
        let (collection_id, partition_id) = {
            let view = self.metastore.view(&request.call).await?;
            let row = require_collection(&view, request.database(db_name), collection_name)?;
            (row.id, view.partition(row.id, partition_name)?.map(|partition| partition.id))
        };
        self.wait_for_partitions(&request.call, collection_id, partition_id.as_slice()).await?;
        Ok(partition_id.is_some())
    }

    /// Returns all partitions of a collection, ordered by id and therefore by age. The type InMemory requests the
    /// loaded partitions; if some are named, only those are returned, and all of them must be loaded. With `AnyState`,
    /// dropped collections are found by id until their data is deleted.
    pub async fn show_partitions(
        &self,
        request: &CallContext<ShowPartitionsRequest>,
        lookup: LookupScope,
    ) -> Result<ShowPartitionsResponse, CallError> {
        let (collection_id, list) = self.list_partitions(request, lookup, Reader::Client).await?;
        if lookup == LookupScope::Existing {
            self.wait_for_partitions(&request.call, collection_id, &list.partition_i_ds).await?;
        }
        Ok(list)
    }

    /// Returns the collection id and the partitions visible to `reader`.
    pub(super) async fn list_partitions(
        &self,
        request: &CallContext<ShowPartitionsRequest>,
        lookup: LookupScope,
        reader: Reader,
    ) -> Result<(i64, ShowPartitionsResponse), CallError> {
        let ShowPartitionsRequest { collection_name, collection_id, r#type, partition_names, .. } = &request.message;
        schema::check_name_count(partition_names)?;
        let name = collection_name.clone();
        let id = *collection_id;
        let in_memory = *r#type == i32::from(ShowType::InMemory);
        let names = partition_names.clone();
        let database = request.database(&request.message.db_name).to_owned();
        let read = move |view: &View<'_>| {
            let row = resolve_collection(view, &database, &name, id, lookup)?;
            let status = Some(common::Status::default());
            let mut list = ShowPartitionsResponse { status, ..ShowPartitionsResponse::default() };
            if in_memory {
                list_loaded(view, &mut list, row.id, &names)?;
            } else {
                let hidden = if reader == Reader::Proxy { hidden_partitions(view, row.id)? } else { BTreeMap::new() };
                for partition in view.partitions_of(&row)?.into_iter().filter(|row| !hidden.contains_key(&row.id)) {
                    describe::push_partition(&mut list, partition);
                }
            }
            Ok((row.id, list))
        };
        self.metastore.list(&request.call, read).await
    }

    /// Returns the number of persisted rows in a partition, including deleted ones.
    pub async fn partition_statistics(
        &self,
        request: &CallContext<GetPartitionStatisticsRequest>,
    ) -> Result<GetPartitionStatisticsResponse, CallError> {
        let GetPartitionStatisticsRequest { db_name, collection_name, partition_name, .. } = &request.message;
        let view = self.metastore.view(&request.call).await?;
        let row = require_collection(&view, request.database(db_name), collection_name)?;
        let config = self.metastore.config();
        let name = if partition_name.is_empty() { &config.milvus.default_partition_name } else { partition_name };
        let not_found = || Rejection::PartitionNotFound { partition: partition_name.clone() };
        let partition = view.partition(row.id, name)?.ok_or_else(not_found)?;
        let stats = row_count(view.segments().row_count(row.id, &[partition.id])?);
        Ok(GetPartitionStatisticsResponse { status: Some(common::Status::default()), stats })
    }
}

/// Finds the collection by name, or by id if the name is empty.
fn resolve_collection(
    view: &View<'_>,
    database: &str,
    name: &str,
    id: i64,
    lookup: LookupScope,
) -> Result<store::Collection, CallError> {
    if !name.is_empty() {
        return require_collection(view, database, name);
    }
    Ok(lookup.by_id(view, id)?.ok_or(Rejection::CollectionIdNotFound { id })?)
}

/// Lists the loaded partitions: all, or the named ones.
fn list_loaded(
    view: &View<'_>,
    list: &mut ShowPartitionsResponse,
    collection_id: i64,
    names: &[String],
) -> Result<(), CallError> {
    let progress = LoadProgress::read(view, collection_id)?;
    let mut partitions = view.partitions(collection_id)?;
    if !names.is_empty() {
        let mut selected = Vec::with_capacity(names.len());
        for name in names {
            let not_found = || Rejection::PartitionNotFound { partition: name.clone() };
            selected.push(view.partition(collection_id, name)?.ok_or_else(not_found)?);
        }
        partitions = selected;
    }
    for partition in partitions {
        match progress.as_ref().and_then(|progress| progress.partition_percent(partition.id)) {
            Some(percent) => {
                describe::push_partition(list, partition);
                list.in_memory_percentages.push(percent);
            }
            None if names.is_empty() => {}
            None => {
                let partition = partition.id.to_string();
                let detail = String::new();
                return Err(Rejection::PartitionNotLoaded { partition, detail }.into());
            }
        }
    }
    Ok(())
}
