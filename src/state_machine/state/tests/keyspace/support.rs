//! Short constructors for requests and replies of the key space.

use prost::Message;

use crate::pb::etcd::{api, kv};
use crate::state::keyspace::*;
use crate::state::keyspace::{DeleteKeys, PutKey, RunTxn};
use crate::state::testing::*;
use crate::state::*;

/// The reply or error of a command, with its events.
pub type ReplyAndEvents = (Result<KeyspaceReply, KeyspaceError>, Vec<Event>);

impl World {
    pub fn keyspace(&mut self, command: KeyspaceCommand) -> ReplyAndEvents {
        let (reply, events) = self.apply(&entry(START_MS, None, Command::Keyspace(command)));
        match Reply::decode(&reply).unwrap() {
            Reply::Keyspace(KeyspaceReply::Refused(error)) => (Err(error), events),
            Reply::Keyspace(reply) => (Ok(reply), events),
            reply => panic!("{reply:?}"),
        }
    }

    pub fn put(&mut self, key: &str, value: &str) -> i64 {
        let request = api::PutRequest { key: key.into(), value: value.into(), ..Default::default() };
        self.put_request(request).unwrap().header.unwrap().revision
    }

    pub fn put_request(&mut self, request: api::PutRequest) -> Result<api::PutResponse, KeyspaceError> {
        self.keyspace(put_command(&request)).0.map(decode_response)
    }

    pub fn delete(&mut self, key: &str, range_end: &str) -> api::DeleteRangeResponse {
        let request = api::DeleteRangeRequest { key: key.into(), range_end: range_end.into(), prev_kv: true };
        decode_response(self.keyspace(delete_command(&request)).0.unwrap())
    }

    pub fn txn(&mut self, request: &api::TxnRequest) -> Result<api::TxnResponse, KeyspaceError> {
        self.keyspace(txn_command(request)).0.map(decode_response)
    }

    pub fn range(&self, request: &api::RangeRequest) -> Result<api::RangeResponse, KeyspaceError> {
        range(&self.tables, request).map_err(keyspace_error)
    }
}

pub fn keyspace_error(error: MvccError) -> KeyspaceError {
    match error {
        MvccError::Rejected(error) => error,
        MvccError::Storage(error) => panic!("{error}"),
    }
}

pub fn decode_response<T: Message + Default>(reply: KeyspaceReply) -> T {
    match reply {
        KeyspaceReply::Done(bytes) => T::decode(bytes.as_slice()).unwrap(),
        reply => panic!("{reply:?}"),
    }
}

pub fn all() -> api::RangeRequest {
    api::RangeRequest { key: b"\0".to_vec(), range_end: b"\0".to_vec(), ..Default::default() }
}

pub fn format_kvs(kvs: &[kv::KeyValue]) -> String {
    let one = |kv: &kv::KeyValue| {
        let key = String::from_utf8_lossy(&kv.key);
        let value = String::from_utf8_lossy(&kv.value);
        format!("{key}={value}@{}-{}v{}", kv.create_revision, kv.mod_revision, kv.version)
    };
    kvs.iter().map(one).collect::<Vec<_>>().join(" ")
}

pub fn put_op(key: &str, value: &str) -> api::RequestOp {
    let put = api::PutRequest { key: key.into(), value: value.into(), prev_kv: true, ..Default::default() };
    to_put_op(put)
}

pub fn range_op(range: api::RangeRequest) -> api::RequestOp {
    api::RequestOp { request: Some(api::request_op::Request::RequestRange(range)) }
}

pub fn delete_op(key: &str, range_end: &str) -> api::RequestOp {
    let delete = api::DeleteRangeRequest { key: key.into(), range_end: range_end.into(), prev_kv: false };
    to_delete_op(delete)
}

pub fn txn_op(txn: api::TxnRequest) -> api::RequestOp {
    api::RequestOp { request: Some(api::request_op::Request::RequestTxn(txn)) }
}

pub fn to_put_op(put: api::PutRequest) -> api::RequestOp {
    api::RequestOp { request: Some(api::request_op::Request::RequestPut(put)) }
}

pub fn to_delete_op(delete: api::DeleteRangeRequest) -> api::RequestOp {
    api::RequestOp { request: Some(api::request_op::Request::RequestDeleteRange(delete)) }
}

pub fn put_command(request: &api::PutRequest) -> KeyspaceCommand {
    KeyspaceCommand::Put(PutKey { request: request.encode_to_vec() })
}

pub fn delete_command(request: &api::DeleteRangeRequest) -> KeyspaceCommand {
    KeyspaceCommand::DeleteRange(DeleteKeys { request: request.encode_to_vec() })
}

pub fn txn_command(request: &api::TxnRequest) -> KeyspaceCommand {
    KeyspaceCommand::Txn(RunTxn { request: request.encode_to_vec() })
}
