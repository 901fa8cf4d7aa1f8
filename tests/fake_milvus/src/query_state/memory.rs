//! The memory of a query node: its segments, the reservations of its running loads, and what something else holds.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use roost_state_machine::pb::query::{LoadScope, LoadSegmentsRequest, SegmentLoadInfo};

use super::{MilvusError, QueryState, code};
use crate::columns::parameter;
use crate::node::Node;

/// Milvus: queryCoord.overloadedMemoryThresholdPercentage.
const USABLE_MEMORY_PERCENT: u64 = 90;
/// What Milvus reserves for the load of a mapped segment, and how long such a load takes here.
const MAPPED_LOAD_BYTES: u64 = 128 << 20;
const MAPPED_LOAD_DURATION: Duration = Duration::from_millis(100);

/// The memory of one running load. It is free again when the load ends or is cancelled.
struct Reservation {
    state: Arc<QueryState>,
    bytes: u64,
}

impl Reservation {
    fn new(state: Arc<QueryState>, bytes: u64) -> Self {
        state.reserved_bytes.fetch_add(bytes, Ordering::Relaxed);
        Reservation { state, bytes }
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.state.reserved_bytes.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

pub fn used_bytes(node: &Node) -> u64 {
    let state = node.query_state();
    let taken = node.memory_bytes() / 100 * u64::from(node.knobs().taken_memory_percent);
    state.segments.memory_bytes() + state.reserved_bytes.load(Ordering::Relaxed) + taken
}

/// Holds a load's reservation for as long as the load takes. Only mapped and stuck loads take time.
pub async fn download(node: &Node, request: &LoadSegmentsRequest, info: &SegmentLoadInfo) -> Result<(), MilvusError> {
    let state = node.query_state();
    let mapped = mapped_load_bytes(node, request);
    let is_new = request.load_scope() == LoadScope::Full && !state.segments.contains(info.segment_id);
    let bytes = mapped.or(is_new.then(|| resident_bytes(node, request, info)));
    let _reservation = Reservation::new(state, bytes.unwrap_or(0));
    if bytes.is_some() {
        check(node, 0)?;
    }
    node.wait_for_loads().await;
    if mapped.is_some() {
        tokio::time::sleep(MAPPED_LOAD_DURATION).await;
    }
    Ok(())
}

/// The memory that a segment takes once it is loaded.
pub fn resident_bytes(node: &Node, request: &LoadSegmentsRequest, info: &SegmentLoadInfo) -> u64 {
    if mapped_load_bytes(node, request).is_some() {
        return 0;
    }
    info.binlog_paths.iter().flat_map(|group| &group.binlogs).map(|log| log.memory_size.unsigned_abs()).sum()
}

/// Fails with Milvus' error unless the node has room for `more_bytes`.
pub fn check(node: &Node, more_bytes: u64) -> Result<(), MilvusError> {
    let usable = node.memory_bytes() / 100 * USABLE_MEMORY_PERCENT;
    if node.metrics().memory_percent >= 100 || used_bytes(node) + more_bytes > usable {
        let reason = "segment request resource failed[resourceType=Memory]";
        return Err(MilvusError(code::SEGMENT_REQUEST_RESOURCE_FAILED, reason.to_owned()));
    }
    Ok(())
}

/// Returns the reservation of a load if the node maps all files, or the collection all fields.
fn mapped_load_bytes(node: &Node, request: &LoadSegmentsRequest) -> Option<u64> {
    let fields = &request.schema.as_ref()?.fields;
    let is_mapped = fields.iter().all(|field| parameter(&field.type_params, "mmap.enabled") == Some("true"));
    Some(node.knobs().mapped_load_bytes).filter(|bytes| *bytes > 0).or(is_mapped.then_some(MAPPED_LOAD_BYTES))
}
