//! The load and the delays of Milvus' nodes, and the factors by which they lower the rates of writes.
//!
//! - this file: the factors, a pure function of the nodes' reports and of level 0 segments (Milvus' quota center)
//! - `milvus`: parses the reports
//! - `collector`: requests the reports from all registered nodes and follows the sizes of segments, on the leader
//! - `node_loads`: the latest results

mod collector;
mod milvus;
mod node_loads;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, btree_map};

pub use collector::{Collector, answer, ask, said};
pub use node_loads::{LoadSnapshot, NodeLine, NodeLoads};

use super::deny::{DISK_QUOTA_USED, Denial, Denied};
use super::disk::{FullScopes, Usage};
use crate::config::{BufferProtection, Protections};
use crate::pb::common::ErrorCode;
use crate::pb::store::WorkerRole;
use crate::state::physical_ms;

/// A delay of time ticks has no effect if its factor is above this.
const HARDLY_LATE: f64 = 0.95;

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
    pub deleted: BTreeMap<i64, Deleted>,
}

/// Buffered deletions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Deleted {
    pub rows: u64,
    pub bytes: u64,
}

/// The fraction of a collection's write rates that remains.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Factor {
    /// From 0, which denies writes, to below 1.
    pub value: f64,
    /// The cause, as the code of a denial.
    pub why: ErrorCode,
}

/// Factors by collection id. Other collections have their full rates.
pub type Factors = BTreeMap<i64, Factor>;

/// What the leader lowers or denies because of the load of nodes and the size of segments.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct WriteLimits {
    pub lowered: Factors,
    pub full: FullScopes,
    /// The factors of all affected collections, 0 for full ones.
    affected: Factors,
}

impl WriteLimits {
    pub fn new(lowered: Factors, full: FullScopes) -> Self {
        let mut affected = lowered.clone();
        let none = Factor { value: 0.0, why: DISK_QUOTA_USED.code };
        full.collections.iter().for_each(|id| lower(&mut affected, *id, none));
        WriteLimits { lowered, full, affected }
    }

    /// Returns the collections whose writes are slower or denied, by id.
    pub fn iter(&self) -> btree_map::Iter<'_, i64, Factor> {
        self.affected.iter()
    }

    /// Number of these collections.
    pub fn len(&self) -> usize {
        self.affected.len()
    }

    pub fn is_empty(&self) -> bool {
        self.affected.is_empty()
    }
}

impl Factor {
    /// Returns the denial if the factor is 0.
    pub fn denial(&self) -> Option<Denial> {
        (self.value <= 0.0).then_some(Denial { what: Denied::Writing, code: self.why })
    }
}

/// Calculates the factors. Each collection gets the lowest factor of its nodes.
pub fn factors<'n>(
    nodes: impl IntoIterator<Item = (WorkerRole, &'n NodeMetrics)>,
    settings: &Protections,
    now_ms: u64,
) -> Factors {
    let (mut all, mut deleted) = (Factors::new(), BTreeMap::<i64, Deleted>::new());
    for (role, node) in nodes {
        if let Some(lowest) = of_node(role, node, settings, now_ms) {
            node.collections.iter().for_each(|id| lower(&mut all, *id, lowest));
        }
        for (id, more) in &node.deleted {
            let sum = deleted.entry(*id).or_default();
            sum.rows = sum.rows.saturating_add(more.rows);
            sum.bytes = sum.bytes.saturating_add(more.bytes);
        }
    }
    for (id, deleted) in deleted {
        let found = [buffer(deleted.rows, &settings.deleted_rows), buffer(deleted.bytes, &settings.deleted_bytes)];
        found.into_iter().flatten().for_each(|factor| lower(&mut all, id, factor));
    }
    all
}

/// Lowers the rates of collections with many deletes that are not applied to their segments yet.
fn lower_for_deletes(all: &mut Factors, usage: &Usage, settings: &Protections) {
    for (id, rows) in usage.deleted_rows() {
        buffer(*rows, &settings.level0_rows).into_iter().for_each(|factor| lower(all, *id, factor));
    }
}

/// Whether query nodes have loaded as much as all of them together may.
fn has_loaded_all<'n>(nodes: impl IntoIterator<Item = &'n NodeMetrics>, settings: &Protections) -> bool {
    let loaded: f64 = nodes.into_iter().map(|node| node.loaded_bytes as f64).sum();
    settings.disk.enabled && loaded >= settings.disk.loaded.bytes()
}

fn lower(all: &mut Factors, id: i64, factor: Factor) {
    let known = all.entry(id).or_insert(factor);
    if factor.value < known.value {
        *known = factor;
    }
}

/// Milvus reports full buffers as full memory.
fn buffer(level: u64, protection: &BufferProtection) -> Option<Factor> {
    let BufferProtection { enabled, low, high } = *protection;
    let value = between(level as f64, low as f64, high as f64).filter(|_| enabled)?;
    Some(Factor { value, why: ErrorCode::MemoryQuotaExhausted })
}

/// Keeps the previous value of a factor if its relative change is below the threshold. Its reason is always updated.
pub fn steady(before: &Factors, now: Factors, threshold: f64) -> Factors {
    let keep_small = |(id, factor): (i64, Factor)| match before.get(&id) {
        Some(old)
            if old.value > 0.0 && factor.value > 0.0 && (factor.value - old.value).abs() < threshold * old.value =>
        {
            (id, Factor { value: old.value, ..factor })
        }
        _ => (id, factor),
    };
    now.into_iter().map(keep_small).collect()
}

/// The lowest factor of a node, if any is below 1.
fn of_node(role: WorkerRole, node: &NodeMetrics, settings: &Protections, now_ms: u64) -> Option<Factor> {
    let found = [memory(role, node, settings), growing(role, node, settings), lateness(node, settings, now_ms)];
    found.into_iter().flatten().min_by(|one, other| one.value.total_cmp(&other.value))
}

fn memory(role: WorkerRole, node: &NodeMetrics, settings: &Protections) -> Option<Factor> {
    let protection = &settings.memory;
    let (low, high) = match role {
        WorkerRole::DataNode => (protection.data_node_low, protection.data_node_high),
        WorkerRole::QueryNode | WorkerRole::StreamingNode => (protection.query_node_low, protection.query_node_high),
        WorkerRole::Proxy | WorkerRole::Unspecified => return None,
    };
    if !protection.enabled || node.memory_total == 0 {
        return None;
    }
    let value = between(node.memory_used as f64 / node.memory_total as f64, low, high)?;
    Some(Factor { value, why: ErrorCode::MemoryQuotaExhausted })
}

fn growing(role: WorkerRole, node: &NodeMetrics, settings: &Protections) -> Option<Factor> {
    let protection = &settings.growing_segments;
    if !protection.enabled
        || node.memory_total == 0
        || !matches!(role, WorkerRole::QueryNode | WorkerRole::StreamingNode)
    {
        return None;
    }
    let value = between(node.growing_bytes as f64 / node.memory_total as f64, protection.low, protection.high)?;
    Some(Factor { value: value.max(protection.min_ratio), why: ErrorCode::MemoryQuotaExhausted })
}

fn lateness(node: &NodeMetrics, settings: &Protections, now_ms: u64) -> Option<Factor> {
    let protection = &settings.time_tick;
    if !protection.enabled || node.time_tick == 0 {
        return None;
    }
    let late_ms = now_ms.saturating_sub(physical_ms(node.time_tick)) as f64;
    let most_ms = protection.max_delay_ms as f64;
    let value = ((most_ms - late_ms) / most_ms).max(0.0);
    (value <= HARDLY_LATE).then_some(Factor { value, why: ErrorCode::TimeTickLongDelay })
}

/// Decreases linearly from 1 at the low water level to 0 at the high one. Returns `None` up to the low level.
fn between(level: f64, low: f64, high: f64) -> Option<f64> {
    (level > low).then(|| if level >= high { 0.0 } else { (high - level) / (high - low) })
}
