//! etcd's KV service: a thin gRPC layer over [`EtcdKeyspace`].

use std::sync::Arc;

use roost_cluster::call::Call;
use roost_cluster::method_table::{ApiKind, MethodSpec, MethodTable};
use roost_milvus::nodes::StrayCallers;
use roost_state_machine::pb::etcd::api::kv_server::Kv;
use roost_state_machine::pb::etcd::api::*;
use tonic::{Request, Response};

use super::error::RpcResult;
use super::keyspace::EtcdKeyspace;
use super::setting_keys;

#[derive(Clone)]
pub struct KvService {
    keyspace: EtcdKeyspace,
    /// Detects Milvus processes that look for their coordinator under the wrong root path.
    strays: Arc<StrayCallers>,
}

impl KvService {
    pub fn new(keyspace: EtcdKeyspace, strays: Arc<StrayCallers>) -> Self {
        KvService { keyspace, strays }
    }

    pub const METHODS: MethodTable = MethodTable {
        service: "etcdserverpb.KV",
        api: ApiKind::Etcd,
        methods: &[
            MethodSpec::local("Range").unaudited().allow_milvus_nodes(),
            MethodSpec::local("Put").unaudited().allow_milvus_nodes(),
            MethodSpec::local("DeleteRange").unaudited().allow_milvus_nodes(),
            MethodSpec::local("Txn").unaudited().allow_milvus_nodes(),
            MethodSpec::local("Compact").unaudited().allow_milvus_nodes(),
        ],
    };
}

#[tonic::async_trait]
impl Kv for KvService {
    async fn range(&self, request: Request<RangeRequest>) -> RpcResult<RangeResponse> {
        let call = Call::from_request(&request)?;
        let key = request.get_ref().key.clone();
        let reply = self.keyspace.range(&call, request.into_inner()).await?;
        self.strays.record_read(&key, reply.count > 0);
        Ok(Response::new(reply))
    }

    async fn put(&self, request: Request<PutRequest>) -> RpcResult<PutResponse> {
        setting_keys::check(&request)?;
        let call = Call::from_request(&request)?;
        self.keyspace.put(&call, request.into_inner()).await.map(Response::new)
    }

    async fn delete_range(&self, request: Request<DeleteRangeRequest>) -> RpcResult<DeleteRangeResponse> {
        setting_keys::check(&request)?;
        let call = Call::from_request(&request)?;
        self.keyspace.delete_range(&call, request.into_inner()).await.map(Response::new)
    }

    async fn txn(&self, request: Request<TxnRequest>) -> RpcResult<TxnResponse> {
        setting_keys::check(&request)?;
        let call = Call::from_request(&request)?;
        self.keyspace.txn(&call, request.into_inner()).await.map(Response::new)
    }

    async fn compact(&self, request: Request<CompactionRequest>) -> RpcResult<CompactionResponse> {
        let call = Call::from_request(&request)?;
        self.keyspace.compact(&call, request.into_inner()).await.map(Response::new)
    }
}
