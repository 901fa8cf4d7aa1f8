//! The metadata of a collection, from the proxy's cache or else from the coordinator.

use std::collections::BTreeMap;
use std::ops::Deref;
use std::sync::Arc;

use super::caches::{GivenName, ProxyCaches};
use super::keys::ClientKeys;
use super::search::invalid;
use crate::columns::parameter;
use crate::coordinator::{Said, ask, said};
use crate::refusals::with_advice;
use crate::world::World;
use roost_core::error::Rejection;
use roost_core::pb::common::Status;
use roost_core::pb::data::data_coord_client::DataCoordClient;
use roost_core::pb::index::DescribeIndexRequest;
use roost_core::pb::milvus::{DescribeCollectionRequest, ShowPartitionsRequest};
use roost_core::pb::rootcoord::root_coord_client::RootCoordClient;
use roost_core::pb::schema::{CollectionSchema, FieldSchema};
use roost_core::state::DEFAULT_DATABASE;

/// The partition of new rows if the client names none.
const DEFAULT_PARTITION: &str = "_default";
/// Fields of Milvus itself have lower ids.
const USER_FIELDS_FROM: i64 = 100;

/// The collection that a call names.
pub struct Collection {
    pub given: GivenName,
    description: Arc<Description>,
    world: Arc<World>,
}

impl Deref for Collection {
    type Target = Description;

    fn deref(&self) -> &Description {
        &self.description
    }
}

/// What a proxy must know of a collection to serve a call.
pub struct Description {
    pub id: i64,
    pub database_id: i64,
    pub name: String,
    pub schema: CollectionSchema,
    pub primary: FieldSchema,
    pub channels: Vec<String>,
    /// The time of the last change of the schema.
    pub changed: u64,
    /// When the coordinator got the request for it.
    pub requested: u64,
    partitions: BTreeMap<String, i64>,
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
    Rejection::Unimplemented { detail: with_advice(&format!("the simulated proxy does not serve {what}")) }.to_status()
}

impl Description {
    async fn read(world: &World, name: &GivenName) -> Result<Self, Status> {
        let (db_name, collection_name) = name.clone();
        let request = DescribeCollectionRequest { db_name, collection_name, ..DescribeCollectionRequest::default() };
        let answer = ask!(world.coordinator, RootCoordClient, describe_collection, request).await.map_err(failed)?;
        accepted(answer.status.as_ref())?;
        let mut schema = answer.schema.unwrap_or_default();
        schema.fields.retain(|field| field.field_id >= USER_FIELDS_FROM);
        if !schema.functions.is_empty() || !schema.struct_array_fields.is_empty() {
            return Err(unserved("collections with functions or struct fields"));
        }
        let primary = schema.fields.iter().find(|field| field.is_primary_key).cloned().unwrap_or_default();
        let request = ShowPartitionsRequest { collection_id: answer.collection_id, ..ShowPartitionsRequest::default() };
        let shown = ask!(world.coordinator, RootCoordClient, show_partitions, request).await.map_err(failed)?;
        accepted(shown.status.as_ref())?;
        Ok(Description {
            id: answer.collection_id,
            database_id: answer.db_id,
            name: answer.collection_name,
            schema,
            primary,
            channels: answer.virtual_channel_names,
            changed: answer.update_timestamp,
            requested: answer.request_time,
            partitions: shown.partition_names.into_iter().zip(shown.partition_i_ds).collect(),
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
        let given = (database.to_owned(), name.to_owned());
        let description = match caches.description(&given) {
            Some(description) => description,
            None => {
                let description = Arc::new(Description::read(world, &given).await?);
                caches.keep_description(&given, &description);
                description
            }
        };
        Ok(Collection { given, description, world: world.clone() })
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
            return Err(unserved("collections with a partition key"));
        }
        let partition = if name.is_empty() { DEFAULT_PARTITION } else { name }.to_owned();
        self.partitions.get(&partition).copied().ok_or_else(|| Rejection::PartitionNotFound { partition }.to_status())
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
