//! Turns findings into problems: what is wrong, why, and what to do. Effects are joined to their cause.
//!
//! - `members`, `vitals`: Roost's own nodes; `serving`: Milvus' processes, channels and loaded collections;
//! - `data`: tasks and the object store; `cluster`: everything else;
//! - `kinds`: their names and meanings; `draft`: builds one problem.

mod cluster;
mod data;
mod draft;
mod kinds;
mod members;
mod serving;
#[cfg(test)]
mod tests;
mod vitals;

use std::cmp::Reverse;

use roost_core::config::ObjectStorage;
use roost_core::pb::monitor::Problem;
use roost_core::pb::store::Worker;
use roost_core::state::View;

use super::finding::{Finding, State};
use super::names::NameMismatch;
use super::workers::Roster;
use crate::backup::BackupFinding;
use draft::Draft;
use kinds::*;

pub(super) use kinds::KINDS;
pub(super) use members::{Members, voters};

/// Puts the worst and most fundamental problem first.
pub(super) fn rank(problems: &mut [Problem]) {
    let place = |problem: &Problem| KINDS.iter().position(|kind| *kind == problem.kind).unwrap_or(KINDS.len());
    problems.sort_by_cached_key(|problem| (Reverse(State::named(&problem.state)), place(problem), problem.since_ms));
}

/// Stands for all of the leader's problems while it cannot finish its checks.
pub(super) fn unchecked_cluster(error: &str, since_ms: u64) -> Problem {
    cluster::failed("the cluster", error).since(Some(since_ms)).finish()
}

/// For a process that calls a node in vain.
pub(super) fn stray_caller(found: NameMismatch) -> Problem {
    serving::misnamed(None, &[found]).finish()
}

fn has_store_fault(all: &[Finding]) -> bool {
    all.iter().any(|one| matches!(one, Finding::Data(roost_datacoord::Finding::Store(_))))
}

/// What the leader knows besides its findings.
pub(super) struct Scene<'s> {
    pub view: &'s View<'s>,
    pub workers: &'s [Worker],
    pub roster: &'s Roster,
    pub storage: &'s ObjectStorage,
    /// Roost's own disks are so full that it rejects writes.
    pub is_out_of_space: bool,
}

impl Scene<'_> {
    pub fn problems(&self, findings: &[Finding]) -> Vec<Problem> {
        let drafts = findings.iter().flat_map(|finding| self.drafts(finding, findings));
        let mut problems: Vec<Problem> = Vec::new();
        for problem in drafts.map(Draft::finish) {
            // The first finding about a subject stands for the others.
            if !problems.iter().any(|known| (&known.kind, &known.subject) == (&problem.kind, &problem.subject)) {
                problems.push(problem);
            }
        }
        problems
    }

    /// Returns nothing for a finding that is part of another problem.
    fn drafts(&self, finding: &Finding, all: &[Finding]) -> Vec<Draft> {
        let one = match finding {
            Finding::Data(finding) => return self.of_data(finding, all),
            Finding::Worker { roles, fault } => self.of_worker(roles, fault, all),
            Finding::Collections { fault, count, examples } => self.of_collections(*fault, *count, examples, all),
            Finding::Channels { all: count, opening, lost } => self.of_channels(*count, *opening, *lost, all),
            Finding::NoDataNode => Some(self.no_data_node(all)),
            Finding::Denied(denial) => cluster::denied(*denial, self.is_out_of_space),
            Finding::Failed { check, error } => Some(cluster::failed(check, error)),
            Finding::Import { progress } => Some(cluster::import(progress)),
            Finding::Exported => Some(cluster::exported()),
            Finding::TimestampsAhead { ms } => Some(cluster::timestamps_ahead(*ms)),
            Finding::NoTimestamps { error } => Some(cluster::no_timestamps(error)),
            Finding::LeaderNotReady { reasons } => Some(cluster::leader_not_ready(reasons)),
            Finding::LateBroadcast { .. } if serving::has_lost_channels(all) => None,
            Finding::LateBroadcast { oldest, pending } => Some(cluster::late_broadcast(oldest, *pending)),
            Finding::LogKinds(sentence) => Some(cluster::log_kinds(sentence)),
            Finding::Unfenced(sentence) => Some(cluster::unfenced(sentence)),
            Finding::Restore(left) => Some(cluster::restore(left)),
            Finding::Replication => Some(cluster::replication()),
            Finding::Unchecked => Some(cluster::unchecked()),
            Finding::OpenAccess(sentence) => Some(cluster::open_access(sentence)),
            Finding::Backup(BackupFinding::NotRemoved(_)) if has_store_fault(all) => None,
            Finding::Backup(finding) => Some(cluster::backup(finding)),
            Finding::Misnamed(found) => Some(serving::misnamed(None, std::slice::from_ref(found))),
            Finding::NoBackups => Some(cluster::no_backups()),
            Finding::IgnoredSetting(ignored) => Some(cluster::ignored_setting(ignored)),
        };
        Vec::from_iter(one)
    }
}
