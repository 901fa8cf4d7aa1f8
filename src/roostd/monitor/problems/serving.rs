//! The problems of Milvus' processes, and of the channels and collections that they serve. A dead process that is the
//! cause of an outage is named in that problem, and has none of its own.

use roost_core::pb::serving::Load;
use roost_core::pb::store::{Worker, WorkerRole};
use roost_core::state::worker::role_name;
use roost_datacoord::RestoreFinding;

use super::draft::{Draft, degraded, ended, full_name, listed, sentence, unhealthy};
use super::{
    CHANNEL_UNSERVED, COLLECTION_DEGRADED, COLLECTION_LOADING, COLLECTION_STALE, COLLECTION_UNSERVED, NAME_MISMATCH,
    NO_DATA_NODE, Scene, WORKER_DOWN, WORKER_MEMORY, WORKER_VERSION, WORKER_WITHDRAWN,
};
use crate::monitor::finding::{CollectionFault, Finding, WorkerFault};
use crate::monitor::names::NameMismatch;

const COLLECTIONS: &str = "collections";
/// So many dead processes are named in one problem.
const NAMED: usize = 3;
/// A process that ended so much earlier than the last one belongs to another story.
const TOGETHER_MS: u64 = 10 * 60 * 1000;

/// The processes of one role that have failed.
struct Losses {
    is_none_left: bool,
    /// One sentence for each, the latest first.
    causes: Vec<String>,
    /// The last sign of life of any of them.
    last_seen_ms: Option<u64>,
}

fn noun(role: WorkerRole) -> &'static str {
    match role {
        WorkerRole::QueryNode => "query node",
        WorkerRole::DataNode => "data node",
        WorkerRole::StreamingNode => "streaming node",
        _ => role_name(role),
    }
}

fn named(worker: &Worker) -> String {
    let host = if worker.hostname.is_empty() { String::new() } else { format!("host {}, ", worker.hostname) };
    format!("{} {} ({host}{})", noun(worker.role()), worker.id, worker.address)
}

/// The query node inside a streaming node holds no sealed segments, so it does not count as one.
fn does(worker: &Worker, role: WorkerRole) -> bool {
    worker.role() == role && !(role == WorkerRole::QueryNode && worker.is_embedded())
}

fn has_fault(all: &[Finding], wanted: CollectionFault) -> bool {
    all.iter().any(|one| matches!(one, Finding::Collections { fault, .. } if *fault == wanted))
}

pub(super) fn has_lost_channels(all: &[Finding]) -> bool {
    all.iter().any(|one| matches!(one, Finding::Channels { lost: 1.., .. }))
}

/// Returns "collection a", or "7 collections (a, b, c, ...)".
fn which(count: usize, examples: &[Load]) -> String {
    let names: Vec<String> = examples.iter().map(|load| full_name(&load.database, &load.collection)).collect();
    match count {
        1 => format!("collection {}", names.concat()),
        _ if count == names.len() => format!("collections {}", listed(names)),
        _ => format!("{count} collections ({}, ...)", names.join(", ")),
    }
}

/// Processes with the same wrong keys are one problem.
pub(super) fn misnamed(worker: Option<&Worker>, found: &[NameMismatch]) -> Draft {
    let keys = listed(found.iter().map(|one| one.key));
    let who = worker.map_or_else(|| "a process of Milvus".to_owned(), named);
    let causes: Vec<String> = found.iter().map(|one| format!("In {who}, {one}.")).collect();
    let draft = degraded(NAME_MISMATCH, &keys)
        .title(format!("Milvus and Roost differ in {keys}, so they do not work together"))
        .cause(causes.join(" "))
        .remedy(
            "Correct the side that does not name the cluster's data, and restart it. \
             With milvus.config_dir, Roost takes these names from Milvus' own files.",
        );
    found.iter().fold(draft, |draft, one| draft.command_with("config show", &[one.setting]))
}

impl Scene<'_> {
    fn losses(&self, role: WorkerRole, all: &[Finding]) -> Losses {
        let mut lost = Vec::new();
        for finding in all {
            let Finding::Worker { roles, fault: WorkerFault::Silent { error } } = finding else { continue };
            let Some(worker) = roles.iter().find(|worker| does(worker, role)) else { continue };
            let cause = format!("{} does not answer: {error}", named(worker));
            lost.push((self.roster.answered_ms.get(&worker.id).copied(), cause));
        }
        let is_none_left = lost.len() == self.workers.iter().filter(|worker| does(worker, role)).count();
        let departed = self.roster.departed.iter().filter(|one| is_none_left && does(&one.worker, role));
        for one in departed {
            let how = if one.worker.stopping { "was stopped" } else { "has died or is cut off: its session has ended" };
            lost.push((Some(one.last_seen_ms), format!("{} {how}", named(&one.worker))));
        }
        // A process that has never answered this leader comes first.
        lost.sort_by_key(|(seen_ms, _)| std::cmp::Reverse(seen_ms.unwrap_or(u64::MAX)));
        let last_seen_ms = lost.first().and_then(|(seen_ms, _)| *seen_ms);
        lost.retain(|(seen_ms, _)| seen_ms.zip(last_seen_ms).is_none_or(|(own, last)| last - own < TOGETHER_MS));
        let mut causes: Vec<String> = lost.iter().take(NAMED).map(|(_, cause)| sentence(cause)).collect();
        if causes.is_empty() && is_none_left {
            causes.push(format!("No {} is registered.", noun(role)));
        }
        Losses { is_none_left, causes, last_seen_ms }
    }

    pub(super) fn of_collections(
        &self,
        fault: CollectionFault,
        count: usize,
        examples: &[Load],
        all: &[Finding],
    ) -> Option<Draft> {
        let (first, which) = (examples.first()?, which(count, examples));
        let name = full_name(&first.database, &first.collection);
        let why = if first.error.is_empty() { ".".to_owned() } else { format!(": {}", ended(&first.error)) };
        let draft = match fault {
            CollectionFault::Unserved => self.unserved(&which, &format!("No replica of {name} answers{why}"), all),
            CollectionFault::Stale => degraded(COLLECTION_STALE, COLLECTIONS)
                .title(format!("Searches of {which} use old segments, so they may miss imported rows"))
                .cause(format!("A delegator of {name} has not switched to the new ones{why}"))
                .remedy(
                    "Wait while large segments load. If the cause names a node, read its log, and give it the CPU \
                     time or the memory that it lacks. If a node is missing, start it.",
                ),
            CollectionFault::Weakened => degraded(COLLECTION_DEGRADED, COLLECTIONS)
                .title(format!("Searches of {which} work, but a replica is missing or a load fails"))
                .cause(format!("{} of {} replicas of {name} answer{why}", first.answering(), first.replicas))
                .remedy("Start the missing nodes, or give them more memory: each replica needs nodes of its own."),
            CollectionFault::Loading => degraded(COLLECTION_LOADING, COLLECTIONS)
                .title(format!("The load of {which} is not complete, so searches are refused"))
                .cause(format!("The load of {name} is at {}%{why}", first.percent))
                .remedy("Wait while it advances. If it does not, start the missing nodes, or give them more memory."),
        };
        Some(draft.about(&first.database, &first.collection).command("load list").command_about("load explain", &[]))
    }

    fn unserved(&self, which: &str, why: &str, all: &[Finding]) -> Draft {
        let (draft, lost) = (unhealthy(COLLECTION_UNSERVED, COLLECTIONS), self.losses(WorkerRole::QueryNode, all));
        if lost.is_none_left {
            return draft
                .title(format!("No query node is left, so {which} cannot be searched"))
                .cause(lost.causes.join(" "))
                .remedy(
                    "Start that query node of Milvus again, or a new one (`milvus run querynode`). \
                     Roost then loads the collections on it by itself; no data is lost.",
                )
                .since(lost.last_seen_ms)
                .command("node list --role querynode");
        }
        let remedy = match has_lost_channels(all) {
            true => "Bring a streaming node back first: every search passes through one.",
            false => {
                "Roost loads the data on the other nodes by itself. If it does not advance, start more query nodes."
            }
        };
        let causes = [lost.causes, vec![why.to_owned()]].concat();
        draft.title(format!("Searches of {which} fail")).cause(causes.join(" ")).remedy(remedy).since(lost.last_seen_ms)
    }

    pub(super) fn of_channels(&self, count: usize, opening: usize, lost: usize, all: &[Finding]) -> Option<Draft> {
        if all
            .iter()
            .any(|one| matches!(one, Finding::Restore(RestoreFinding::Quarantine(_) | RestoreFinding::WalLoss(_))))
        {
            return None;
        }
        if lost == 0 {
            let draft = degraded(CHANNEL_UNSERVED, "channels")
                .title(format!("{opening} of {count} channels are being opened, so writes to them wait"))
                .cause("Their streaming nodes have not finished the recovery of the logs.")
                .remedy("This takes seconds. If it lasts, read the logs of those nodes, and check the message queue.");
            return Some(draft.command("channel list"));
        }
        let losses = self.losses(WorkerRole::StreamingNode, all);
        let (why, remedy) = match losses.is_none_left {
            true => ("No streaming node is left", "Start a streaming node of Milvus (`milvus run streamingnode`)."),
            false => ("A streaming node is missing", "If this lasts, look for frozen nodes and pinned channels."),
        };
        let causes = [losses.causes, vec![format!("{lost} of {count} channels have no streaming node.")]].concat();
        let draft = unhealthy(CHANNEL_UNSERVED, "channels")
            .title(format!("{why}, so inserts and deletes fail on {lost} of {count} channels"))
            .cause(causes.join(" "))
            .remedy(format!("Roost gives the channels to the nodes that run. {remedy}"))
            .since(losses.last_seen_ms);
        Some(draft.command("channel list").command("node list --role streamingnode"))
    }

    pub(super) fn no_data_node(&self, all: &[Finding]) -> Draft {
        let lost = self.losses(WorkerRole::DataNode, all);
        degraded(NO_DATA_NODE, "data nodes")
            .title("No data node is left, so indexes, compactions and imports wait")
            .cause(lost.causes.join(" "))
            .remedy("Start a data node of Milvus (`milvus run datanode`). The tasks then continue by themselves.")
            .since(lost.last_seen_ms)
            .command("task list --state waiting")
    }

    pub(super) fn of_worker(&self, roles: &[Worker], fault: &WorkerFault, all: &[Finding]) -> Option<Draft> {
        let worker = roles.first()?;
        let (id, has) = (worker.id.to_string(), |role| roles.iter().any(|one| does(one, role)));
        let subject = format!("{} {id}", noun(worker.role()));
        let is_a_cause = (has(WorkerRole::QueryNode) && has_fault(all, CollectionFault::Unserved))
            || (has(WorkerRole::StreamingNode) && has_lost_channels(all));
        let draft = match fault {
            WorkerFault::Silent { .. } if is_a_cause => return None,
            WorkerFault::Silent { error } => degraded(WORKER_DOWN, &subject)
                .title(format!("Milvus' {subject} does not answer, so its work waits"))
                .cause(sentence(&format!("{} does not answer: {error}", named(worker))))
                .remedy(
                    "Restart that process, or repair the network to it. When its session ends, others take its work.",
                )
                .since(self.roster.answered_ms.get(&worker.id).copied()),
            WorkerFault::Memory { percent } => degraded(WORKER_MEMORY, &subject)
                .title(format!("Milvus' {subject} is short of memory, so loads and writes may be refused"))
                .cause(sentence(&format!("{} uses {percent:.0}% of its memory", named(worker))))
                .remedy("Give it more memory, start another node of its kind, or release collections."),
            WorkerFault::Unsupported { complaint } => degraded(WORKER_VERSION, &subject)
                .title(format!("Milvus' {subject} has a version that Roost does not support"))
                .cause(sentence(complaint))
                .remedy("Replace it with a process of a supported version.")
                .since(Some(worker.registered_ms)),
            WorkerFault::Misnamed(found) => misnamed(Some(worker), found),
            WorkerFault::Draining => degraded(WORKER_WITHDRAWN, &subject)
                .title(format!("Milvus' {subject} is draining, and gives its work to the others"))
                .cause("It is stopping, or an operator has drained it.")
                .remedy("Stop it when it has no work left, or undo the drain.")
                .command_with("node drain --undo", &[&id]),
            WorkerFault::Frozen => degraded(WORKER_WITHDRAWN, &subject)
                .title(format!("Milvus' {subject} is frozen, and gets no new work"))
                .cause("An operator has frozen it.")
                .remedy("Undo that when its reason has passed.")
                .command_with("node freeze --undo", &[&id]),
        };
        Some(draft.command_with("node describe", &[&id]))
    }
}
