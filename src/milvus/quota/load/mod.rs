//! Write backpressure: turns the load and lag of Milvus nodes into factors that scale down the write rates.
//!
//! - this file: computes the factors from node metrics and L0 segments, as Milvus' QuotaCenter does
//! - `milvus`: parses the reports
//! - `collector`: requests the reports from all registered nodes and follows the sizes of segments, on the leader
//! - `node_loads`: the latest results

mod collector;
mod milvus;
mod node_loads;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, btree_map};

pub use collector::{LoadCollector, fetch_metrics, fetch_system_info, get_metrics};
pub use node_loads::{LoadSnapshot, NodeLoadInfo, NodeLoads};

use roost_config::{BufferProtection, WriteProtections};
use roost_state_machine::pb::common::ErrorCode;
use roost_state_machine::pb::store::WorkerRole;
use roost_state_machine::state::physical_ms;

use super::deny::{DISK_QUOTA_DENIAL, Denial, DeniedOps};
use super::disk::{DiskQuotaUsage, ExhaustedScopes};

/// A time tick delay is ignored if its factor is above this value.
const NEGLIGIBLE_DELAY_FACTOR: f64 = 0.95;

/// The metrics that a node reports.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct NodeMetrics {
    /// 0 if not reported.
    pub cpu_cores: u64,
    /// CPU usage of the cores, from 0 to 100.
    pub cpu_percent: f64,
    pub memory_used: u64,
    /// 0 if not reported.
    pub memory_total: u64,
    /// Hybrid timestamp that the node's slowest channel has reached; 0 without channels.
    pub time_tick: u64,
    /// Size of growing segments.
    pub growing_bytes: u64,
    /// Size of the files of loaded segments.
    pub loaded_bytes: u64,
    /// The collections whose rows the node receives.
    pub collections: Vec<i64>,
    /// Deletions in the node's buffers that are not in segments yet, by collection.
    pub buffered_deletes: BTreeMap<i64, BufferedDeletes>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BufferedDeletes {
    pub rows: u64,
    pub bytes: u64,
}

/// The fraction of a collection's write rates that remains.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct RateFactor {
    /// From 0, which denies writes, to below 1.
    pub value: f64,
    /// The cause, as the error code that a denial would carry.
    pub code: ErrorCode,
}

/// Factors by collection id. Other collections have their full rates.
pub type RateFactors = BTreeMap<i64, RateFactor>;

/// The write throttling and denials that result from node load and disk usage.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct WriteLimits {
    pub throttled: RateFactors,
    pub full: ExhaustedScopes,
    /// `throttled`, plus a factor of 0 for each collection that has exhausted its disk quota.
    affected: RateFactors,
}

impl WriteLimits {
    pub fn new(throttled: RateFactors, full: ExhaustedScopes) -> Self {
        let mut affected = throttled.clone();
        let denied = RateFactor { value: 0.0, code: DISK_QUOTA_DENIAL.code };
        for id in &full.collections {
            lower(&mut affected, *id, denied);
        }
        WriteLimits { throttled, full, affected }
    }

    /// Returns the collections whose writes are throttled or denied, ordered by id.
    pub fn iter(&self) -> btree_map::Iter<'_, i64, RateFactor> {
        self.affected.iter()
    }

    pub fn len(&self) -> usize {
        self.affected.len()
    }

    pub fn is_empty(&self) -> bool {
        self.affected.is_empty()
    }
}

impl RateFactor {
    /// Returns the denial if the factor is 0.
    pub fn denial(&self) -> Option<Denial> {
        (self.value <= 0.0).then_some(Denial { ops: DeniedOps::Writing, code: self.code })
    }
}

/// Calculates the factors. Each collection gets the lowest factor of its nodes.
pub fn compute_factors<'n>(
    nodes: impl IntoIterator<Item = (WorkerRole, &'n NodeMetrics)>,
    settings: &WriteProtections,
    now_ms: u64,
) -> RateFactors {
    let mut factors = RateFactors::new();
    let mut deletes = BTreeMap::<i64, BufferedDeletes>::new();
    for (role, node) in nodes {
        if let Some(lowest) = node_factor(role, node, settings, now_ms) {
            for id in &node.collections {
                lower(&mut factors, *id, lowest);
            }
        }
        for (id, buffered) in &node.buffered_deletes {
            let sum = deletes.entry(*id).or_default();
            sum.rows = sum.rows.saturating_add(buffered.rows);
            sum.bytes = sum.bytes.saturating_add(buffered.bytes);
        }
    }
    for (id, deletes) in deletes {
        let candidates = [
            buffer_factor(deletes.rows, &settings.deleted_rows),
            buffer_factor(deletes.bytes, &settings.deleted_bytes),
        ];
        for factor in candidates.into_iter().flatten() {
            lower(&mut factors, id, factor);
        }
    }
    factors
}

/// Lowers the rates of collections with many deletes that are not applied to their segments yet.
fn lower_for_deletes(factors: &mut RateFactors, usage: &DiskQuotaUsage, settings: &WriteProtections) {
    for (id, rows) in usage.deleted_rows() {
        if let Some(factor) = buffer_factor(*rows, &settings.level0_rows) {
            lower(factors, *id, factor);
        }
    }
}

/// Whether the total size loaded on query nodes has reached its quota.
fn is_loaded_quota_exhausted<'n>(
    nodes: impl IntoIterator<Item = &'n NodeMetrics>,
    settings: &WriteProtections,
) -> bool {
    let loaded: f64 = nodes.into_iter().map(|node| node.loaded_bytes as f64).sum();
    settings.disk.enabled && loaded >= settings.disk.loaded.bytes()
}

fn lower(factors: &mut RateFactors, id: i64, factor: RateFactor) {
    let current = factors.entry(id).or_insert(factor);
    if factor.value < current.value {
        *current = factor;
    }
}

/// Milvus reports a full delete buffer as an exhausted memory quota.
fn buffer_factor(level: u64, protection: &BufferProtection) -> Option<RateFactor> {
    let BufferProtection { enabled, low, high } = *protection;
    let value = interpolate(level as f64, low as f64, high as f64).filter(|_| enabled)?;
    Some(RateFactor { value, code: ErrorCode::MemoryQuotaExhausted })
}

/// Keeps the previous value of a factor if its relative change is below the threshold. Its reason is always updated.
pub fn stabilize(previous: &RateFactors, current: RateFactors, threshold: f64) -> RateFactors {
    let damp = |(id, factor): (i64, RateFactor)| match previous.get(&id) {
        Some(old)
            if old.value > 0.0 && factor.value > 0.0 && (factor.value - old.value).abs() < threshold * old.value =>
        {
            (id, RateFactor { value: old.value, ..factor })
        }
        _ => (id, factor),
    };
    current.into_iter().map(damp).collect()
}

/// The lowest factor of a node, if any is below 1.
fn node_factor(role: WorkerRole, node: &NodeMetrics, settings: &WriteProtections, now_ms: u64) -> Option<RateFactor> {
    let candidates = [
        memory_factor(role, node, settings),
        growing_factor(role, node, settings),
        delay_factor(node, settings, now_ms),
    ];
    candidates.into_iter().flatten().min_by(|a, b| a.value.total_cmp(&b.value))
}

fn memory_factor(role: WorkerRole, node: &NodeMetrics, settings: &WriteProtections) -> Option<RateFactor> {
    let protection = &settings.memory;
    let (low, high) = match role {
        WorkerRole::DataNode => (protection.data_node_low, protection.data_node_high),
        WorkerRole::QueryNode | WorkerRole::StreamingNode => (protection.query_node_low, protection.query_node_high),
        WorkerRole::Proxy | WorkerRole::Unspecified => return None,
    };
    if !protection.enabled || node.memory_total == 0 {
        return None;
    }
    let value = interpolate(node.memory_used as f64 / node.memory_total as f64, low, high)?;
    Some(RateFactor { value, code: ErrorCode::MemoryQuotaExhausted })
}

fn growing_factor(role: WorkerRole, node: &NodeMetrics, settings: &WriteProtections) -> Option<RateFactor> {
    let protection = &settings.growing_segments;
    if !protection.enabled
        || node.memory_total == 0
        || !matches!(role, WorkerRole::QueryNode | WorkerRole::StreamingNode)
    {
        return None;
    }
    let value = interpolate(node.growing_bytes as f64 / node.memory_total as f64, protection.low, protection.high)?;
    Some(RateFactor { value: value.max(protection.min_ratio), code: ErrorCode::MemoryQuotaExhausted })
}

fn delay_factor(node: &NodeMetrics, settings: &WriteProtections, now_ms: u64) -> Option<RateFactor> {
    let protection = &settings.time_tick;
    if !protection.enabled || node.time_tick == 0 {
        return None;
    }
    let delay_ms = now_ms.saturating_sub(physical_ms(node.time_tick)) as f64;
    let max_ms = protection.max_delay_ms as f64;
    let value = ((max_ms - delay_ms) / max_ms).max(0.0);
    (value <= NEGLIGIBLE_DELAY_FACTOR).then_some(RateFactor { value, code: ErrorCode::TimeTickLongDelay })
}

/// Decreases linearly from 1 at the low water level to 0 at the high one. Returns `None` up to the low level.
fn interpolate(level: f64, low: f64, high: f64) -> Option<f64> {
    (level > low).then(|| if level >= high { 0.0 } else { (high - level) / (high - low) })
}
