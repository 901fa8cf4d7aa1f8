//! Checks Milvus' processes, and remembers those that have left.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Instant;

use futures::future::join_all;
use roost_core::nodes::proxy::SessionFolder;
use roost_core::nodes::untested_version;
use roost_core::pb::store::{Worker, WorkerRole};
use roost_core::state::worker::role_name;

use super::Monitor;
use super::finding::{Checked, Finding, Outcome, State, WorkerFault, now_ms, overall};
use super::names::NameMismatch;

/// Query nodes refuse loads above this use of their memory (Milvus: overloadedMemoryThresholdPercentage).
const MEMORY_HIGH_PERCENT: f64 = 90.0;
const IDS_NAMED: usize = 10;
const DEPARTURES_KEPT: usize = 64;

impl Monitor {
    /// Returns the check of all nodes together, and that of each. Other checks show whether calls fail without a node.
    pub(super) async fn nodes(&self, workers: &[Worker]) -> (Checked, Vec<Checked>) {
        let (began, mut processes) = (Instant::now(), BTreeMap::<i64, Vec<Worker>>::new());
        workers.iter().for_each(|worker| processes.entry(worker.id).or_default().push(worker.clone()));
        let checks: Vec<_> = processes.into_values().map(|roles| self.node(roles)).collect();
        let nodes: Vec<Checked> = join_all(checks).await.into_iter().flatten().collect();
        let (state, counted) = overall(nodes.iter().map(|node| node.state), "nodes");
        let message = Vec::from_iter([counted].into_iter().chain(self.untested(workers))).join("; ");
        (Outcome::new(state.min(State::Degraded), message, []).of("cluster", "nodes", began.elapsed()), nodes)
    }

    /// Returns a sentence for each supported version that is newer than the tested ones, with its nodes.
    fn untested(&self, workers: &[Worker]) -> Vec<String> {
        let mut by_version = BTreeMap::<String, BTreeSet<i64>>::new();
        for worker in workers {
            if let Some(note) = untested_version(worker).filter(|_| self.versions.complaint(worker).is_none()) {
                by_version.entry(note).or_default().insert(worker.id);
            }
        }
        let sentence = |(note, ids): (String, BTreeSet<i64>)| {
            let more = if ids.len() > IDS_NAMED { ", ..." } else { "" };
            format!(
                "{note} (nodes {}{more})",
                Vec::from_iter(ids.iter().take(IDS_NAMED).map(i64::to_string)).join(", ")
            )
        };
        by_version.into_iter().map(sentence).collect()
    }

    async fn node(&self, mut roles: Vec<Worker>) -> Option<Checked> {
        roles.sort_by_key(|one| one.role() != WorkerRole::StreamingNode);
        let (named, began) = (roles.first()?, Instant::now());
        // A streaming node reports at the address of its query node.
        let asked = roles.iter().find(|one| one.role() == WorkerRole::QueryNode).unwrap_or(named);
        let report = self.operations.worker_infos(asked).await;
        let amount = |key: &str| report["hardware_infos"][key].as_f64().unwrap_or(0.0);
        let percent = amount("memory_usage") / amount("memory").max(1.0) * 100.0;
        let faults = if report["has_error"] == true {
            let error = report["error_reason"].as_str().unwrap_or_default().to_owned();
            // If the node has answered before, another cluster's process has taken its address.
            let is_new = !self.watch.roster.lock().answered_ms.contains_key(&named.id);
            let misnamed = self.cluster_mismatch(&error).filter(|_| is_new).map(|one| WorkerFault::Misnamed(vec![one]));
            vec![misnamed.unwrap_or(WorkerFault::Silent { error })]
        } else {
            self.watch.roster.lock().answered_ms.insert(named.id, now_ms());
            let mismatches = self.store_mismatches(asked).await.filter(|found| !found.is_empty());
            mismatches.map(WorkerFault::Misnamed).into_iter().chain(self.weaknesses(named, asked, percent)).collect()
        };
        let (state, message) = verdict(&faults, percent);
        let name = format!("{}-{}", role_name(named.role()), named.id);
        let findings = faults.into_iter().map(|fault| Finding::Worker { roles: roles.clone(), fault });
        Some(Outcome::new(state, message, findings).of("node", &name, began.elapsed()))
    }

    /// Returns all that is wrong with a node that answers.
    fn weaknesses(&self, named: &Worker, asked: &Worker, percent: f64) -> impl Iterator<Item = WorkerFault> {
        // A node of an unsupported version is drained for that reason.
        let withdrawal = match self.unsupported(named) {
            Some(complaint) => Some(WorkerFault::Unsupported { complaint }),
            None if asked.draining => Some(WorkerFault::Draining),
            None => asked.frozen.then_some(WorkerFault::Frozen),
        };
        withdrawal.into_iter().chain((percent > MEMORY_HIGH_PERCENT).then_some(WorkerFault::Memory { percent }))
    }

    /// Returns what is wrong with the node's version. A Milvus that uses this cluster only as its etcd may have any.
    fn unsupported(&self, worker: &Worker) -> Option<String> {
        let view = self.replica.view().ok()?;
        let complaint = self.versions.at(&view).ok()?.complaint(worker)?;
        let foreign = SessionFolder::under(&self.root).has_another_coordinator(view.as_ref(), &self.replica.members());
        (!foreign.ok()?).then_some(complaint)
    }
}

fn verdict(faults: &[WorkerFault], percent: f64) -> (State, String) {
    let usage = format!("it answers, and uses {percent:.0}% of its memory");
    let sentence = |fault: &WorkerFault| match fault {
        WorkerFault::Memory { .. } => usage.clone(),
        WorkerFault::Silent { error } => error.clone(),
        WorkerFault::Unsupported { complaint } => complaint.clone(),
        WorkerFault::Misnamed(found) => Vec::from_iter(found.iter().map(|one| format!("its {one}"))).join("; "),
        WorkerFault::Draining => "it is draining".to_owned(),
        WorkerFault::Frozen => "it is frozen".to_owned(),
    };
    match faults {
        [] => (State::Healthy, usage),
        [WorkerFault::Silent { error }] => (State::Unhealthy, error.clone()),
        _ => (State::Degraded, Vec::from_iter(faults.iter().map(sentence)).join("; ")),
    }
}

/// A worker whose session has ended.
#[derive(Clone, Debug)]
pub(super) struct Departure {
    pub worker: Worker,
    /// Its last answer, or else when the end of its session was seen.
    pub last_seen_ms: u64,
}

/// The workers over time. The tables forget one that leaves, so every node remembers it, in case it leads next.
#[derive(Clone, Debug, Default)]
pub(super) struct Roster {
    present: Vec<Worker>,
    /// The newest comes first.
    pub departed: VecDeque<Departure>,
    /// When each process last answered this node as the leader.
    pub answered_ms: BTreeMap<i64, u64>,
    /// Of each process that has shown its settings.
    pub store_mismatches: BTreeMap<i64, Vec<NameMismatch>>,
}

impl Roster {
    pub fn update(&mut self, workers: Vec<Worker>, now_ms: u64) {
        if workers == self.present {
            return;
        }
        let stays = |old: &Worker| workers.iter().any(|new| (new.id, new.role) == (old.id, old.role));
        for worker in std::mem::take(&mut self.present).into_iter().filter(|old| !stays(old)) {
            let last_seen_ms = self.answered_ms.get(&worker.id).copied().unwrap_or(now_ms);
            self.departed.push_front(Departure { worker, last_seen_ms });
        }
        self.departed.truncate(DEPARTURES_KEPT);
        self.answered_ms.retain(|id, _| workers.iter().any(|worker| worker.id == *id));
        self.store_mismatches.retain(|id, _| workers.iter().any(|worker| worker.id == *id));
        self.present = workers;
    }
}
