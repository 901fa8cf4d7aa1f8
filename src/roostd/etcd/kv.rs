//! The KV service.

use std::sync::Arc;

use roost_core::cluster::call::Call;
use roost_core::cluster::method_table::{Api, MethodTable, Row};
use roost_core::nodes::StrayCallers;
use roost_core::pb::etcd::api::kv_server::Kv;
use roost_core::pb::etcd::api::*;
use tonic::{Request, Response, Status};

use super::keyspace::Keyspace;
use super::setting_keys;

type Answer<T> = Result<Response<T>, Status>;

/// Implements etcd's KV service.
#[derive(Clone)]
pub struct KvService {
    keyspace: Keyspace,
    strays: Arc<StrayCallers>,
}

impl KvService {
    pub fn new(keyspace: Keyspace, strays: Arc<StrayCallers>) -> Self {
        KvService { keyspace, strays }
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
        Ok(Response::new(reply))
    }

    async fn put(&self, request: Request<PutRequest>) -> Answer<PutResponse> {
        setting_keys::check(&request)?;
        let call = Call::of(&request)?;
        self.keyspace.put(&call, request.into_inner()).await.map(Response::new)
    }

    async fn delete_range(&self, request: Request<DeleteRangeRequest>) -> Answer<DeleteRangeResponse> {
        setting_keys::check(&request)?;
        let call = Call::of(&request)?;
        self.keyspace.delete_range(&call, request.into_inner()).await.map(Response::new)
    }

    async fn txn(&self, request: Request<TxnRequest>) -> Answer<TxnResponse> {
        setting_keys::check(&request)?;
        let call = Call::of(&request)?;
        self.keyspace.txn(&call, request.into_inner()).await.map(Response::new)
    }

    async fn compact(&self, request: Request<CompactionRequest>) -> Answer<CompactionResponse> {
        let call = Call::of(&request)?;
        self.keyspace.compact(&call, request.into_inner()).await.map(Response::new)
    }
}
