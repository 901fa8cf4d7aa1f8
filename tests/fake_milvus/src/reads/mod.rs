//! What a simulated node holds for readers in one life: delegators of virtual channels, sealed segments, or both.

mod delegator;
mod indexes;
mod segments;
mod shown;
mod sync;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{SystemTime, UNIX_EPOCH};

use parking_lot::Mutex;

pub use delegator::Delegator;
pub use segments::Segments;

use roost_core::error::ok_status;
use roost_core::pb::common::Status;

use crate::old_code::old_code;

/// The delegators and segments of one node. They are lost when it restarts.
#[derive(Default)]
pub struct Reads {
    delegators: Mutex<BTreeMap<String, Arc<Delegator>>>,
    pub segments: Segments,
    pub file_resources: crate::file_resources::FileResources,
    /// When a call last changed what is here, in ns; see the rules of GetDataDistribution.
    changed: AtomicI64,
}

impl Reads {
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
            delegator.end();
        }
        self.touch();
    }

    pub fn touch(&self) {
        self.changed.fetch_max(now_ns(), Ordering::Relaxed);
    }

    pub fn changed(&self) -> i64 {
        self.changed.load(Ordering::Relaxed)
    }

    pub fn end(&self) {
        std::mem::take(&mut *self.delegators.lock()).into_values().for_each(|delegator| delegator.end());
        self.segments.clear();
    }
}

fn now_ns() -> i64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_nanos());
    i64::try_from(since).unwrap_or(i64::MAX)
}

/// An answer of a query node: one of Milvus' codes, or success.
pub fn status(outcome: Result<(), Refusal>) -> Status {
    match outcome {
        Ok(()) => ok_status(),
        Err(Refusal(code, reason)) => Status { code, error_code: old_code(code).into(), reason, ..Status::default() },
    }
}

/// One of Milvus' codes, and why.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refusal(pub i32, pub String);

/// Milvus' codes that query nodes answer with.
pub mod code {
    pub const OTHER: i32 = 5;
    pub const PARTITION_NOT_LOADED: i32 = 201;
    pub const CHANNEL_NOT_FOUND: i32 = 500;
    pub const CHANNEL_NOT_AVAILABLE: i32 = 503;
    pub const SEGMENT_NOT_FOUND: i32 = 600;
    pub const SEGMENT_REQUEST_RESOURCE_FAILED: i32 = 605;
    pub const INDEX_NOT_FOUND: i32 = 700;
    pub const NODE_NOT_FOUND: i32 = 901;
    pub const ENGINE: i32 = 2000;
}
