//! Reads the metadata of a collection from the coordinator. A real proxy caches it; the simulated one reads it for each
//! call.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::search::invalid;
use crate::columns::parameter;
use crate::coordinator::{Said, ask, said};
use crate::world::World;
use roost_core::error::Rejection;
use roost_core::pb::common::Status;
use roost_core::pb::data::data_coord_client::DataCoordClient;
use roost_core::pb::index::DescribeIndexRequest;
use roost_core::pb::milvus::{DescribeCollectionRequest, ShowPartitionsRequest};
use roost_core::pb::rootcoord::root_coord_client::RootCoordClient;
use roost_core::pb::schema::{CollectionSchema, DataType, FieldSchema};

/// The partition of new rows if the client names none.
const DEFAULT_PARTITION: &str = "_default";
/// Fields of Milvus itself have lower ids.
const USER_FIELDS_FROM: i64 = 100;

/// What a proxy must know of a collection to serve a call.
pub struct Collection {
    pub id: i64,
    pub database_id: i64,
    pub name: String,
    pub schema: CollectionSchema,
    pub primary: FieldSchema,
    pub channels: Vec<String>,
    /// The time of the last change of the schema.
    pub changed: u64,
    world: Arc<World>,
}

/// Returns the status as an error if it is a refusal.
pub fn accepted(status: Option<&Status>) -> Result<(), Status> {
    match said(status) {
        Said::Yes => Ok(()),
        Said::NotNow | Said::No(_) => Err(status.cloned().unwrap_or_default()),
    }
}

/// The refusal after a failed call.
pub fn failed(status: tonic::Status) -> Status {
    Rejection::Unavailable { detail: status.message().to_owned() }.to_status()
}

/// The refusal of something that only a real proxy supports.
pub fn unserved(what: &str) -> Status {
    Rejection::Unimplemented { detail: format!("the simulated proxy does not serve {what}") }.to_status()
}

impl Collection {
    pub async fn describe(world: &Arc<World>, database: &str, name: &str) -> Result<Self, Status> {
        let (db_name, collection_name) = (database.to_owned(), name.to_owned());
        let request = DescribeCollectionRequest { db_name, collection_name, ..DescribeCollectionRequest::default() };
        let answer = ask!(world.coordinator, RootCoordClient, describe_collection, request).await.map_err(failed)?;
        accepted(answer.status.as_ref())?;
        let mut schema = answer.schema.unwrap_or_default();
        schema.fields.retain(|field| field.field_id >= USER_FIELDS_FROM);
        if !schema.functions.is_empty() || !schema.struct_array_fields.is_empty() {
            return Err(unserved("collections with functions or struct fields"));
        }
        let primary = schema.fields.iter().find(|field| field.is_primary_key).cloned().unwrap_or_default();
        if primary.data_type() != DataType::Int64 {
            return Err(unserved("collections whose primary key is no INT64"));
        }
        Ok(Collection {
            id: answer.collection_id,
            database_id: answer.db_id,
            name: answer.collection_name,
            schema,
            primary,
            channels: answer.virtual_channel_names,
            changed: answer.update_timestamp,
            world: world.clone(),
        })
    }

    pub fn field(&self, name: &str) -> Option<&FieldSchema> {
        self.schema.fields.iter().find(|field| field.name == name)
    }

    /// Returns the ids of partitions to read.
    pub async fn partitions(&self, names: &[String]) -> Result<Vec<i64>, Status> {
        let missing = |name: &String| invalid(format!("partition name {name} not found"));
        let ids = if names.is_empty() { Vec::new() } else { self.partition_ids(names).await? };
        names.iter().zip(ids).map(|(name, id)| id.ok_or_else(|| missing(name))).collect()
    }

    /// Returns the id of the partition for new rows.
    pub async fn partition(&self, name: &str) -> Result<i64, Status> {
        if self.schema.fields.iter().any(|field| field.is_partition_key) {
            return Err(unserved("collections with a partition key"));
        }
        let partition = if name.is_empty() { DEFAULT_PARTITION } else { name }.to_owned();
        let ids = self.partition_ids(std::slice::from_ref(&partition)).await?;
        ids.first().copied().flatten().ok_or_else(|| Rejection::PartitionNotFound { partition }.to_status())
    }

    async fn partition_ids(&self, names: &[String]) -> Result<Vec<Option<i64>>, Status> {
        let request = ShowPartitionsRequest { collection_id: self.id, ..ShowPartitionsRequest::default() };
        let answer = ask!(self.world.coordinator, RootCoordClient, show_partitions, request).await.map_err(failed)?;
        accepted(answer.status.as_ref())?;
        let ids: BTreeMap<String, i64> = answer.partition_names.into_iter().zip(answer.partition_i_ds).collect();
        Ok(names.iter().map(|name| ids.get(name).copied()).collect())
    }

    /// Returns the metric of a vector field's index.
    pub async fn metric(&self, field_id: i64) -> Result<String, Status> {
        let request = DescribeIndexRequest { collection_id: self.id, ..DescribeIndexRequest::default() };
        let answer = ask!(self.world.coordinator, DataCoordClient, describe_index, request).await.map_err(failed)?;
        accepted(answer.status.as_ref())?;
        let index = answer.index_infos.iter().find(|index| index.field_id == field_id);
        let metric = index.and_then(|index| parameter(&index.index_params, "metric_type"));
        Ok(metric.unwrap_or_default().to_owned())
    }
}
