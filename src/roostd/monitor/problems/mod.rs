//! Turns findings into problems: what is wrong, why, and what to do. Symptoms are merged into their root cause.
//!
//! - `members`, `vitals`: Roost's own nodes; `serving`: Milvus' processes, channels and loaded collections;
//! - `data`: tasks and the object store; `databases`: the limits of one database; `cluster`: everything else;
//! - `kinds`: their names and meanings; `draft`: builds one problem.

mod cluster;
mod data;
mod databases;
mod draft;
mod kinds;
mod members;
mod proxies;
mod serving;
#[cfg(test)]
mod tests;
mod vitals;

use std::cmp::Reverse;

use draft::ProblemDraft;
use kinds::*;
use roost_config::ObjectStoreConfig;
use roost_state_machine::pb::monitor::Problem;
use roost_state_machine::pb::store::Worker;
use roost_state_machine::state::View;

use super::finding::{Finding, HealthState};
use super::names::NameMismatch;
use super::workers::WorkerTracker;
use crate::backup::BackupProblem;

pub(super) use kinds::{KINDS, states};
pub(super) use members::{MemberDiagnosis, voters};

/// Puts the worst and most fundamental problem first.
pub(super) fn sort(problems: &mut [Problem]) {
    let priority = |problem: &Problem| KINDS.iter().position(|kind| *kind == problem.kind).unwrap_or(KINDS.len());
    problems.sort_by_cached_key(|problem| {
        (Reverse(HealthState::from_name(&problem.state)), priority(problem), problem.since_ms)
    });
}

/// Returns the problem that replaces the leader's report while its checks keep failing.
pub(super) fn unchecked_cluster(error: &str, since_ms: u64) -> Problem {
    cluster::check_failed("the cluster", error).since(Some(since_ms)).build()
}

/// Returns the problem for a process that calls this node with a wrong root path or cluster name.
pub(super) fn stray_caller(mismatch: NameMismatch) -> Problem {
    serving::name_mismatch(None, &[mismatch]).build()
}

/// Returns the problem for metadata that this node has received and ignored.
pub(super) fn unknown_metadata(keys: &[String]) -> Option<Problem> {
    (!keys.is_empty()).then(|| cluster::unknown_metadata(keys).build())
}

fn has_store_fault(all: &[Finding]) -> bool {
    all.iter().any(|item| matches!(item, Finding::Data(roost_datacoord::DataCoordFinding::Store(_))))
}

/// The context that the leader needs to turn findings into problems.
pub(super) struct Diagnosis<'s> {
    pub view: &'s View<'s>,
    pub workers: &'s [Worker],
    pub tracker: &'s WorkerTracker,
    pub storage: &'s ObjectStoreConfig,
    /// Roost's own disks are so full that it rejects writes.
    pub is_out_of_space: bool,
}

impl Diagnosis<'_> {
    pub fn problems(&self, findings: &[Finding]) -> Vec<Problem> {
        let drafts = findings.iter().flat_map(|finding| self.drafts(finding, findings));
        let mut problems: Vec<Problem> = Vec::new();
        for problem in drafts.map(ProblemDraft::build) {
            // Keep only the first problem of each kind and subject.
            if !problems.iter().any(|other| (&other.kind, &other.subject) == (&problem.kind, &problem.subject)) {
                problems.push(problem);
            }
        }
        problems
    }

    /// Returns nothing for a finding that is part of another problem.
    fn drafts(&self, finding: &Finding, all: &[Finding]) -> Vec<ProblemDraft> {
        let draft = match finding {
            Finding::Data(finding) => return self.data_problems(finding, all),
            Finding::Worker { roles, fault } => self.worker_problem(roles, fault, all),
            Finding::Collections { fault, count, examples } => self.collection_problem(*fault, *count, examples, all),
            Finding::Channels { total: count, opening, lost } => self.channel_problem(*count, *opening, *lost, all),
            Finding::NoDataNode => Some(self.no_data_node(all)),
            Finding::Denied(denial) => cluster::denied(*denial, self.is_out_of_space),
            Finding::DatabaseLimit(reached) => Some(databases::limit_reached(reached)),
            Finding::Failed { check, error } => Some(cluster::check_failed(check, error)),
            Finding::Import { progress } => Some(cluster::import(progress)),
            Finding::Exported => Some(cluster::exported()),
            Finding::TimestampsAhead { ms } => Some(cluster::timestamps_ahead(*ms)),
            Finding::NoTimestamps { error } => Some(cluster::no_timestamps(error)),
            Finding::LeaderNotReady { reasons } => Some(cluster::leader_not_ready(reasons)),
            Finding::LateBroadcast { .. } if serving::has_lost_channels(all) => None,
            Finding::LateBroadcast { oldest, pending } => Some(cluster::late_broadcast(oldest, *pending)),
            Finding::WalKindMismatch(message) => Some(cluster::wal_kind_mismatch(message)),
            Finding::WalChangeBlocked(obstacle) => Some(cluster::wal_change_blocked(obstacle)),
            Finding::Unfenced(message) => Some(cluster::unfenced(message)),
            Finding::Restore(finding) => Some(cluster::restore(finding)),
            Finding::Replication => Some(cluster::replication()),
            Finding::Unchecked => Some(cluster::unchecked()),
            Finding::OpenProxies { addresses } => Some(cluster::open_proxies(addresses)),
            Finding::OpenBesideClosedProxy => Some(cluster::open_beside_closed_proxy()),
            Finding::Backup(BackupProblem::NotRemoved(_)) if has_store_fault(all) => None,
            Finding::Backup(finding) => Some(cluster::backup(finding)),
            Finding::NameMismatch(mismatch) => Some(serving::name_mismatch(None, std::slice::from_ref(mismatch))),
            Finding::UnknownMetadata(keys) => Some(cluster::unknown_metadata(keys)),
            Finding::UnconfirmedProxy(proxy) => proxies::unconfirmed(proxy, all),
            Finding::PolicyTooLarge { bytes } => Some(proxies::policy_too_large(*bytes)),
            Finding::NoBackups => Some(cluster::no_backups()),
            Finding::IgnoredSetting(ignored) => Some(cluster::ignored_setting(ignored)),
        };
        Vec::from_iter(draft)
    }
}
