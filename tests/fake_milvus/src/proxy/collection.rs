//! The metadata of a collection, from the proxy's cache or else from the coordinator.

use std::collections::BTreeMap;
use std::ops::Deref;
use std::sync::Arc;

use roost_state_machine::error::Rejection;
use roost_state_machine::pb::common::Status;
use roost_state_machine::pb::data::data_coord_client::DataCoordClient;
use roost_state_machine::pb::index::DescribeIndexRequest;
use roost_state_machine::pb::milvus::{DescribeCollectionRequest, ShowPartitionsRequest};
use roost_state_machine::pb::rootcoord::root_coord_client::RootCoordClient;
use roost_state_machine::pb::schema::{CollectionSchema, FieldSchema, FunctionType};
use roost_state_machine::state::DEFAULT_DATABASE;

use super::caches::{ProxyCaches, QualifiedName};
use super::keys::ClientKeys;
use super::search::invalid;
use crate::advice::with_advice;
use crate::columns::parameter;
use crate::coordinator::call;
use crate::reactions::{CallOutcome, Reaction, reaction_to};
use crate::world::World;

/// The partition of new rows if the client names none.
const DEFAULT_PARTITION: &str = "_default";
/// System fields have lower ids.
const FIRST_USER_FIELD_ID: i64 = 100;

/// The collection that a call names.
pub struct Collection {
    pub cache_key: QualifiedName,
    description: Arc<CollectionInfo>,
    world: Arc<World>,
}

impl Deref for Collection {
    type Target = CollectionInfo;

    fn deref(&self) -> &CollectionInfo {
        &self.description
    }
}

/// The cached metadata of a collection.
pub struct CollectionInfo {
    pub id: i64,
    pub database_id: i64,
    pub name: String,
    pub schema: CollectionSchema,
    pub primary: FieldSchema,
    pub channels: Vec<String>,
    /// The timestamp of the last schema change.
    pub update_ts: u64,
    /// The timestamp at which the coordinator received the DescribeCollection request.
    pub request_ts: u64,
    partitions: BTreeMap<String, i64>,
}

pub fn check_status(status: Option<&Status>) -> Result<(), Status> {
    match reaction_to(CallOutcome::Reply(status)) {
        Reaction::Succeed => Ok(()),
        _ => Err(status.cloned().unwrap_or_default()),
    }
}

/// Converts a gRPC error into a Milvus status.
pub fn rpc_error(status: tonic::Status) -> Status {
    Rejection::Unavailable { detail: status.message().to_owned() }.to_status()
}

/// The error for a feature that only a real proxy supports.
pub fn unsupported(what: &str) -> Status {
    Rejection::Unimplemented { detail: with_advice(&format!("the simulated proxy does not serve {what}")) }.to_status()
}

impl CollectionInfo {
    async fn fetch(world: &World, name: &QualifiedName) -> Result<Self, Status> {
        let (db_name, collection_name) = name.clone();
        let request = DescribeCollectionRequest { db_name, collection_name, ..DescribeCollectionRequest::default() };
        let reply = call!(world.coordinator, RootCoordClient, describe_collection, request).await.map_err(rpc_error)?;
        check_status(reply.status.as_ref())?;
        let mut schema = reply.schema.unwrap_or_default();
        schema.fields.retain(|field| field.field_id >= FIRST_USER_FIELD_ID);
        let has_other_function = schema.functions.iter().any(|function| function.r#type() != FunctionType::Bm25);
        if has_other_function || !schema.struct_array_fields.is_empty() {
            return Err(unsupported("collections with struct fields, or with functions other than BM25"));
        }
        let primary = schema.fields.iter().find(|field| field.is_primary_key).cloned().unwrap_or_default();
        let request = ShowPartitionsRequest { collection_id: reply.collection_id, ..ShowPartitionsRequest::default() };
        let listing = call!(world.coordinator, RootCoordClient, show_partitions, request).await.map_err(rpc_error)?;
        check_status(listing.status.as_ref())?;
        Ok(CollectionInfo {
            id: reply.collection_id,
            database_id: reply.db_id,
            name: reply.collection_name,
            schema,
            primary,
            channels: reply.virtual_channel_names,
            update_ts: reply.update_timestamp,
            request_ts: reply.request_time,
            partitions: listing.partition_names.into_iter().zip(listing.partition_i_ds).collect(),
        })
    }
}

impl Collection {
    pub async fn describe(
        world: &Arc<World>,
        caches: &ProxyCaches,
        database: &str,
        name: &str,
    ) -> Result<Self, Status> {
        let database = if database.is_empty() { DEFAULT_DATABASE } else { database };
        let cache_key = (database.to_owned(), name.to_owned());
        let description = match caches.description(&cache_key) {
            Some(description) => description,
            None => {
                let description = Arc::new(CollectionInfo::fetch(world, &cache_key).await?);
                caches.put_description(&cache_key, &description);
                description
            }
        };
        Ok(Collection { cache_key, description, world: world.clone() })
    }

    pub fn field(&self, name: &str) -> Option<&FieldSchema> {
        self.schema.fields.iter().find(|field| field.name == name)
    }

    pub fn keys(&self) -> ClientKeys<'_> {
        ClientKeys { primary: &self.primary, fields: &self.world.fields }
    }

    /// Returns the ids of partitions to read.
    pub fn partitions(&self, names: &[String]) -> Result<Vec<i64>, Status> {
        let missing = |name: &String| invalid(format!("partition name {name} not found"));
        names.iter().map(|name| self.partitions.get(name).copied().ok_or_else(|| missing(name))).collect()
    }

    /// Returns the id of the partition for new rows.
    pub fn partition(&self, name: &str) -> Result<i64, Status> {
        if self.schema.fields.iter().any(|field| field.is_partition_key) {
            return Err(unsupported("collections with a partition key"));
        }
        let partition = if name.is_empty() { DEFAULT_PARTITION } else { name }.to_owned();
        self.partitions.get(&partition).copied().ok_or_else(|| Rejection::PartitionNotFound { partition }.to_status())
    }

    /// Returns the metric of a vector field's index.
    pub async fn metric(&self, field_id: i64) -> Result<String, Status> {
        let request = DescribeIndexRequest { collection_id: self.id, ..DescribeIndexRequest::default() };
        let reply = call!(self.world.coordinator, DataCoordClient, describe_index, request).await.map_err(rpc_error)?;
        check_status(reply.status.as_ref())?;
        let index = reply.index_infos.iter().find(|index| index.field_id == field_id);
        let metric = index.and_then(|index| parameter(&index.index_params, "metric_type"));
        Ok(metric.unwrap_or_default().to_owned())
    }
}
