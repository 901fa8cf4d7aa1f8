//! Normalizes the parts of responses that may legitimately differ: cluster and member ids, Raft terms, and the revision
//! at which a sequence began.

use std::collections::BTreeMap;

use roost::pb::etcd::api::compare::TargetUnion;
use roost::pb::etcd::api::request_op::Request;
use roost::pb::etcd::api::response_op::Response;
use roost::pb::etcd::api::{
    DeleteRangeResponse, PutResponse, RangeRequest, RangeResponse, ResponseHeader, TxnRequest, TxnResponse,
};
use roost::pb::etcd::kv::{Event, KeyValue};

use super::ask::{BASE, BASE_RANGE, FIRST_AUTO_LEASE};

/// Translates between a sequence's relative values and one server's absolute values. It holds the revision at which the
/// sequence began and the lease ids that the server assigned.
#[derive(Debug, Default)]
pub struct Normalizer {
    pub revision: i64,
    auto_leases: BTreeMap<i64, i64>,
}

impl Normalizer {
    pub fn new(revision: i64) -> Self {
        Normalizer { revision, auto_leases: BTreeMap::new() }
    }

    /// Records a server-assigned lease id, and returns its placeholder in the sequence.
    pub fn record_lease(&mut self, id: i64) -> i64 {
        let name = FIRST_AUTO_LEASE + i64::try_from(self.auto_leases.len()).unwrap();
        self.auto_leases.insert(name, id);
        name
    }

    /// Returns whether the server has chosen a lease id since the sequence began.
    pub fn has_auto_leases(&self) -> bool {
        !self.auto_leases.is_empty()
    }

    /// Converts a sequence-relative revision to the server's absolute revision.
    pub fn resolve_revision(&self, revision: i64) -> i64 {
        let since = revision.saturating_sub(BASE);
        if since.unsigned_abs() < BASE_RANGE.unsigned_abs() { self.revision + since } else { revision }
    }

    pub fn resolve_lease(&self, id: i64) -> i64 {
        self.auto_leases.get(&id).copied().unwrap_or(id)
    }

    pub fn resolve_range(&self, range: &mut RangeRequest) {
        for revision in [
            &mut range.revision,
            &mut range.min_mod_revision,
            &mut range.max_mod_revision,
            &mut range.min_create_revision,
            &mut range.max_create_revision,
        ] {
            *revision = self.resolve_revision(*revision);
        }
    }

    pub fn resolve_txn(&self, txn: &mut TxnRequest) {
        for compare in &mut txn.compare {
            match &mut compare.target_union {
                Some(TargetUnion::CreateRevision(revision) | TargetUnion::ModRevision(revision)) => {
                    *revision = self.resolve_revision(*revision);
                }
                Some(TargetUnion::Lease(lease)) => *lease = self.resolve_lease(*lease),
                _ => {}
            }
        }
        for op in txn.success.iter_mut().chain(&mut txn.failure) {
            match &mut op.request {
                Some(Request::RequestRange(range)) => self.resolve_range(range),
                Some(Request::RequestPut(put)) => put.lease = self.resolve_lease(put.lease),
                Some(Request::RequestTxn(txn)) => self.resolve_txn(txn),
                Some(Request::RequestDeleteRange(_)) | None => {}
            }
        }
    }

    /// Converts the server's absolute revision to a sequence-relative one. 0 means none and stays 0.
    pub fn normalize_revision(&self, revision: &mut i64) {
        if *revision != 0 {
            *revision = *revision - self.revision + BASE;
        }
    }

    pub fn normalize_lease(&self, id: &mut i64) {
        if let Some((name, _)) = self.auto_leases.iter().find(|(_, auto_leases)| **auto_leases == *id) {
            *id = *name;
        }
    }

    pub fn normalize_header(&self, header: &mut Option<ResponseHeader>) {
        if let Some(header) = header {
            (header.cluster_id, header.member_id, header.raft_term) = (0, 0, 0);
            self.normalize_revision(&mut header.revision);
        }
    }

    pub fn normalize_kv(&self, kv: &mut KeyValue) {
        self.normalize_revision(&mut kv.create_revision);
        self.normalize_revision(&mut kv.mod_revision);
        self.normalize_lease(&mut kv.lease);
    }

    pub fn normalize_event(&self, event: &mut Event) {
        for kv in event.kv.iter_mut().chain(&mut event.prev_kv) {
            self.normalize_kv(kv);
        }
    }

    pub fn normalize_range(&self, response: &mut RangeResponse) {
        self.normalize_header(&mut response.header);
        for kv in response.kvs.iter_mut() {
            self.normalize_kv(kv);
        }
    }

    pub fn normalize_put(&self, response: &mut PutResponse) {
        self.normalize_header(&mut response.header);
        for kv in response.prev_kv.iter_mut() {
            self.normalize_kv(kv);
        }
    }

    pub fn normalize_delete(&self, response: &mut DeleteRangeResponse) {
        self.normalize_header(&mut response.header);
        for kv in response.prev_kvs.iter_mut() {
            self.normalize_kv(kv);
        }
    }

    pub fn normalize_txn(&self, txn: &mut TxnResponse) {
        self.normalize_header(&mut txn.header);
        for response in &mut txn.responses {
            match &mut response.response {
                Some(Response::ResponseRange(range)) => self.normalize_range(range),
                Some(Response::ResponsePut(put)) => self.normalize_put(put),
                Some(Response::ResponseDeleteRange(delete)) => self.normalize_delete(delete),
                Some(Response::ResponseTxn(txn)) => self.normalize_txn(txn),
                None => {}
            }
        }
    }
}

/// Makes lists of bytes readable: `[97, 0]` becomes `b"a\0"`.
pub fn prettify_bytes(debug: &str) -> String {
    let mut text = String::new();
    let mut rest = debug;
    while let Some(open) = rest.find('[') {
        text.push_str(&rest[..open]);
        rest = &rest[open..];
        let bytes = rest.find(']').and_then(|close| {
            let inner = rest[1..close].trim().trim_end_matches(',');
            let numbers = inner.split(',').map(|number| number.trim().parse::<u8>());
            Some((close, numbers.collect::<Result<Vec<u8>, _>>().ok()?))
        });
        match bytes {
            Some((close, bytes)) => {
                let long = bytes.len() > 100;
                let escaped = if long { format!("{} bytes", bytes.len()) } else { bytes.escape_ascii().to_string() };
                text.push_str(&format!("b\"{escaped}\""));
                rest = &rest[close + 1..];
            }
            None => {
                text.push('[');
                rest = &rest[1..];
            }
        }
    }
    text + rest
}

#[test]
fn bytes_are_printed_as_text() {
    assert_eq!(
        prettify_bytes("P { key: [97, 0], kvs: [], filters: [K { v: [255] }] }"),
        r#"P { key: b"a\x00", kvs: [], filters: [K { v: b"\xff" }] }"#
    );
}
