//! The checks after the healing: the cluster is available and consistent, and there is an explanation for everything
//! that clients observed in an epoch.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use roost_core::pb::admin::{AlarmDisarmRequest, AlarmListRequest};
use roost_core::pb::etcd::api::RangeRequest;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use crate::check::order::Given;
use crate::check::{ddl, hash, key, name, order, watch};
use crate::cluster::Cluster;
use crate::history::{Checker, Violation};
use crate::load::{Epoch, Load, Through, WATCHED, lock, read, write};

/// Time limit between the healing and a write through each node. A fail-over takes a second; the machine has two cores
/// for six programs.
pub const ALIVE_IN: Duration = Duration::from_secs(30);
pub const ASK_EVERY: Duration = Duration::from_millis(40);
/// Number of earlier numbers that are compared with those of each new epoch.
const KEPT_NUMBERS: usize = 200_000;
/// Number of names of each epoch that are kept until the end of the run.
const KEPT_NAMES: usize = 3;

/// Each removal waits for nodes, and clients continue to create names in the meantime.
const REMOVED_AT_ONCE: usize = 12;
const REMOVAL: Duration = Duration::from_secs(8);

/// The state that is kept from epoch to epoch.
#[derive(Default)]
pub struct Memory {
    /// The possible values of each key of earlier epochs.
    ends: BTreeMap<String, HashSet<Option<u64>>>,
    names: ddl::Names,
    timestamps: Vec<Given>,
    ids: Vec<Given>,
    /// The events of each watcher up to the mark of the previous epoch. A new epoch begins a little before that mark.
    watched: HashMap<usize, Vec<watch::Event>>,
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
    pub slowest: Duration,
}

/// Waits until a write through every node succeeds, and records how long that took.
pub async fn alive(cluster: &mut Cluster, load: &Load, memory: &mut Memory) -> anyhow::Result<Vec<Violation>> {
    let began = Instant::now();
    for place in cluster.places() {
        loop {
            disarm(cluster).await;
            if write(&load.through(place), "alive", b"yes".to_vec()).await.is_some() {
                break;
            }
            if began.elapsed() > ALIVE_IN {
                let node = cluster.node(place)?;
                let what =
                    format!("node {} accepts no write {ALIVE_IN:?} after healing:\n{}", node.id, node.log_tail());
                return Ok(vec![Checker::Liveness.found(what)]);
            }
            sleep(ASK_EVERY).await;
        }
    }
    memory.slowest = memory.slowest.max(began.elapsed());
    Ok(Vec::new())
}

/// Clears the alarm of a disk that was full.
async fn disarm(cluster: &Cluster) {
    for place in cluster.places() {
        let mut admin = cluster.admin(place);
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

/// Compares the state hashes of all nodes at their common indexes. One of these must not be older than any node's
/// applied index at the beginning of the comparison.
pub async fn equal_hashes(cluster: &mut Cluster) -> anyhow::Result<Vec<Violation>> {
    let places = cluster.places();
    let began = Instant::now();
    let mut least = 0;
    loop {
        let mut nodes: Vec<(String, hash::Hashes)> = Vec::new();
        for place in &places {
            let Some(answer) = cluster.hashes(*place, least).await else { continue };
            let points = answer.now.into_iter().chain(answer.recent).map(|point| (point.index, point.hash));
            nodes.push((format!("place {place}"), points.collect()));
        }
        let found = hash::equal(&nodes);
        let common = if nodes.len() == places.len() { hash::common(&nodes) } else { None };
        if !found.is_empty() || least > 0 && common.is_some_and(|common| common >= least) {
            return Ok(found);
        }
        if least == 0 {
            least = nodes.iter().filter_map(|(_, hashes)| hashes.keys().next_back().copied()).max().unwrap_or(0);
        }
        if began.elapsed() > ALIVE_IN {
            let newest: Vec<_> = nodes.iter().map(|(node, hashes)| (node, hashes.keys().next_back())).collect();
            let mut logs = String::new();
            for place in places {
                logs.push_str(&format!("\n{}", cluster.node(place)?.log_tail()));
            }
            let what = format!("no common index from {least} on within {ALIVE_IN:?}; newest: {newest:?}{logs}");
            return Ok(vec![Checker::Hash.found(what)]);
        }
        sleep(ASK_EVERY).await;
    }
}

/// Checks that no node has detected a difference between its state and the leader's, or a broken invariant.
pub async fn no_alarm(cluster: &Cluster) -> Vec<Violation> {
    let mut found = Vec::new();
    for place in cluster.places() {
        let mut admin = cluster.admin(place);
        if let Ok(Ok(list)) = timeout(Duration::from_secs(2), admin.alarm_list(AlarmListRequest {})).await {
            for alarm in list.into_inner().alarms {
                let checker = match alarm.kind.as_str() {
                    "CORRUPT" => Checker::Hash,
                    "INVARIANT" => Checker::Invariants,
                    _ => continue,
                };
                found.push(checker.found(format!("place {place} raised {alarm:?}")));
            }
        }
    }
    found
}

/// Reads every key of an epoch that has just ended, while its record is still open.
pub async fn last_reads(cluster: &Cluster, load: &Load, epoch: &Arc<Epoch>) {
    let keys: Vec<String> = lock(&epoch.keys).keys().cloned().collect();
    for key in keys {
        for place in cluster.places() {
            read(&load.shared, epoch, &load.through(place), &key).await;
        }
    }
}

/// Waits until every watcher has received a write that follows everything in the epoch. Returns the revision of that
/// write.
pub async fn watchers_arrive(cluster: &Cluster, load: &Load, epoch: u64) -> (i64, Vec<Violation>) {
    let began = Instant::now();
    let mut marker = None;
    loop {
        if marker.is_none() {
            for place in cluster.places() {
                marker = write(&load.through(place), &format!("{WATCHED}{epoch}/end"), b"end".to_vec()).await;
                if marker.is_some() {
                    break;
                }
            }
        }
        let Some(revision) = marker else {
            if began.elapsed() > ALIVE_IN {
                return (0, vec![Checker::Liveness.found("could not write the watchers' mark")]);
            }
            continue;
        };
        let behind: Vec<String> = load
            .watchers
            .iter()
            .filter(|watcher| watcher.seen() < revision)
            .map(|watcher| format!("watcher {} at {}", watcher.number, watcher.seen()))
            .collect();
        if behind.is_empty() {
            return (revision, Vec::new());
        }
        if began.elapsed() > ALIVE_IN {
            let what = format!("not at revision {revision} within {ALIVE_IN:?} after healing: {behind:?}");
            return (revision, vec![Checker::Watch.found(what)]);
        }
        sleep(ASK_EVERY).await;
    }
}

/// Returns the collections in a node's list that are created only once.
async fn listed(cluster: &Cluster, load: &Load) -> Vec<(usize, BTreeSet<String>)> {
    let mut all = Vec::new();
    for place in cluster.places() {
        for _ in 0..100 {
            if let Ok(names) = load.through(place).milvus.names().await {
                all.push((place, names.into_iter().filter(|name| name.starts_with('d')).collect()));
                break;
            }
            sleep(ASK_EVERY).await;
        }
    }
    all
}

/// Checks the names of this epoch and of earlier ones on every node, then drops most names of this epoch.
pub async fn names(cluster: &Cluster, load: &Load, epoch: &Epoch, memory: &mut Memory) -> Vec<Violation> {
    let names = std::mem::take(&mut *lock(&epoch.ddl));
    memory.names.requested.extend(names.requested);
    memory.names.rejected.extend(names.rejected);
    memory.names.acknowledged.extend(names.acknowledged.iter().cloned());
    let mut found = Vec::new();
    let newer = format!("d{}_", epoch.number + 1);
    for (place, mut shown) in listed(cluster, load).await {
        // The next epoch has begun.
        shown.retain(|name| !name.starts_with(&newer));
        found.extend(ddl::listed(&memory.names, &shown, &format!("place {place}")));
    }
    let through = load.through(cluster.places()[0]);
    let dropped: Vec<String> = names.acknowledged.iter().skip(KEPT_NAMES).cloned().collect();
    memory.names.acknowledged.retain(|name| !dropped.contains(name));
    memory.names.rejected.extend(remove(&through, dropped).await);
    // This only tidies up: their histories have ended.
    let over: Vec<String> = lock(&epoch.names).keys().cloned().collect();
    remove(&through, over).await;
    found
}

/// Drops collections, several concurrently. Returns those whose removal was acknowledged.
async fn remove(through: &Through, names: Vec<String>) -> Vec<String> {
    let (mut removing, mut gone) = (JoinSet::new(), Vec::new());
    for name in names {
        if removing.len() == REMOVED_AT_ONCE {
            gone.extend(removing.join_next().await.and_then(Result::ok).flatten());
        }
        let client = through.milvus.clone();
        removing.spawn(async move {
            let removed = timeout(REMOVAL, client.remove(&name)).await;
            matches!(removed, Ok(Ok(()))).then_some(name)
        });
    }
    gone.extend(removing.join_all().await.into_iter().flatten());
    gone
}

/// Runs all checks that need only the record of one epoch.
pub fn history(
    epoch: &Epoch,
    watched: Vec<(usize, Vec<watch::Event>)>,
    upto: i64,
    memory: &mut Memory,
) -> Vec<Violation> {
    memory.operations += epoch.answered.load(Ordering::Relaxed);
    memory.open += epoch.open.load(Ordering::Relaxed);
    let mut found = Vec::new();
    for (key, calls) in lock(&epoch.keys).iter() {
        let (wrong, decided) = key::linearizable(key, calls);
        found.extend(wrong);
        memory.undecided += u64::from(!decided);
        let last = calls.iter().filter(|call| call.answer.is_some()).max_by_key(|call| call.called);
        if let Some(key::Output::Got(value)) = last.and_then(|call| call.output()) {
            memory.ends.insert(key.clone(), key::possible_ends(calls, *value));
        }
    }
    for (name, calls) in lock(&epoch.names).iter() {
        let (wrong, decided) = name::linearizable(name, calls);
        found.extend(wrong);
        memory.undecided += u64::from(!decided);
    }
    let revisions = lock(&epoch.revisions);
    found.extend(order::ascending(Checker::Revisions, &revisions));
    let writes: Vec<Given> = revisions.iter().filter(|given| given.count > 0).cloned().collect();
    found.extend(order::unique(Checker::Revisions, &writes));
    found.extend(numbers(Checker::Timestamps, &mut memory.timestamps, &mut lock(&epoch.timestamps)));
    found.extend(numbers(Checker::Ids, &mut memory.ids, &mut lock(&epoch.ids)));
    let written = lock(&epoch.written);
    let watched: Vec<(String, Vec<watch::Event>)> = watched
        .into_iter()
        .map(|(number, events)| {
            memory.events += events.len() as u64;
            let mut all = memory.watched.insert(number, events.clone()).unwrap_or_default();
            all.extend(events);
            (number.to_string(), all)
        })
        .collect();
    for (by, events) in &watched {
        found.extend(watch::ordered(by, events));
        found.extend(watch::complete(by, events, &written, upto));
        found.extend(watch::once(by, events));
    }
    if let Some((first, others)) = watched.split_first() {
        for other in others {
            found.extend(watch::same((&first.0, &first.1), (&other.0, &other.1), upto));
        }
    }
    found
}

/// Compares new numbers with one another and with earlier ones.
fn numbers(checker: Checker, before: &mut Vec<Given>, new: &mut Vec<Given>) -> Vec<Violation> {
    before.append(new);
    let mut found = order::unique(checker, before);
    if checker == Checker::Timestamps {
        found.extend(order::ascending(checker, before));
    }
    before.drain(..before.len().saturating_sub(KEPT_NUMBERS));
    found
}

/// Checks at the end that every key of every epoch still has a possible value.
pub async fn all_keys(cluster: &Cluster, load: &Load, memory: &Memory) -> Vec<Violation> {
    let mut found = Vec::new();
    for place in cluster.places() {
        let request =
            RangeRequest { key: WATCHED.into(), range_end: vec![WATCHED.as_bytes()[0] + 1], ..RangeRequest::default() };
        let Ok(Ok(answer)) = timeout(ALIVE_IN, load.through(place).kv.range(request)).await else {
            found.push(Checker::Liveness.found(format!("place {place} did not answer at the end")));
            continue;
        };
        let number = |value: &[u8]| std::str::from_utf8(value).ok().and_then(|text| text.parse::<u64>().ok());
        let there: HashMap<String, Option<u64>> = answer
            .into_inner()
            .kvs
            .into_iter()
            .map(|row| (String::from_utf8_lossy(&row.key).into_owned(), number(&row.value)))
            .collect();
        for (key, may) in &memory.ends {
            let holds = there.get(key).copied().flatten();
            if !may.contains(&holds) {
                let what =
                    format!("key {key} holds {holds:?} at the end at place {place}, but should hold one of {may:?}");
                found.push(Checker::Keys.found(what));
            }
        }
    }
    found
}
