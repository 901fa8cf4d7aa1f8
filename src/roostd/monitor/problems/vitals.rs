//! Problems derived from the members' `Vitals`: certificate expiry, voter count, elections and differing settings. They
//! do not affect `roostctl cluster health`, which scripts poll during rolling restarts.

use std::collections::BTreeSet;

use roost_state_machine::pb::admin::{ClusterStatusResponse, Vitals};

use super::draft::{ProblemDraft, degraded, join_list};
use super::{CALLERS_EVICTED, CERT_EXPIRING, FEW_VOTERS, FREQUENT_ELECTIONS, SETTINGS_DIFFER, voters};

/// These thresholds match the alerts RoostCertificateEnds and RoostLeaderChanges.
const CERTIFICATE_NOTICE_MS: u64 = 14 * DAY_MS;
const ELECTIONS_MAX: u32 = 4;
const DAY_MS: u64 = 86_400_000;

pub(super) fn drafts(cluster: &ClusterStatusResponse, now_ms: u64) -> Vec<ProblemDraft> {
    let statuses = cluster.reports.iter().filter_map(|report| report.status.as_ref());
    let nodes: Vec<(u64, &Vitals)> =
        statuses.filter_map(|status| Some((status.node_id, status.vitals.as_ref()?))).collect();
    let mut drafts: Vec<ProblemDraft> =
        nodes.iter().filter_map(|(node, vitals)| expiring_cert(*node, vitals, now_ms)).collect();
    drafts.extend(nodes.iter().filter(|(_, vitals)| vitals.evicts_callers).map(|(node, _)| evicted_callers(*node)));
    drafts.extend(
        [few_voters(&nodes, voters(cluster).count()), elections(&nodes), settings_drift(&nodes)].into_iter().flatten(),
    );
    drafts
}

fn expiring_cert(node: u64, vitals: &Vitals, now_ms: u64) -> Option<ProblemDraft> {
    let remaining_ms = vitals.certificate_ends_ms.saturating_sub(now_ms);
    (!vitals.certificate.is_empty() && remaining_ms < CERTIFICATE_NOTICE_MS).then(|| {
        degraded(CERT_EXPIRING, format!("node {node}"))
            .title(format!("A certificate of Roost node {node} expires soon, and connections will then fail"))
            .cause(format!("The one of {} has {} whole days left.", vitals.certificate, remaining_ms / DAY_MS))
            .remedy("Put a new certificate and its key into the same files. The node reads them without a restart.")
            .command("config show tls")
    })
}

fn evicted_callers(node: u64) -> ProblemDraft {
    degraded(CALLERS_EVICTED, format!("node {node}"))
        .title(format!("Roost node {node} has closed connections with calls in progress, so those calls have failed"))
        .cause("In the last five minutes its callers held more memory or connections than they may.")
        .remedy("Give the node more memory, or let the clients send fewer or smaller calls at once.")
        .command("config show node")
}

fn few_voters(nodes: &[(u64, &Vitals)], voters: usize) -> Option<ProblemDraft> {
    let expected = nodes.iter().map(|(_, vitals)| vitals.listed_nodes as usize).min()?;
    (1..expected).contains(&voters).then(|| {
        degraded(FEW_VOTERS, "cluster")
            .title(format!("Only {voters} of {expected} listed Roost nodes vote, so fewer failures stop the cluster"))
            .cause("The others of cluster.join have not joined since a recovery, or were removed.")
            .remedy("Start them with empty data directories. If they are gone for good, take them out of cluster.join.")
            .command("member list")
    })
}

fn elections(nodes: &[(u64, &Vitals)]) -> Option<ProblemDraft> {
    let count = nodes.iter().map(|(_, vitals)| vitals.recent_elections).max().filter(|count| *count > ELECTIONS_MAX)?;
    let draft = degraded(FREQUENT_ELECTIONS, "cluster")
        .title("The leader keeps changing, and calls wait for about a second each time")
        .cause(format!("There were {count} new leaders in the last 15 minutes."))
        .remedy("Look for restarts, slow disks, starved processors and lost packets. Or raise the election timeouts.");
    Some(draft.command("event list --kind leader"))
}

/// Compares only nodes of the same version, because different versions have different sets of settings.
fn settings_drift(nodes: &[(u64, &Vitals)]) -> Option<ProblemDraft> {
    let hashes: BTreeSet<(&str, &str)> =
        nodes.iter().filter_map(|(_, vitals)| vitals.settings_hash.split_once(' ')).collect();
    let versions: BTreeSet<&str> = hashes.iter().map(|(version, _)| *version).collect();
    (hashes.len() > versions.len()).then(|| {
        degraded(SETTINGS_DIFFER, "settings")
            .title("The Roost nodes have different settings, so the cluster acts differently after an election")
            .cause(format!(
                "The files of the nodes {} do not all agree.",
                join_list(nodes.iter().map(|(node, _)| node))
            ))
            .remedy("Give all nodes the same settings and keys of the object store, and restart those that differ.")
            .command("config diff")
    })
}
