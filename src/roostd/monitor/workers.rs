//! Health checks of Milvus worker processes, and a record of the workers that have left.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Instant;

use futures::future::join_all;
use roost_milvus::nodes::proxy::SessionPrefix;
use roost_milvus::nodes::untested_version;
use roost_state_machine::pb::store::{Worker, WorkerRole};
use roost_state_machine::state::cluster::worker::role_name;

use super::Monitor;
use super::finding::{CheckOutcome, CheckResult, Finding, HealthState, WorkerFault, now_ms, summarize};
use super::names::NameMismatch;

/// Query nodes reject loads above this memory usage (Milvus: overloadedMemoryThresholdPercentage).
const MEMORY_HIGH_PERCENT: f64 = 90.0;
const LISTED_IDS_MAX: usize = 10;
const DEPARTURES_MAX: usize = 64;

impl Monitor {
    /// Returns a summary and one result per node. The summary is at worst degraded, since other checks report outages.
    pub(super) async fn check_nodes(&self, workers: &[Worker]) -> (CheckResult, Vec<CheckResult>) {
        let started = Instant::now();
        let mut processes = BTreeMap::<i64, Vec<Worker>>::new();
        for worker in workers {
            processes.entry(worker.id).or_default().push(worker.clone());
        }
        let checks: Vec<_> = processes.into_values().map(|roles| self.check_node(roles)).collect();
        let nodes: Vec<CheckResult> = join_all(checks).await.into_iter().flatten().collect();
        let (state, summary) = summarize(nodes.iter().map(|node| node.state), "nodes");
        let message = Vec::from_iter([summary].into_iter().chain(self.version_warnings(workers))).join("; ");
        (
            CheckOutcome::new(state.min(HealthState::Degraded), message, []).into_result(
                "cluster",
                "nodes",
                started.elapsed(),
            ),
            nodes,
        )
    }

    /// Returns a sentence for each supported version that is newer than the tested ones, with its nodes.
    fn version_warnings(&self, workers: &[Worker]) -> Vec<String> {
        let mut by_version = BTreeMap::<String, BTreeSet<i64>>::new();
        for worker in workers {
            if let Some(warning) = untested_version(worker).filter(|_| self.versions.warning(worker).is_none()) {
                by_version.entry(warning).or_default().insert(worker.id);
            }
        }
        let describe = |(warning, ids): (String, BTreeSet<i64>)| {
            let more = if ids.len() > LISTED_IDS_MAX { ", ..." } else { "" };
            format!(
                "{warning} (nodes {}{more})",
                Vec::from_iter(ids.iter().take(LISTED_IDS_MAX).map(i64::to_string)).join(", ")
            )
        };
        by_version.into_iter().map(describe).collect()
    }

    async fn check_node(&self, mut roles: Vec<Worker>) -> Option<CheckResult> {
        roles.sort_by_key(|item| item.role() != WorkerRole::StreamingNode);
        let primary = roles.first()?;
        let started = Instant::now();
        // A streaming node serves its metrics at the address of its embedded query node.
        let target = roles.iter().find(|item| item.role() == WorkerRole::QueryNode).unwrap_or(primary);
        let report = self.system_info.worker_infos(target).await;
        let metric = |key: &str| report["hardware_infos"][key].as_f64().unwrap_or(0.0);
        let percent = metric("memory_usage") / metric("memory").max(1.0) * 100.0;
        let faults = if report["has_error"] == true {
            let error = report["error_reason"].as_str().unwrap_or_default().to_owned();
            // A cluster name mismatch from a previously responsive node means that another process took its address.
            let is_new = !self.cache.tracker.lock().last_seen_ms.contains_key(&primary.id);
            let mismatch =
                self.cluster_mismatch(&error).filter(|_| is_new).map(|item| WorkerFault::NameMismatch(vec![item]));
            vec![mismatch.unwrap_or(WorkerFault::Unresponsive { error })]
        } else {
            self.cache.tracker.lock().last_seen_ms.insert(primary.id, now_ms());
            let mismatches = self.store_mismatches(target).await.filter(|list| !list.is_empty());
            mismatches.map(WorkerFault::NameMismatch).into_iter().chain(self.faults(primary, target, percent)).collect()
        };
        let (state, message) = describe_faults(&faults, percent);
        let name = format!("{}-{}", role_name(primary.role()), primary.id);
        let findings = faults.into_iter().map(|fault| Finding::Worker { roles: roles.clone(), fault });
        Some(CheckOutcome::new(state, message, findings).into_result("node", &name, started.elapsed()))
    }

    /// Returns the faults of a responsive node.
    fn faults(&self, primary: &Worker, target: &Worker, percent: f64) -> impl Iterator<Item = WorkerFault> {
        // A node with an unsupported version is always drained, so report the version rather than the drain.
        let fault = match self.version_error(primary) {
            Some(reason) => Some(WorkerFault::Unsupported { reason }),
            None if target.draining => Some(WorkerFault::Draining),
            None => target.frozen.then_some(WorkerFault::Frozen),
        };
        fault.into_iter().chain((percent > MEMORY_HIGH_PERCENT).then_some(WorkerFault::Memory { percent }))
    }

    /// Returns why the node's version is unsupported. Any version is allowed if Milvus uses this cluster only as etcd.
    fn version_error(&self, worker: &Worker) -> Option<String> {
        let view = self.raft.view().ok()?;
        let reason = self.versions.for_view(&view).ok()?.warning(worker)?;
        let foreign = SessionPrefix::new(&self.root).has_another_coordinator(view.as_ref());
        (!foreign.ok()?).then_some(reason)
    }
}

fn describe_faults(faults: &[WorkerFault], percent: f64) -> (HealthState, String) {
    let usage = format!("it answers, and uses {percent:.0}% of its memory");
    let describe = |fault: &WorkerFault| match fault {
        WorkerFault::Memory { .. } => usage.clone(),
        WorkerFault::Unresponsive { error } => error.clone(),
        WorkerFault::Unsupported { reason } => reason.clone(),
        WorkerFault::NameMismatch(list) => Vec::from_iter(list.iter().map(|item| format!("its {item}"))).join("; "),
        WorkerFault::Draining => "it is draining".to_owned(),
        WorkerFault::Frozen => "it is frozen".to_owned(),
    };
    match faults {
        [] => (HealthState::Healthy, usage),
        [WorkerFault::Unresponsive { error }] => (HealthState::Unhealthy, error.clone()),
        _ => (HealthState::Degraded, Vec::from_iter(faults.iter().map(describe)).join("; ")),
    }
}

/// A worker whose session has ended.
#[derive(Clone, Debug)]
pub(super) struct Departure {
    pub worker: Worker,
    /// When the worker last responded or, if unknown, when its session was seen to end.
    pub last_seen_ms: u64,
}

/// Current and departed workers. The state machine deletes a departed worker, so every node remembers it in case that
/// node becomes the leader.
#[derive(Clone, Debug, Default)]
pub(super) struct WorkerTracker {
    current: Vec<Worker>,
    /// The newest comes first.
    pub departed: VecDeque<Departure>,
    /// When each process last responded to this node while it was the leader.
    pub last_seen_ms: BTreeMap<i64, u64>,
    /// The cached result for each process that has reported its storage settings.
    pub store_mismatches: BTreeMap<i64, Vec<NameMismatch>>,
}

impl WorkerTracker {
    pub fn update(&mut self, workers: Vec<Worker>, now_ms: u64) {
        if workers == self.current {
            return;
        }
        let is_present = |old: &Worker| workers.iter().any(|new| (new.id, new.role) == (old.id, old.role));
        for worker in std::mem::take(&mut self.current).into_iter().filter(|old| !is_present(old)) {
            let last_seen_ms = self.last_seen_ms.get(&worker.id).copied().unwrap_or(now_ms);
            self.departed.push_front(Departure { worker, last_seen_ms });
        }
        self.departed.truncate(DEPARTURES_MAX);
        self.last_seen_ms.retain(|id, _| workers.iter().any(|worker| worker.id == *id));
        self.store_mismatches.retain(|id, _| workers.iter().any(|worker| worker.id == *id));
        self.current = workers;
    }
}
