//! The in-memory state of a simulated query node: delegators, sealed segments, or both.

mod delegator;
mod distribution;
mod indexes;
pub mod memory;
mod segments;
mod sync;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::{SystemTime, UNIX_EPOCH};

use parking_lot::Mutex;

pub use delegator::Delegator;
pub use segments::SealedSegments;

use roost_state_machine::error::ok_status;
use roost_state_machine::pb::common::Status;

use crate::legacy_code::legacy_code;

/// The delegators and segments of one node. They are lost when it restarts.
#[derive(Default)]
pub struct QueryState {
    delegators: Mutex<BTreeMap<String, Arc<Delegator>>>,
    pub segments: SealedSegments,
    pub file_resources: crate::file_resources::FileResources,
    /// The memory that running loads hold.
    reserved_bytes: AtomicU64,
    /// When a request last changed this state. GetDataDistribution reports it as `last_modify_ts`.
    modified_ns: AtomicI64,
}

impl QueryState {
    pub fn delegator(&self, vchannel: &str) -> Option<Arc<Delegator>> {
        self.delegators.lock().get(vchannel).cloned()
    }

    pub fn delegators(&self) -> Vec<Arc<Delegator>> {
        self.delegators.lock().values().cloned().collect()
    }

    pub fn add(&self, delegator: Arc<Delegator>) {
        self.delegators.lock().insert(delegator.vchannel().to_owned(), delegator);
        self.touch();
    }

    pub fn unsubscribe(&self, vchannel: &str) {
        if let Some(delegator) = self.delegators.lock().remove(vchannel) {
            delegator.close();
        }
        self.touch();
    }

    pub fn touch(&self) {
        self.modified_ns.fetch_max(now_ns(), Ordering::Relaxed);
    }

    pub fn modified_ns(&self) -> i64 {
        self.modified_ns.load(Ordering::Relaxed)
    }

    pub fn clear(&self) {
        for delegator in std::mem::take(&mut *self.delegators.lock()).into_values() {
            delegator.close();
        }
        self.segments.clear();
    }
}

fn now_ns() -> i64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_nanos());
    i64::try_from(since).unwrap_or(i64::MAX)
}

pub fn to_status(result: Result<(), MilvusError>) -> Status {
    match result {
        Ok(()) => ok_status(),
        Err(MilvusError(code, reason)) => {
            Status { code, error_code: legacy_code(code).into(), reason, ..Status::default() }
        }
    }
}

/// A Milvus error code and its reason.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MilvusError(pub i32, pub String);

/// The Milvus error codes that simulated nodes return.
pub mod code {
    pub const INTERNAL: i32 = 5;
    pub const PARTITION_NOT_LOADED: i32 = 201;
    pub const CHANNEL_NOT_FOUND: i32 = 500;
    pub const CHANNEL_NOT_AVAILABLE: i32 = 503;
    pub const SEGMENT_NOT_FOUND: i32 = 600;
    pub const SEGMENT_REQUEST_RESOURCE_FAILED: i32 = 605;
    pub const INDEX_NOT_FOUND: i32 = 700;
    pub const NODE_NOT_FOUND: i32 = 901;
    pub const SEGCORE: i32 = 2000;
}
