//! The calls for partitions, for clients and for Milvus' processes. They accept a collection's name or an alias.

use std::collections::BTreeMap;

use roost_core::cluster::call_error::CallError;
use roost_core::cluster::lookup::named_collection;
use roost_core::cluster::metastore::reply;
use roost_core::error::Rejection;
use roost_core::pb::milvus::{
    CreatePartitionRequest, DropPartitionRequest, GetPartitionStatisticsRequest, GetPartitionStatisticsResponse,
    HasPartitionRequest, ShowPartitionsRequest, ShowPartitionsResponse, ShowType,
};
use roost_core::pb::{common, store};
use roost_core::rpc::handler::CallContext;
use roost_core::schema;
use roost_core::state::{self, Command, CreatePartition, DEFAULT_PARTITION, DropPartition, Reply, View};
use roost_datacoord::statistics::row_count;
use roost_querycoord::Progress;

use super::announced::{Reader, hidden_partitions};
use super::catalog::Catalog;
use super::{Lookup, describe};

impl Catalog {
    /// Must run on the leader. Returns the partition's id. Creating an existing partition is a success.
    pub async fn create_partition(&self, asked: &CallContext<CreatePartitionRequest>) -> Result<i64, CallError> {
        let CreatePartitionRequest { db_name, collection_name, partition_name, .. } = &asked.message;
        state::name::padded_partition_name(partition_name)?;
        self.check_new_name("partition", partition_name.trim())?;
        let command = CreatePartition {
            database: asked.database(db_name).to_owned(),
            name: partition_name.clone(),
            collection: collection_name.clone(),
            ts: self.metastore.timestamp(&asked.call).await?,
            limits: state::Limits::from(&self.metastore.config().limits),
        };
        let done = reply!(Reply::PartitionCreated { partition_id, .. } => partition_id);
        self.metastore.propose(&asked.call, Command::CreatePartition(command), done).await
    }

    /// Must run on the leader. Dropping a missing partition is a success.
    pub async fn drop_partition(&self, asked: &CallContext<DropPartitionRequest>) -> Result<(), CallError> {
        let DropPartitionRequest { db_name, collection_name, partition_name, .. } = &asked.message;
        // Apply knows no settings, and protects only the usual name.
        let default = self.metastore.config().milvus.default_partition_name.clone();
        if *partition_name == default && default != DEFAULT_PARTITION {
            return Err(Rejection::invalid("default partition cannot be deleted").into());
        }
        let command = DropPartition {
            database: asked.database(db_name).to_owned(),
            name: partition_name.clone(),
            collection: collection_name.clone(),
        };
        let done = reply!(Reply::PartitionDropped { .. } => ());
        self.metastore.propose(&asked.call, Command::DropPartition(command), done).await
    }

    /// The collection must exist.
    pub async fn has_partition(&self, asked: &CallContext<HasPartitionRequest>) -> Result<bool, CallError> {
        let HasPartitionRequest { db_name, collection_name, partition_name, .. } = &asked.message;
        let (collection_id, found) = {
            let view = self.metastore.view(&asked.call).await?;
            let row = named_collection(&view, asked.database(db_name), collection_name)?;
            (row.id, view.partition(row.id, partition_name)?.map(|partition| partition.id))
        };
        self.wait_for_partitions(&asked.call, collection_id, found.as_slice()).await?;
        Ok(found.is_some())
    }

    /// Returns all partitions of a collection, ordered by id and therefore by age. The type InMemory requests the
    /// loaded partitions; if some are named, only those are returned, and all of them must be loaded. With `AnyState`,
    /// dropped collections are found by id until their data is deleted.
    pub async fn show_partitions(
        &self,
        asked: &CallContext<ShowPartitionsRequest>,
        which: Lookup,
    ) -> Result<ShowPartitionsResponse, CallError> {
        let (collection_id, list) = self.partitions_with_id(asked, which, Reader::Client).await?;
        if which == Lookup::Existing {
            self.wait_for_partitions(&asked.call, collection_id, &list.partition_i_ds).await?;
        }
        Ok(list)
    }

    /// Also returns the id of the collection.
    pub(super) async fn partitions_with_id(
        &self,
        asked: &CallContext<ShowPartitionsRequest>,
        which: Lookup,
        reader: Reader,
    ) -> Result<(i64, ShowPartitionsResponse), CallError> {
        let ShowPartitionsRequest { collection_name, collection_id, r#type, partition_names, .. } = &asked.message;
        schema::not_too_many(partition_names)?;
        let (name, id) = (collection_name.clone(), *collection_id);
        let in_memory = *r#type == i32::from(ShowType::InMemory);
        let named = partition_names.clone();
        let database = asked.database(&asked.message.db_name).to_owned();
        let read = move |view: &View<'_>| {
            let row = shown_collection(view, &database, &name, id, which)?;
            let status = Some(common::Status::default());
            let mut list = ShowPartitionsResponse { status, ..ShowPartitionsResponse::default() };
            if in_memory {
                list_loaded(view, &mut list, row.id, &named)?;
            } else {
                let hidden = if reader == Reader::Proxy { hidden_partitions(view, row.id)? } else { BTreeMap::new() };
                view.partitions_of(&row)?
                    .into_iter()
                    .filter(|partition| !hidden.contains_key(&partition.id))
                    .for_each(|partition| describe::list_partition(&mut list, partition));
            }
            Ok((row.id, list))
        };
        self.metastore.list(&asked.call, read).await
    }

    /// Returns the number of a partition's rows in files, including deleted ones.
    pub async fn partition_statistics(
        &self,
        asked: &CallContext<GetPartitionStatisticsRequest>,
    ) -> Result<GetPartitionStatisticsResponse, CallError> {
        let GetPartitionStatisticsRequest { db_name, collection_name, partition_name, .. } = &asked.message;
        let view = self.metastore.view(&asked.call).await?;
        let row = named_collection(&view, asked.database(db_name), collection_name)?;
        let config = self.metastore.config();
        let wanted = if partition_name.is_empty() { &config.milvus.default_partition_name } else { partition_name };
        let missing = || Rejection::PartitionNotFound { partition: partition_name.clone() };
        let found = view.partition(row.id, wanted)?.ok_or_else(missing)?;
        let stats = row_count(view.segments().rows(row.id, &[found.id])?);
        Ok(GetPartitionStatisticsResponse { status: Some(common::Status::default()), stats })
    }
}

/// Finds the collection by name, or by id if the name is empty.
fn shown_collection(
    view: &View<'_>,
    database: &str,
    name: &str,
    id: i64,
    which: Lookup,
) -> Result<store::Collection, CallError> {
    if !name.is_empty() {
        return named_collection(view, database, name);
    }
    Ok(which.by_id(view, id)?.ok_or(Rejection::CollectionIdNotFound { id })?)
}

/// Lists the loaded partitions: all, or the named ones.
fn list_loaded(
    view: &View<'_>,
    list: &mut ShowPartitionsResponse,
    collection_id: i64,
    named: &[String],
) -> Result<(), CallError> {
    let progress = Progress::read(view, collection_id)?;
    let mut partitions = view.partitions(collection_id)?;
    if !named.is_empty() {
        let mut found = Vec::with_capacity(named.len());
        for name in named {
            let missing = || Rejection::PartitionNotFound { partition: name.clone() };
            found.push(view.partition(collection_id, name)?.ok_or_else(missing)?);
        }
        partitions = found;
    }
    for partition in partitions {
        match progress.as_ref().and_then(|progress| progress.partition(partition.id)) {
            Some(percent) => {
                describe::list_partition(list, partition);
                list.in_memory_percentages.push(percent);
            }
            None if named.is_empty() => {}
            None => {
                let (partition, detail) = (partition.id.to_string(), String::new());
                return Err(Rejection::PartitionNotLoaded { partition, detail }.into());
            }
        }
    }
    Ok(())
}
