//! The load reports of worker nodes. They guide scheduling but are not replicated, so they live in the leader's memory,
//! and each new leader starts without any.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use roost_state_machine::pb::session::{LoadReport, Resources};
use roost_state_machine::pb::store;
use roost_state_machine::state::engine::limits::MAX_WORKERS;

/// The latest reports by server id. Empty on a node that does not lead.
#[derive(Debug, Default)]
pub struct WorkerLoads {
    reports: Mutex<HashMap<i64, (LoadReport, Instant)>>,
    /// Measured capacities of workers that sent none when they registered, such as Milvus' own nodes.
    capacities: Mutex<HashMap<i64, store::WorkerCapacity>>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub struct ReportedLoad {
    pub load: LoadReport,
    pub age: Duration,
}

impl WorkerLoads {
    /// Records the report of a live worker.
    pub fn record(&self, server_id: i64, load: LoadReport) {
        let load = LoadReport { load: load.load.filter(|value| value.is_finite()).map(clamp_fraction), ..load };
        let mut reports = self.reports.lock();
        if reports.len() < MAX_WORKERS || reports.contains_key(&server_id) {
            reports.insert(server_id, (load, Instant::now()));
        }
    }

    /// Records the resource usage and capacity obtained by polling a worker.
    pub fn record_measured(&self, server_id: i64, capacity: store::WorkerCapacity, used: Resources) {
        self.record(server_id, LoadReport { used: Some(used), load: None });
        if self.last_report(server_id).is_some() {
            self.capacities.lock().insert(server_id, capacity);
        }
    }

    /// Returns a worker's capacity, as registered or as measured.
    pub fn capacity(&self, worker: &store::Worker) -> Option<store::WorkerCapacity> {
        worker.capacity.or_else(|| self.capacities.lock().get(&worker.id).copied())
    }

    pub fn last_report(&self, server_id: i64) -> Option<ReportedLoad> {
        self.reports.lock().get(&server_id).map(|(load, at)| ReportedLoad { load: *load, age: at.elapsed() })
    }

    /// Returns a worker's load as a fraction from 0 to 1, or `None` if it is unknown.
    pub fn load(&self, worker: &store::Worker) -> Option<f64> {
        load_fraction(&self.last_report(worker.id)?.load, self.capacity(worker).as_ref())
    }

    pub fn remove(&self, server_id: i64) {
        self.reports.lock().remove(&server_id);
        self.capacities.lock().remove(&server_id);
    }

    pub fn retain(&self, is_alive: impl Fn(i64) -> bool) {
        self.reports.lock().retain(|server_id, _| is_alive(*server_id));
        self.capacities.lock().retain(|server_id, _| is_alive(*server_id));
    }

    pub fn is_empty(&self) -> bool {
        self.reports.lock().is_empty()
    }

    pub fn clear(&self) {
        self.reports.lock().clear();
        self.capacities.lock().clear();
    }
}

/// Returns the reported load, or else the utilization of the most heavily used resource.
fn load_fraction(load: &LoadReport, capacity: Option<&store::WorkerCapacity>) -> Option<f64> {
    if load.load.is_some() {
        return load.load;
    }
    let used = load.used.as_ref()?;
    let total = capacity?;
    let Resources { cpu_millis, memory_bytes, disk_bytes, network_bytes_per_s } = *used;
    let shares = [
        (cpu_millis, total.cpu_millis),
        (memory_bytes, total.memory_bytes),
        (disk_bytes, total.disk_bytes),
        (network_bytes_per_s, total.network_bytes_per_s),
    ];
    let fractions = shares.into_iter().filter(|(_, total)| *total > 0).map(|(used, total)| used as f64 / total as f64);
    fractions.reduce(f64::max).map(clamp_fraction)
}

fn clamp_fraction(share: f64) -> f64 {
    share.clamp(0.0, 1.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn worker(id: i64) -> store::Worker {
        let capacity = store::WorkerCapacity { cpu_millis: 4000, memory_bytes: 1000, ..Default::default() };
        store::Worker { id, capacity: Some(capacity), ..Default::default() }
    }

    #[test]
    fn a_load_is_the_reported_value_or_the_most_used_resource() {
        let loads = WorkerLoads::default();
        let used =
            |cpu_millis, memory_bytes| Resources { cpu_millis, memory_bytes, disk_bytes: 9, ..Default::default() };
        let load_after = |loads: &WorkerLoads, report| {
            loads.record(1, report);
            loads.load(&worker(1))
        };
        assert_eq!(loads.load(&worker(1)), None);
        assert_eq!(load_after(&loads, LoadReport { used: Some(used(1000, 500)), load: None }), Some(0.5));
        assert_eq!(load_after(&loads, LoadReport { used: Some(used(9000, 500)), load: None }), Some(1.0));
        assert_eq!(load_after(&loads, LoadReport { used: Some(used(1000, 500)), load: Some(0.25) }), Some(0.25));
        for (strange, expected) in [(7.0, Some(1.0)), (-1.0, Some(0.0)), (f64::NAN, None), (f64::INFINITY, None)] {
            assert_eq!(load_after(&loads, LoadReport { used: None, load: Some(strange) }), expected, "{strange}");
        }
        loads.record(1, LoadReport { used: Some(used(1, 1)), load: None });
        assert_eq!(loads.load(&store::Worker { id: 1, ..Default::default() }), None, "of nobody knows how much");
        loads.remove(1);
        assert_eq!(loads.last_report(1), None);
        let polled = store::Worker { id: 1, ..Default::default() };
        let capacity = store::WorkerCapacity { cpu_millis: 2000, memory_bytes: 1000, ..Default::default() };
        loads.record_measured(1, capacity, used(500, 750));
        assert_eq!(loads.load(&polled), Some(0.75), "it did not say what it has, but was asked");
        loads.remove(1);
        assert_eq!((loads.load(&polled), loads.capacity(&polled)), (None, None));
    }

    #[test]
    fn there_are_no_more_reports_than_workers() {
        let loads = WorkerLoads::default();
        for id in 0..=MAX_WORKERS as i64 {
            loads.record(id, LoadReport::default());
        }
        assert_eq!((loads.last_report(MAX_WORKERS as i64), loads.reports.lock().len()), (None, MAX_WORKERS));
        loads.record(0, LoadReport { used: None, load: Some(1.0) });
        assert_eq!(loads.load(&worker(0)), Some(1.0));
        loads.retain(|id| id == 0);
        assert_eq!((loads.last_report(1), loads.load(&worker(0))), (None, Some(1.0)));
        loads.clear();
        assert!(loads.is_empty());
    }
}
