//! Builds and decodes the etcd requests of the key-value workload, whose values are decimal numbers.

use roost_state_machine::pb::etcd::api::compare::{CompareResult, CompareTarget, TargetUnion};
use roost_state_machine::pb::etcd::api::{
    Compare, PutRequest, RangeRequest, RequestOp, TxnRequest, TxnResponse, request_op, response_op,
};
use roost_state_machine::pb::etcd::kv::KeyValue;

/// Writes `new` if the value equals `expected`, which may be absent. Otherwise reads the value.
pub fn swap_txn(key: &str, expected: Option<u64>, new: u64) -> TxnRequest {
    let (target, union) = match expected {
        Some(value) => (CompareTarget::Value, TargetUnion::Value(encode_value(value))),
        None => (CompareTarget::Create, TargetUnion::CreateRevision(0)),
    };
    let compare = Compare {
        key: key.into(),
        result: CompareResult::Equal.into(),
        target: target.into(),
        target_union: Some(union),
        ..Compare::default()
    };
    let put = PutRequest { key: key.into(), value: encode_value(new), ..PutRequest::default() };
    let get = RangeRequest { key: key.into(), ..RangeRequest::default() };
    TxnRequest {
        compare: vec![compare],
        success: vec![RequestOp { request: Some(request_op::Request::RequestPut(put)) }],
        failure: vec![RequestOp { request: Some(request_op::Request::RequestRange(get)) }],
    }
}

/// Returns the value that an unsuccessful swap found.
pub fn failed_swap_value(response: &TxnResponse) -> Option<u64> {
    match response.responses.first()?.response.as_ref()? {
        response_op::Response::ResponseRange(range) => range.kvs.first().and_then(kv_value),
        _ => None,
    }
}

pub fn encode_value(value: u64) -> Vec<u8> {
    value.to_string().into_bytes()
}

pub fn kv_value(kv: &KeyValue) -> Option<u64> {
    parse_value(&kv.value)
}

pub fn parse_value(value: &[u8]) -> Option<u64> {
    std::str::from_utf8(value).ok()?.parse().ok()
}
