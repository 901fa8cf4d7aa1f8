//! Milvus' counter of server ids. Every process takes an id from it before anything else, and waits while its value is
//! not a number. So a text in its place keeps Milvus from starting on an etcd.

use roost_state_machine::pb::etcd::api::compare::{CompareResult, CompareTarget, TargetUnion};
use roost_state_machine::pb::etcd::api::request_op::Request as Op;
use roost_state_machine::pb::etcd::api::{Compare, PutRequest, RangeRequest, RequestOp, TxnRequest};
use roost_state_machine::state::cluster::worker;

use crate::etcd::client::EtcdClient;
use crate::exit::CtlError;

pub struct ServerIdCounter {
    pub key: Vec<u8>,
}

impl ServerIdCounter {
    pub fn new(root_path: &str) -> Self {
        ServerIdCounter { key: worker::counter_key(&worker::session_prefix(root_path)) }
    }

    pub async fn get(&self, client: &mut EtcdClient) -> Result<Option<Vec<u8>>, CtlError> {
        let request = RangeRequest { key: self.key.clone(), ..RangeRequest::default() };
        Ok(client.range(request).await?.kvs.pop().map(|row| row.value))
    }

    /// Returns false if the value is not `old`.
    pub async fn swap(&self, client: &mut EtcdClient, old: Option<&[u8]>, new: &[u8]) -> Result<bool, CtlError> {
        let put = PutRequest { key: self.key.clone(), value: new.to_vec(), ..PutRequest::default() };
        let success = vec![RequestOp { request: Some(Op::RequestPut(put)) }];
        let txn = TxnRequest { compare: vec![self.compare(old)], success, failure: Vec::new() };
        // The comparison also fails on a retry whose first attempt succeeded, but lost its response.
        Ok(client.txn(txn).await? || self.get(client).await?.as_deref() == Some(new))
    }

    pub fn compare(&self, value: Option<&[u8]>) -> Compare {
        let (target, expected) = match value {
            Some(value) => (CompareTarget::Value, TargetUnion::Value(value.to_vec())),
            None => (CompareTarget::Version, TargetUnion::Version(0)),
        };
        Compare {
            result: CompareResult::Equal.into(),
            target: target.into(),
            key: self.key.clone(),
            target_union: Some(expected),
            range_end: Vec::new(),
        }
    }
}
