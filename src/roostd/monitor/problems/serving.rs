//! Describes problems with Milvus processes and with the channels and collections that they serve. A dead process that
//! causes an outage is named in the outage's problem instead of being reported separately.

use roost_datacoord::RestoreFinding;
use roost_state_machine::pb::serving::Load;
use roost_state_machine::pb::store::{Worker, WorkerRole};
use roost_state_machine::state::catalog::name::QualifiedName;
use roost_state_machine::state::cluster::worker::role_name;

use super::draft::{ProblemDraft, degraded, join_list, sentence, unhealthy, with_period};
use super::{
    CHANNEL_UNSERVED, COLLECTION_DEGRADED, COLLECTION_LOADING, COLLECTION_STALE, COLLECTION_UNSERVED, Diagnosis,
    NAME_MISMATCH, NO_DATA_NODE, WORKER_CORDONED, WORKER_DOWN, WORKER_MEMORY, WORKER_VERSION,
};
use crate::monitor::finding::{CollectionFault, Finding, WorkerFault};
use crate::monitor::names::NameMismatch;

const COLLECTIONS: &str = "collections";
/// Maximum number of dead processes named in one problem.
const CAUSES_MAX: usize = 3;
/// A process that died this long before the latest one is treated as an unrelated incident.
const INCIDENT_WINDOW_MS: u64 = 10 * 60 * 1000;

/// The processes of one role that have failed.
struct LostWorkers {
    is_none_left: bool,
    /// One sentence per process, most recent first.
    causes: Vec<String>,
    /// When the most recently lost process was last seen.
    last_seen_ms: Option<u64>,
}

fn role_label(role: WorkerRole) -> &'static str {
    match role {
        WorkerRole::QueryNode => "query node",
        WorkerRole::DataNode => "data node",
        WorkerRole::StreamingNode => "streaming node",
        _ => role_name(role),
    }
}

fn describe(worker: &Worker) -> String {
    let host = if worker.hostname.is_empty() { String::new() } else { format!("host {}, ", worker.hostname) };
    format!("{} {} ({host}{})", role_label(worker.role()), worker.id, worker.address)
}

/// A streaming node's embedded query node holds no sealed segments, so it does not count as a query node.
fn has_role(worker: &Worker, role: WorkerRole) -> bool {
    worker.role() == role && !(role == WorkerRole::QueryNode && worker.is_embedded())
}

fn has_fault(all: &[Finding], expected: CollectionFault) -> bool {
    all.iter().any(|item| matches!(item, Finding::Collections { fault, .. } if *fault == expected))
}

pub(super) fn has_lost_channels(all: &[Finding]) -> bool {
    all.iter().any(|item| matches!(item, Finding::Channels { lost: 1.., .. }))
}

/// Returns "collection a", or "7 collections (a, b, c, ...)".
fn format_collections(count: usize, examples: &[Load]) -> String {
    let names: Vec<String> =
        examples.iter().map(|load| QualifiedName::new(&load.database, &load.collection).to_string()).collect();
    match count {
        1 => format!("collection {}", names.concat()),
        _ if count == names.len() => format!("collections {}", join_list(names)),
        _ => format!("{count} collections ({}, ...)", names.join(", ")),
    }
}

/// Processes with the same mismatched keys share one problem.
pub(super) fn name_mismatch(worker: Option<&Worker>, mismatches: &[NameMismatch]) -> ProblemDraft {
    let keys = join_list(mismatches.iter().map(|item| item.key));
    let process = worker.map_or_else(|| "a process of Milvus".to_owned(), describe);
    let causes: Vec<String> = mismatches.iter().map(|item| format!("In {process}, {item}.")).collect();
    let draft = degraded(NAME_MISMATCH, &keys)
        .title(format!("Milvus and Roost differ in {keys}, so they do not work together"))
        .cause(causes.join(" "))
        .remedy(
            "Correct the side that does not name the cluster's data, and restart it. \
             With milvus.config_dir, Roost takes these names from Milvus' own files.",
        );
    mismatches.iter().fold(draft, |draft, item| draft.command_with("config show", &[item.setting]))
}

impl Diagnosis<'_> {
    fn lost_workers(&self, role: WorkerRole, all: &[Finding]) -> LostWorkers {
        let mut lost = Vec::new();
        for finding in all {
            let Finding::Worker { roles, fault: WorkerFault::Unresponsive { error } } = finding else { continue };
            let Some(worker) = roles.iter().find(|worker| has_role(worker, role)) else { continue };
            let cause = format!("{} does not answer: {error}", describe(worker));
            lost.push((self.tracker.last_seen_ms.get(&worker.id).copied(), cause));
        }
        let is_none_left = lost.len() == self.workers.iter().filter(|worker| has_role(worker, role)).count();
        let departed = self.tracker.departed.iter().filter(|entry| is_none_left && has_role(&entry.worker, role));
        for entry in departed {
            let status =
                if entry.worker.stopping { "was stopped" } else { "has died or is cut off: its session has ended" };
            lost.push((Some(entry.last_seen_ms), format!("{} {status}", describe(&entry.worker))));
        }
        // A process that has never answered this leader comes first.
        lost.sort_by_key(|(seen_ms, _)| std::cmp::Reverse(seen_ms.unwrap_or(u64::MAX)));
        let last_seen_ms = lost.first().and_then(|(seen_ms, _)| *seen_ms);
        lost.retain(|(seen_ms, _)| {
            seen_ms.zip(last_seen_ms).is_none_or(|(seen, last)| last - seen < INCIDENT_WINDOW_MS)
        });
        let mut causes: Vec<String> = lost.iter().take(CAUSES_MAX).map(|(_, cause)| sentence(cause)).collect();
        if causes.is_empty() && is_none_left {
            causes.push(format!("No {} is registered.", role_label(role)));
        }
        LostWorkers { is_none_left, causes, last_seen_ms }
    }

    pub(super) fn collection_problem(
        &self,
        fault: CollectionFault,
        count: usize,
        examples: &[Load],
        all: &[Finding],
    ) -> Option<ProblemDraft> {
        let first = examples.first()?;
        let names = format_collections(count, examples);
        let name = QualifiedName::new(&first.database, &first.collection);
        let reason = if first.error.is_empty() { ".".to_owned() } else { format!(": {}", with_period(&first.error)) };
        let draft = match fault {
            CollectionFault::Unserved => self.unserved(&names, &format!("No replica of {name} answers{reason}"), all),
            CollectionFault::Stale => degraded(COLLECTION_STALE, COLLECTIONS)
                .title(format!("Searches of {names} use old segments, so imports and backfills cannot complete"))
                .cause(format!("A delegator of {name} has not switched to the new ones{reason}"))
                .remedy(
                    "Wait while large segments load. If the cause names a node, read its log, and give it the CPU \
                     time or the memory that it lacks. If a node is missing, start it.",
                ),
            CollectionFault::Degraded => degraded(COLLECTION_DEGRADED, COLLECTIONS)
                .title(format!("Searches of {names} work, but a replica is missing or a load fails"))
                .cause(format!("{} of {} replicas of {name} answer{reason}", first.answering(), first.replicas))
                .remedy("Start the missing nodes, or give them more memory: each replica needs nodes of its own."),
            CollectionFault::Loading => degraded(COLLECTION_LOADING, COLLECTIONS)
                .title(format!("The load of {names} is not complete, so searches are refused"))
                .cause(format!("The load of {name} is at {}%{reason}", first.percent))
                .remedy("Wait while it advances. If it does not, start the missing nodes, or give them more memory."),
        };
        Some(
            draft
                .collection(&first.database, &first.collection)
                .command("load list")
                .collection_command("load explain", &[]),
        )
    }

    fn unserved(&self, names: &str, reason: &str, all: &[Finding]) -> ProblemDraft {
        let draft = unhealthy(COLLECTION_UNSERVED, COLLECTIONS);
        let lost = self.lost_workers(WorkerRole::QueryNode, all);
        if lost.is_none_left {
            return draft
                .title(format!("No query node is left, so {names} cannot be searched"))
                .cause(lost.causes.join(" "))
                .remedy(
                    "Start that query node of Milvus again, or a new one (`milvus run querynode`). \
                     Roost then loads the collections on it by itself; no data is lost.",
                )
                .since(lost.last_seen_ms)
                .command("node list --role querynode");
        }
        let remedy = if has_lost_channels(all) {
            "Bring a streaming node back first: every search passes through one."
        } else {
            "Roost loads the data on the other nodes by itself. If it does not advance, start more query nodes. \
                 An idle collection then needs another search."
        };
        let causes = [lost.causes, vec![reason.to_owned()]].concat();
        draft.title(format!("Searches of {names} fail")).cause(causes.join(" ")).remedy(remedy).since(lost.last_seen_ms)
    }

    pub(super) fn channel_problem(
        &self,
        count: usize,
        opening: usize,
        lost: usize,
        all: &[Finding],
    ) -> Option<ProblemDraft> {
        if all.iter().any(
            |item| matches!(item, Finding::Restore(finding) if !matches!(finding, RestoreFinding::ClosedChannels(_))),
        ) {
            return None;
        }
        if lost == 0 {
            let draft = degraded(CHANNEL_UNSERVED, "channels")
                .title(format!("{opening} of {count} channels are being opened, so writes to them wait"))
                .cause("Their streaming nodes have not finished WAL recovery.")
                .remedy("This takes seconds. If it lasts, read the logs of those nodes, and check the message queue.");
            return Some(draft.command("channel list"));
        }
        let losses = self.lost_workers(WorkerRole::StreamingNode, all);
        let (reason, remedy) = if losses.is_none_left {
            ("No streaming node is left", "Start a streaming node of Milvus (`milvus run streamingnode`).")
        } else {
            ("A streaming node is missing", "If this lasts, look for frozen nodes and pinned channels.")
        };
        let causes = [losses.causes, vec![format!("{lost} of {count} channels have no streaming node.")]].concat();
        let draft = unhealthy(CHANNEL_UNSERVED, "channels")
            .title(format!("{reason}, so inserts and deletes fail on {lost} of {count} channels"))
            .cause(causes.join(" "))
            .remedy(format!("Roost gives the channels to the nodes that run. {remedy}"))
            .since(losses.last_seen_ms);
        Some(draft.command("channel list").command("node list --role streamingnode"))
    }

    pub(super) fn no_data_node(&self, all: &[Finding]) -> ProblemDraft {
        let lost = self.lost_workers(WorkerRole::DataNode, all);
        degraded(NO_DATA_NODE, "data nodes")
            .title("No data node is left, so indexes, compactions and imports wait")
            .cause(lost.causes.join(" "))
            .remedy("Start a data node of Milvus (`milvus run datanode`). The tasks then continue by themselves.")
            .since(lost.last_seen_ms)
            .command("task list --state waiting")
    }

    pub(super) fn worker_problem(
        &self,
        roles: &[Worker],
        fault: &WorkerFault,
        all: &[Finding],
    ) -> Option<ProblemDraft> {
        let worker = roles.first()?;
        let id = worker.id.to_string();
        let acts_as = |role| roles.iter().any(|item| has_role(item, role));
        let subject = format!("{} {id}", role_label(worker.role()));
        let causes_outage = (acts_as(WorkerRole::QueryNode) && has_fault(all, CollectionFault::Unserved))
            || (acts_as(WorkerRole::StreamingNode) && has_lost_channels(all));
        let draft = match fault {
            WorkerFault::Unresponsive { .. } if causes_outage => return None,
            WorkerFault::Unresponsive { error } => degraded(WORKER_DOWN, &subject)
                .title(format!("Milvus' {subject} does not answer, so its work waits"))
                .cause(sentence(&format!("{} does not answer: {error}", describe(worker))))
                .remedy(
                    "Restart that process, or repair the network to it. When its session ends, others take its work.",
                )
                .since(self.tracker.last_seen_ms.get(&worker.id).copied()),
            WorkerFault::Memory { percent } => degraded(WORKER_MEMORY, &subject)
                .title(format!("Milvus' {subject} is short of memory, so loads and writes may be refused"))
                .cause(sentence(&format!("{} uses {percent:.0}% of its memory", describe(worker))))
                .remedy("Give it more memory, start another node of its kind, or release collections."),
            WorkerFault::Unsupported { reason } => degraded(WORKER_VERSION, &subject)
                .title(format!("Milvus' {subject} has a version that Roost does not support"))
                .cause(sentence(reason))
                .remedy("Replace it with a process of a supported version.")
                .since(Some(worker.registered_ms)),
            WorkerFault::NameMismatch(mismatches) => name_mismatch(Some(worker), mismatches),
            WorkerFault::Draining => degraded(WORKER_CORDONED, &subject)
                .title(format!("Milvus' {subject} is draining, and gives its work to the others"))
                .cause("It is stopping, or an operator has drained it.")
                .remedy("Stop it when it has no work left, or undo the drain.")
                .command_with("node drain --undo", &[&id]),
            WorkerFault::Frozen => degraded(WORKER_CORDONED, &subject)
                .title(format!("Milvus' {subject} is frozen, and gets no new work"))
                .cause("An operator has frozen it.")
                .remedy("Undo that when its reason has passed.")
                .command_with("node freeze --undo", &[&id]),
        };
        Some(draft.command_with("node describe", &[&id]))
    }
}
