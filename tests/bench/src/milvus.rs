//! Milvus client requests that several workloads share.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::Result;
use prost::Message;
use roost_state_machine::pb::common::{self, KeyValuePair};
use roost_state_machine::pb::milvus::CreateCollectionRequest;
use roost_state_machine::pb::milvus::milvus_service_client::MilvusServiceClient;
use roost_state_machine::pb::schema::{CollectionSchema, DataType, FieldSchema};
use tonic::Status;
use tonic::transport::Channel;

use crate::connect::{ClientPool, connect_all};
use crate::load::Client;

/// Returns clients that create collections with two fields and one shard, each under a new name.
pub async fn creators(endpoints: &[String], count: usize, prefix: &str) -> Result<Vec<Creator>> {
    let next = Arc::new(AtomicU64::new(0));
    let channels = connect_all(endpoints, endpoints.len()).await?;
    let creator = |index| Creator {
        clients: ClientPool::new(&channels, index, count, MilvusServiceClient::new),
        prefix: prefix.to_owned(),
        next: next.clone(),
    };
    Ok((0..count).map(creator).collect())
}

pub struct Creator {
    clients: ClientPool<MilvusServiceClient<Channel>>,
    prefix: String,
    next: Arc<AtomicU64>,
}

impl Client for Creator {
    async fn call(&mut self) -> Result<(), Status> {
        let name = format!("{}_{}", self.prefix, self.next.fetch_add(1, Ordering::Relaxed));
        let request = CreateCollectionRequest {
            schema: schema(&name).encode_to_vec(),
            collection_name: name,
            shards_num: 1,
            ..Default::default()
        };
        check_status(&self.clients.next().create_collection(request).await?.into_inner())
    }
}

/// Returns an error unless the status of Milvus or Roost is a success.
pub fn check_status(status: &common::Status) -> Result<(), Status> {
    if status.code != 0 || !status.reason.is_empty() {
        return Err(Status::unknown(format!("code {}: {}", status.code, status.reason)));
    }
    Ok(())
}

/// Returns a schema with a primary key and a vector field.
pub fn schema(name: &str) -> CollectionSchema {
    let id = FieldSchema {
        name: "id".to_owned(),
        is_primary_key: true,
        data_type: DataType::Int64 as i32,
        ..Default::default()
    };
    let embedding = FieldSchema {
        name: "embedding".to_owned(),
        data_type: DataType::FloatVector as i32,
        type_params: vec![KeyValuePair { key: "dim".to_owned(), value: "8".to_owned() }],
        ..Default::default()
    };
    CollectionSchema { name: name.to_owned(), fields: vec![id, embedding], ..Default::default() }
}
