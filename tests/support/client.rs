//! A client of one node, with the calls that the tests need and a timeout for each call.

use std::time::Duration;

use prost::Message;
use roost_state_machine::pb::common::{self, KeyValuePair};
use roost_state_machine::pb::milvus::milvus_service_client::MilvusServiceClient;
use roost_state_machine::pb::milvus::{
    AllocTimestampRequest, CreateCollectionRequest, CreateIndexRequest, DescribeCollectionRequest,
    DescribeCollectionResponse, DropCollectionRequest, ShowCollectionsRequest,
};
use roost_state_machine::pb::rootcoord::root_coord_client::RootCoordClient;
use roost_state_machine::pb::rootcoord::{AllocIdRequest, AllocTimestampRequest as CountedRequest};
use roost_state_machine::pb::schema::{CollectionSchema, DataType, FieldSchema};
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Response, Status};

use super::ports::Addresses;

/// Longer than the timeouts of the servers, so every call that can succeed has returned by then.
const CALL_TIMEOUT: Duration = Duration::from_secs(15);

/// A gRPC error or a Milvus error status.
#[derive(Clone, Debug)]
pub enum ClientError {
    #[allow(dead_code, reason = "only printed")]
    Grpc(Status),
    Milvus(common::Status),
}

impl ClientError {
    /// Whether the collection does not exist. DescribeCollection reports this only in the legacy `error_code`.
    pub fn is_missing_collection(&self) -> bool {
        matches!(self, ClientError::Milvus(status) if status.error_code() == common::ErrorCode::CollectionNotExists)
    }

    pub fn code(&self) -> i32 {
        match self {
            ClientError::Grpc(_) => -1,
            ClientError::Milvus(status) => status.code,
        }
    }
}

#[derive(Clone)]
pub struct Client {
    pub milvus: MilvusServiceClient<Channel>,
    pub rootcoord: RootCoordClient<Channel>,
}

/// Returns a channel that connects on first use, and reconnects after a failure.
pub fn channel(address: &str) -> Channel {
    let endpoint = Endpoint::from_shared(format!("http://{address}")).unwrap();
    endpoint.connect_timeout(Duration::from_secs(1)).tcp_nodelay(true).connect_lazy()
}

impl Client {
    pub fn new(addrs: &Addresses) -> Self {
        Client {
            milvus: MilvusServiceClient::new(channel(&addrs.client)),
            rootcoord: RootCoordClient::new(channel(&addrs.internal)),
        }
    }

    pub async fn create(&self, name: &str) -> Result<(), ClientError> {
        let mut client = self.milvus.clone();
        let status = with_timeout(client.create_collection(new_collection(name))).await?;
        check_status(Some(status))
    }

    pub async fn remove(&self, name: &str) -> Result<(), ClientError> {
        let request = DropCollectionRequest { collection_name: name.into(), ..Default::default() };
        check_status(Some(with_timeout(self.milvus.clone().drop_collection(request)).await?))
    }

    pub async fn describe(&self, name: &str) -> Result<DescribeCollectionResponse, ClientError> {
        let request = DescribeCollectionRequest { collection_name: name.into(), ..Default::default() };
        let mut reply = with_timeout(self.milvus.clone().describe_collection(request)).await?;
        check_status(reply.status.take())?;
        Ok(reply)
    }

    /// Returns the names of all collections, sorted.
    pub async fn names(&self) -> Result<Vec<String>, ClientError> {
        let mut reply = with_timeout(self.milvus.clone().show_collections(ShowCollectionsRequest::default())).await?;
        check_status(reply.status.take())?;
        reply.collection_names.sort_unstable();
        Ok(reply.collection_names)
    }

    pub async fn timestamp(&self) -> Result<u64, ClientError> {
        let reply = with_timeout(self.milvus.clone().alloc_timestamp(AllocTimestampRequest::default())).await?;
        check_status(reply.status)?;
        Ok(reply.timestamp)
    }

    /// Returns the first of `count` consecutive timestamps.
    pub async fn timestamps(&self, count: u32) -> Result<u64, ClientError> {
        let request = CountedRequest { count, ..Default::default() };
        let reply = with_timeout(self.rootcoord.clone().alloc_timestamp(request)).await?;
        check_status(reply.status)?;
        assert_eq!(reply.count, count);
        Ok(reply.timestamp)
    }

    /// Returns the first of `count` consecutive ids.
    pub async fn ids(&self, count: u32) -> Result<i64, ClientError> {
        let request = AllocIdRequest { count, ..Default::default() };
        let reply = with_timeout(self.rootcoord.clone().alloc_id(request)).await?;
        check_status(reply.status)?;
        assert_eq!(reply.count, count);
        Ok(reply.id)
    }
}

pub async fn with_timeout<T>(call: impl Future<Output = Result<Response<T>, Status>>) -> Result<T, ClientError> {
    match tokio::time::timeout(CALL_TIMEOUT, call).await {
        Ok(Ok(response)) => Ok(response.into_inner()),
        Ok(Err(status)) => Err(ClientError::Grpc(status)),
        Err(_) => Err(ClientError::Grpc(Status::deadline_exceeded("the test's time limit expired"))),
    }
}

pub fn check_status(status: Option<common::Status>) -> Result<(), ClientError> {
    let status = status.expect("every reply has a status");
    if status.code == 0 && status.error_code == 0 { Ok(()) } else { Err(ClientError::Milvus(status)) }
}

/// Returns a request for a collection with an int64 key and a small vector.
pub fn new_collection(name: &str) -> Request<CreateCollectionRequest> {
    let id = FieldSchema {
        name: "id".into(),
        is_primary_key: true,
        data_type: DataType::Int64.into(),
        ..FieldSchema::default()
    };
    let vector = FieldSchema {
        name: "vector".into(),
        data_type: DataType::FloatVector.into(),
        type_params: vec![KeyValuePair { key: "dim".into(), value: "8".into() }],
        ..FieldSchema::default()
    };
    let schema = CollectionSchema { name: name.into(), fields: vec![id, vector], ..CollectionSchema::default() };
    Request::new(CreateCollectionRequest {
        collection_name: name.into(),
        schema: schema.encode_to_vec(),
        shards_num: 1,
        ..CreateCollectionRequest::default()
    })
}

/// Returns a request for an index on the vector field of a [`new_collection`].
pub fn new_index(collection: &str) -> CreateIndexRequest {
    let params = [("index_type", "IVF_FLAT"), ("metric_type", "L2"), ("nlist", "8")];
    let extra_params = params.map(|(key, value)| KeyValuePair { key: key.into(), value: value.into() }).into();
    CreateIndexRequest {
        collection_name: collection.into(),
        field_name: "vector".into(),
        extra_params,
        ..Default::default()
    }
}
