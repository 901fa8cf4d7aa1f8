//! The checks that run after healing: the cluster is available, its nodes agree, and the history that clients recorded
//! during the epoch is valid.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use roost_state_machine::pb::admin::{AlarmDisarmRequest, AlarmListRequest};
use roost_state_machine::pb::etcd::api::RangeRequest;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use crate::check::order::Allocation;
use crate::check::{collection, ddl, hash, key, order, watch};
use crate::cluster::Cluster;
use crate::history::{Checker, Violation};
use crate::workload::{Epoch, NodeConn, WATCH_PREFIX, Workload, lock, read_key, write_key};

/// Time limit from healing until a write succeeds through each node. A failover takes only a second, but six programs
/// share the test machine's two cores.
pub const RECOVERY_TIMEOUT: Duration = Duration::from_secs(30);
pub const POLL_INTERVAL: Duration = Duration::from_millis(40);
/// Number of earlier allocations that each new epoch's allocations are checked against.
const ALLOCATIONS_KEPT: usize = 200_000;
/// Number of collections per epoch that are kept until the end of the run.
const COLLECTIONS_KEPT: usize = 3;

/// Drops run concurrently, because each waits for workers while clients keep creating collections.
const CONCURRENT_DROPS: usize = 12;
const DROP_TIMEOUT: Duration = Duration::from_secs(8);

/// The checker state and the statistics that carry over between epochs.
#[derive(Default)]
pub struct VerifyState {
    /// The possible values of each key of earlier epochs.
    final_values: BTreeMap<String, HashSet<Option<u64>>>,
    names: ddl::CreateOutcomes,
    timestamps: Vec<Allocation>,
    ids: Vec<Allocation>,
    /// Each watcher's events up to the previous epoch's end marker. A new epoch starts slightly before that marker.
    watch_events: HashMap<usize, Vec<watch::Event>>,
    pub operations: u64,
    pub open: u64,
    pub undecided: u64,
    pub events: u64,
    /// Number of messages that streaming nodes accepted.
    pub appends: u64,
    /// Number of acknowledged broadcasts, and the id up to which all broadcasts were checked.
    pub broadcasts: u64,
    pub checked_broadcast: u64,
    pub searches: u64,
    pub slowest_recovery: Duration,
}

/// Waits until a write through every node succeeds, and records how long that took.
pub async fn check_liveness(
    cluster: &mut Cluster,
    workload: &Workload,
    state: &mut VerifyState,
) -> anyhow::Result<Vec<Violation>> {
    let started = Instant::now();
    for slot in cluster.slots() {
        loop {
            disarm_nospace(cluster).await;
            if write_key(&workload.conn(slot), "alive", b"yes".to_vec()).await.is_some() {
                break;
            }
            if started.elapsed() > RECOVERY_TIMEOUT {
                let node = cluster.node(slot)?;
                let message = format!(
                    "node {} accepts no write {RECOVERY_TIMEOUT:?} after healing:\n{}",
                    node.id,
                    node.log_tail()
                );
                return Ok(vec![Checker::Liveness.violation(message)]);
            }
            sleep(POLL_INTERVAL).await;
        }
    }
    state.slowest_recovery = state.slowest_recovery.max(started.elapsed());
    Ok(Vec::new())
}

/// Clears the alarm of a disk that was full.
async fn disarm_nospace(cluster: &Cluster) {
    for slot in cluster.slots() {
        let mut admin = cluster.admin(slot);
        let Ok(Ok(list)) = timeout(Duration::from_secs(1), admin.alarm_list(AlarmListRequest {})).await else {
            continue;
        };
        if list.into_inner().alarms.iter().any(|alarm| alarm.kind == "NOSPACE") {
            let request = AlarmDisarmRequest { kind: "NOSPACE".into(), node_id: 0 };
            // The alarm is raised again if the disk is still full.
            let _ = timeout(Duration::from_secs(2), admin.alarm_disarm(request)).await;
        }
        return;
    }
}

/// Compares the state hashes of all nodes at their common indexes. Retries until a common index is at least as high as
/// every node's applied index at the start of the check.
pub async fn check_hashes(cluster: &mut Cluster) -> anyhow::Result<Vec<Violation>> {
    let slots = cluster.slots();
    let started = Instant::now();
    let mut min_index = 0;
    loop {
        let mut nodes: Vec<(String, hash::StateHashes)> = Vec::new();
        for slot in &slots {
            let Some(response) = cluster.hashes(*slot, min_index).await else { continue };
            let points = response.now.into_iter().chain(response.recent).map(|point| (point.index, point.hash));
            nodes.push((format!("place {slot}"), points.collect()));
        }
        let violations = hash::check_equal(&nodes);
        let common = if nodes.len() == slots.len() { hash::last_common_index(&nodes) } else { None };
        if !violations.is_empty() || min_index > 0 && common.is_some_and(|common| common >= min_index) {
            return Ok(violations);
        }
        if min_index == 0 {
            min_index = nodes.iter().filter_map(|(_, hashes)| hashes.keys().next_back().copied()).max().unwrap_or(0);
        }
        if started.elapsed() > RECOVERY_TIMEOUT {
            let newest: Vec<_> = nodes.iter().map(|(node, hashes)| (node, hashes.keys().next_back())).collect();
            let mut logs = String::new();
            for slot in slots {
                logs.push_str(&format!("\n{}", cluster.node(slot)?.log_tail()));
            }
            let message =
                format!("no common index from {min_index} on within {RECOVERY_TIMEOUT:?}; newest: {newest:?}{logs}");
            return Ok(vec![Checker::Hash.violation(message)]);
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Checks that no node has detected a difference between its state and the leader's, or a broken invariant.
pub async fn check_alarms(cluster: &Cluster) -> Vec<Violation> {
    let mut violations = Vec::new();
    for slot in cluster.slots() {
        let mut admin = cluster.admin(slot);
        if let Ok(Ok(list)) = timeout(Duration::from_secs(2), admin.alarm_list(AlarmListRequest {})).await {
            for alarm in list.into_inner().alarms {
                let checker = match alarm.kind.as_str() {
                    "CORRUPT" => Checker::Hash,
                    "INVARIANT" => Checker::Invariants,
                    _ => continue,
                };
                violations.push(checker.violation(format!("place {slot} raised {alarm:?}")));
            }
        }
    }
    violations
}

/// Reads every key of the epoch that just ended through every node, and adds the reads to its history.
pub async fn read_final_values(cluster: &Cluster, workload: &Workload, epoch: &Arc<Epoch>) {
    let keys: Vec<String> = lock(&epoch.keys).keys().cloned().collect();
    for key in keys {
        for slot in cluster.slots() {
            read_key(&workload.ctx, epoch, &workload.conn(slot), &key).await;
        }
    }
}

/// Writes an end marker for the epoch, and waits until every watcher has received it. Returns its revision.
pub async fn wait_for_watchers(cluster: &Cluster, workload: &Workload, epoch: u64) -> (i64, Vec<Violation>) {
    let started = Instant::now();
    let mut marker = None;
    loop {
        if marker.is_none() {
            for slot in cluster.slots() {
                marker = write_key(&workload.conn(slot), &format!("{WATCH_PREFIX}{epoch}/end"), b"end".to_vec()).await;
                if marker.is_some() {
                    break;
                }
            }
        }
        let Some(revision) = marker else {
            if started.elapsed() > RECOVERY_TIMEOUT {
                return (0, vec![Checker::Liveness.violation("could not write the watchers' mark")]);
            }
            continue;
        };
        let lagging: Vec<String> = workload
            .watchers
            .iter()
            .filter(|watcher| watcher.last_revision() < revision)
            .map(|watcher| format!("watcher {} at {}", watcher.number, watcher.last_revision()))
            .collect();
        if lagging.is_empty() {
            return (revision, Vec::new());
        }
        if started.elapsed() > RECOVERY_TIMEOUT {
            let message = format!("not at revision {revision} within {RECOVERY_TIMEOUT:?} after healing: {lagging:?}");
            return (revision, vec![Checker::Watch.violation(message)]);
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Returns, for each slot, the create-once collections (prefix `d`) that its node lists.
async fn list_collections(cluster: &Cluster, workload: &Workload) -> Vec<(usize, BTreeSet<String>)> {
    let mut all = Vec::new();
    for slot in cluster.slots() {
        for _ in 0..100 {
            if let Ok(names) = workload.conn(slot).milvus.names().await {
                all.push((slot, names.into_iter().filter(|name| name.starts_with('d')).collect()));
                break;
            }
            sleep(POLL_INTERVAL).await;
        }
    }
    all
}

/// Checks the collections of this and earlier epochs on every node, then drops most of this epoch's collections.
pub async fn check_collections(
    cluster: &Cluster,
    workload: &Workload,
    epoch: &Epoch,
    state: &mut VerifyState,
) -> Vec<Violation> {
    let names = std::mem::take(&mut *lock(&epoch.ddl));
    state.names.requested.extend(names.requested);
    state.names.rejected.extend(names.rejected);
    state.names.acknowledged.extend(names.acknowledged.iter().cloned());
    let mut violations = Vec::new();
    let next_prefix = format!("d{}_", epoch.number + 1);
    for (slot, mut listed) in list_collections(cluster, workload).await {
        // Ignore the collections of the next epoch, which has already started.
        listed.retain(|name| !name.starts_with(&next_prefix));
        violations.extend(ddl::check_listing(&state.names, &listed, &format!("place {slot}")));
    }
    let conn = workload.conn(cluster.slots()[0]);
    let dropped: Vec<String> = names.acknowledged.iter().skip(COLLECTIONS_KEPT).cloned().collect();
    state.names.acknowledged.retain(|name| !dropped.contains(name));
    state.names.rejected.extend(drop_collections(&conn, dropped).await);
    // This is only cleanup: the histories of these collections are complete.
    let finished: Vec<String> = lock(&epoch.collections).keys().cloned().collect();
    drop_collections(&conn, finished).await;
    violations
}

/// Drops collections, several concurrently. Returns those whose removal was acknowledged.
async fn drop_collections(conn: &NodeConn, names: Vec<String>) -> Vec<String> {
    let mut tasks = JoinSet::new();
    let mut dropped = Vec::new();
    for name in names {
        if tasks.len() == CONCURRENT_DROPS {
            dropped.extend(tasks.join_next().await.and_then(Result::ok).flatten());
        }
        let client = conn.milvus.clone();
        tasks.spawn(async move {
            let result = timeout(DROP_TIMEOUT, client.remove(&name)).await;
            matches!(result, Ok(Ok(()))).then_some(name)
        });
    }
    dropped.extend(tasks.join_all().await.into_iter().flatten());
    dropped
}

/// Runs all checks that need only the epoch's recorded history.
pub fn check_history(
    epoch: &Epoch,
    watch_events: Vec<(usize, Vec<watch::Event>)>,
    up_to: i64,
    state: &mut VerifyState,
) -> Vec<Violation> {
    state.operations += epoch.completed.load(Ordering::Relaxed);
    state.open += epoch.open.load(Ordering::Relaxed);
    let mut violations = Vec::new();
    for (key, calls) in lock(&epoch.keys).iter() {
        let (errors, decided) = key::check_linearizable(key, calls);
        violations.extend(errors);
        state.undecided += u64::from(!decided);
        let last = calls.iter().filter(|call| call.answer.is_some()).max_by_key(|call| call.called);
        if let Some(key::Output::Got(value)) = last.and_then(|call| call.output()) {
            state.final_values.insert(key.clone(), key::possible_final_values(calls, *value));
        }
    }
    for (name, calls) in lock(&epoch.collections).iter() {
        let (errors, decided) = collection::check_linearizable(name, calls);
        violations.extend(errors);
        state.undecided += u64::from(!decided);
    }
    let revisions = lock(&epoch.revisions);
    violations.extend(order::check_ascending(Checker::Revisions, &revisions));
    let writes: Vec<Allocation> = revisions.iter().filter(|alloc| alloc.count > 0).cloned().collect();
    violations.extend(order::check_unique(Checker::Revisions, &writes));
    violations.extend(check_allocations(Checker::Timestamps, &mut state.timestamps, &mut lock(&epoch.timestamps)));
    violations.extend(check_allocations(Checker::Ids, &mut state.ids, &mut lock(&epoch.ids)));
    let acked = lock(&epoch.writes);
    let watch_events: Vec<(String, Vec<watch::Event>)> = watch_events
        .into_iter()
        .map(|(number, events)| {
            state.events += events.len() as u64;
            let mut all = state.watch_events.insert(number, events.clone()).unwrap_or_default();
            all.extend(events);
            (number.to_string(), all)
        })
        .collect();
    for (watcher, events) in &watch_events {
        violations.extend(watch::check_ordered(watcher, events));
        violations.extend(watch::check_complete(watcher, events, &acked, up_to));
        violations.extend(watch::check_exactly_once(watcher, events));
    }
    if let Some((first, others)) = watch_events.split_first() {
        for other in others {
            violations.extend(watch::check_same((&first.0, &first.1), (&other.0, &other.1), up_to));
        }
    }
    violations
}

/// Checks new allocations against each other and against earlier ones.
fn check_allocations(checker: Checker, before: &mut Vec<Allocation>, new: &mut Vec<Allocation>) -> Vec<Violation> {
    before.append(new);
    let mut violations = order::check_unique(checker, before);
    if checker == Checker::Timestamps {
        violations.extend(order::check_ascending(checker, before));
    }
    before.drain(..before.len().saturating_sub(ALLOCATIONS_KEPT));
    violations
}

/// Checks at the end that every key of every epoch still has a possible value.
pub async fn check_final_values(cluster: &Cluster, workload: &Workload, state: &VerifyState) -> Vec<Violation> {
    let mut violations = Vec::new();
    for slot in cluster.slots() {
        let request = RangeRequest {
            key: WATCH_PREFIX.into(),
            range_end: vec![WATCH_PREFIX.as_bytes()[0] + 1],
            ..RangeRequest::default()
        };
        let Ok(Ok(response)) = timeout(RECOVERY_TIMEOUT, workload.conn(slot).kv.range(request)).await else {
            violations.push(Checker::Liveness.violation(format!("place {slot} did not answer at the end")));
            continue;
        };
        let parse = |value: &[u8]| std::str::from_utf8(value).ok().and_then(|text| text.parse::<u64>().ok());
        let values: HashMap<String, Option<u64>> = response
            .into_inner()
            .kvs
            .into_iter()
            .map(|row| (String::from_utf8_lossy(&row.key).into_owned(), parse(&row.value)))
            .collect();
        for (key, allowed) in &state.final_values {
            let actual = values.get(key).copied().flatten();
            if !allowed.contains(&actual) {
                let message = format!(
                    "key {key} holds {actual:?} at the end at place {slot}, but should hold one of {allowed:?}"
                );
                violations.push(Checker::Keys.violation(message));
            }
        }
    }
    violations
}
