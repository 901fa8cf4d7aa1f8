//! The KV service.

use std::sync::Arc;

use prost::Message;
use roost_core::cluster::call::Call;
use roost_core::cluster::method_table::{Api, MethodTable, Row};
use roost_core::nodes::StrayCallers;
use roost_core::pb::etcd::api::kv_server::Kv;
use roost_core::pb::etcd::api::*;
use roost_core::rpc::body::HeldRoom;
use tokio::sync::Semaphore;
use tonic::{Request, Response, Status};

use super::error::{TIMEOUT, TOO_MANY_REQUESTS};
use super::keyspace::Keyspace;
use super::setting_keys;
use crate::limits;

/// Maximum number of bytes in large replies that are being sent, because clients may read slowly. Further replies wait.
const ETCD_REPLY_BYTES_IN_FLIGHT_MAX: usize = 2 * limits::ETCD_REPLY_BYTES_MAX;
/// A smaller reply is not counted, because the limit on calls in progress bounds such replies.
const ETCD_SMALL_REPLY_BYTES: usize = 64 << 10;

type Answer<T> = Result<Response<T>, Status>;

/// Implements etcd's KV service.
#[derive(Clone)]
pub struct KvService {
    keyspace: Keyspace,
    strays: Arc<StrayCallers>,
    /// Permits for the bytes of large replies that are being sent.
    room: Arc<Semaphore>,
}

impl KvService {
    pub fn new(keyspace: Keyspace, strays: Arc<StrayCallers>) -> Self {
        KvService { keyspace, strays, room: Arc::new(Semaphore::new(ETCD_REPLY_BYTES_IN_FLIGHT_MAX)) }
    }

    /// Holds permits for a large reply until its last byte was sent, however slowly its client reads.
    async fn weighed<T: Message>(&self, call: &Call, reply: T) -> Answer<T> {
        let bytes = reply.encoded_len();
        let mut response = Response::new(reply);
        if bytes < ETCD_SMALL_REPLY_BYTES {
            return Ok(response);
        }
        let bytes = u32::try_from(bytes).unwrap_or(u32::MAX);
        let room = self.room.clone().acquire_many_owned(bytes);
        match tokio::time::timeout_at(call.deadline.into(), room).await {
            Ok(Ok(room)) => response.extensions_mut().insert(HeldRoom::new(room)),
            Ok(Err(_)) => return Err(TOO_MANY_REQUESTS.status()),
            Err(_) => return Err(TIMEOUT.status()),
        };
        Ok(response)
    }
}

impl KvService {
    pub const METHODS: MethodTable = MethodTable {
        service: "etcdserverpb.KV",
        api: Api::Etcd,
        rows: &[
            Row::here("Range").unaudited().for_milvus(),
            Row::here("Put").unaudited().for_milvus(),
            Row::here("DeleteRange").unaudited().for_milvus(),
            Row::here("Txn").unaudited().for_milvus(),
            Row::here("Compact").unaudited().for_milvus(),
        ],
    };
}

#[tonic::async_trait]
impl Kv for KvService {
    async fn range(&self, request: Request<RangeRequest>) -> Answer<RangeResponse> {
        let call = Call::of(&request)?;
        let key = request.get_ref().key.clone();
        let reply = self.keyspace.range(&call, request.into_inner()).await?;
        self.strays.note_read(&key, reply.count > 0);
        self.weighed(&call, reply).await
    }

    async fn put(&self, request: Request<PutRequest>) -> Answer<PutResponse> {
        setting_keys::check(&request)?;
        let call = Call::of(&request)?;
        self.keyspace.put(&call, request.into_inner()).await.map(Response::new)
    }

    async fn delete_range(&self, request: Request<DeleteRangeRequest>) -> Answer<DeleteRangeResponse> {
        setting_keys::check(&request)?;
        let call = Call::of(&request)?;
        let reply = self.keyspace.delete_range(&call, request.into_inner()).await?;
        self.weighed(&call, reply).await
    }

    async fn txn(&self, request: Request<TxnRequest>) -> Answer<TxnResponse> {
        setting_keys::check(&request)?;
        let call = Call::of(&request)?;
        let reply = self.keyspace.txn(&call, request.into_inner()).await?;
        self.weighed(&call, reply).await
    }

    async fn compact(&self, request: Request<CompactionRequest>) -> Answer<CompactionResponse> {
        let call = Call::of(&request)?;
        self.keyspace.compact(&call, request.into_inner()).await.map(Response::new)
    }
}
