//! Snapshots and plans of small clusters.

mod interface;

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use roost_cluster::loads::WorkerLoads;
use roost_config as config;
use roost_raft::kv::{MemTables, Txn};
use roost_state_machine::pb::store::{self, PChannelState, WorkerCapacity, WorkerRole};
use roost_state_machine::state::View;
use roost_state_machine::state::engine::tables::{PCHANNEL_ROWS, WORKERS};

use super::channel_collections::ChannelCollections;
use super::failures::FailureTracker;
use super::interceptor::{Intended, Interceptor, InterceptorChain};
use super::operation::Outcome;
use super::planning::review_plan;
use super::previous_owners::PreviousOwners;
use super::snapshot::{ClusterSnapshot, SnapshotContext};
use crate::limits;
use crate::policy::{Move, Plan};

/// Node 1 owns `a`, node 2 is opening `b`, and `c` has no owner.
struct Cluster {
    tables: MemTables,
    failures: FailureTracker,
    running: BTreeSet<(String, i64)>,
    config: config::StreamingConfig,
    force: bool,
    now: Instant,
}

const NOW_MS: u64 = 1_000_000;

impl Cluster {
    fn new() -> Self {
        let mut cluster = Cluster {
            tables: MemTables::default(),
            failures: FailureTracker::default(),
            running: BTreeSet::from([("b".to_owned(), 3)]),
            config: config::StreamingConfig::default(),
            force: false,
            now: Instant::now(),
        };
        cluster.write(|txn| {
            for id in 1..=3 {
                put_worker(txn, &worker(id));
            }
            put_channel(txn, "a", 2, 1, PChannelState::Assigned);
            put_channel(txn, "b", 3, 2, PChannelState::Assigning);
            put_channel(txn, "c", 4, 2, PChannelState::Unavailable);
        });
        cluster
    }

    fn write(&mut self, with: impl FnOnce(&mut Txn<'_>)) {
        let mut txn = Txn::new(&self.tables);
        with(&mut txn);
        let rows = txn.into_rows();
        self.tables.commit(rows);
    }

    fn snapshot(&self) -> ClusterSnapshot {
        let running = |name: &str, term: i64| self.running.contains(&(name.to_owned(), term));
        let known = SnapshotContext {
            exited: &std::collections::BTreeSet::new(),
            collections: &ChannelCollections::default(),
            failures: &self.failures,
            prev_owners: &PreviousOwners::default(),
            is_running: &running,
            lagging: &BTreeSet::new(),
            loads: &WorkerLoads::default(),
            config: &self.config,
            now_ms: NOW_MS,
            now: self.now,
            force: self.force,
        };
        let view = View::new(&self.tables);
        ClusterSnapshot::build(&view, view.pchannels().unwrap(), &known).unwrap()
    }

    fn owners(&self) -> Vec<Option<i64>> {
        self.snapshot().view.channels.iter().map(|channel| channel.owner).collect()
    }

    fn frozen(&self) -> Vec<i64> {
        self.snapshot().view.nodes.iter().filter(|node| node.frozen).map(|node| node.id).collect()
    }
}

fn worker(id: i64) -> store::Worker {
    store::Worker { id, role: WorkerRole::StreamingNode.into(), address: format!("n{id}:1"), ..Default::default() }
}

fn put_worker(txn: &mut Txn<'_>, worker: &store::Worker) {
    WORKERS.put(txn, &(worker.id, WorkerRole::StreamingNode as u8), worker);
}

fn put_channel(txn: &mut Txn<'_>, name: &str, term: i64, node: i64, state: PChannelState) {
    let row = store::PChannel {
        name: name.to_owned(),
        term,
        node: Some(store::StreamingNode { server_id: node, address: format!("n{node}:1") }),
        state: state.into(),
        last_assigned_ms: NOW_MS - 1000,
        ..Default::default()
    };
    PCHANNEL_ROWS.put(txn, &name.to_owned(), &row);
}

#[test]
fn only_nodes_of_the_primary_group_keep_channels_or_else_those_of_the_largest() {
    let mut cluster = Cluster::new();
    let labels = [("RESOURCE_GROUP".to_owned(), "logs".to_owned())].into();
    cluster.write(|txn| put_worker(txn, &store::Worker { labels, ..worker(3) }));
    for (primary, expected) in [("", vec![]), ("logs", vec![1, 2]), ("missing", vec![3])] {
        cluster.config.primary_resource_group = primary.into();
        let nodes = cluster.snapshot().view.nodes;
        let draining: Vec<i64> = nodes.iter().filter(|node| node.draining).map(|node| node.id).collect();
        assert_eq!(draining, expected, "{primary}");
    }
}

#[test]
fn the_settings_can_turn_the_balance_off() {
    let mut cluster = Cluster::new();
    cluster.write(|txn| put_channel(txn, "b", 3, 2, PChannelState::Assigned));
    assert!(cluster.snapshot().settings.allow_rebalance);
    cluster.config.auto_balance = false;
    assert!(!cluster.snapshot().settings.allow_rebalance);
}

#[test]
fn an_assigned_channel_has_an_owner_until_its_retry_is_due() {
    let mut cluster = Cluster::new();
    assert_eq!(cluster.owners(), [Some(1), Some(2), None]);
    assert_eq!(cluster.snapshot().no_rebalance.as_deref(), Some("1 channels are being assigned"));
    cluster.running.clear();
    cluster.failures.record_failure("b", 2, cluster.now, "no");
    assert_eq!(cluster.owners(), [Some(1), Some(2), None], "it waits for the next attempt");
    cluster.now += limits::ASSIGN_RETRY_MIN;
    assert_eq!(cluster.owners(), [Some(1), None, None]);
    // The channels of a dead node have no owner.
    cluster.write(|txn| WORKERS.delete(txn, &(1, WorkerRole::StreamingNode as u8)));
    assert_eq!(cluster.owners(), [None, None, None]);
}

#[test]
fn unreachable_nodes_get_no_channels_unless_all_are_unreachable() {
    let mut cluster = Cluster::new();
    cluster.failures.record_unreachable(1, cluster.now, "gone");
    cluster.failures.record_unreachable(2, cluster.now, "gone");
    assert_eq!(cluster.frozen(), [1, 2]);
    assert_eq!(cluster.snapshot().suspects.get(&2).map(String::as_str), Some("gone"));
    cluster.write(|txn| put_worker(txn, &store::Worker { frozen: true, ..worker(3) }));
    assert_eq!(cluster.frozen(), [3], "only what an operator ordered: one of the others may answer again");
    cluster.now += limits::NODE_BACKOFF_MIN;
    assert_eq!(cluster.frozen(), [3]);
}

#[test]
fn recent_channels_stay_and_nodes_are_weighted_by_capacity() {
    let mut cluster = Cluster::new();
    let movable =
        |cluster: &Cluster| cluster.snapshot().view.channels.iter().map(|one| one.movable).collect::<Vec<_>>();
    assert_eq!(movable(&cluster), [false, false, false], "it was assigned a second ago");
    cluster.force = true;
    assert_eq!(movable(&cluster), [true, false, false]);
    let capacity = |cpu_millis, memory_bytes| WorkerCapacity { cpu_millis, memory_bytes, ..Default::default() };
    cluster.write(|txn| {
        put_worker(txn, &store::Worker { capacity: Some(capacity(3000, 100)), ..worker(1) });
        put_worker(txn, &store::Worker { capacity: Some(capacity(1000, 300)), ..worker(2) });
    });
    let weights: Vec<f64> = cluster.snapshot().view.nodes.iter().map(|node| node.weight).collect();
    assert_eq!(weights, [1.0, 1.0, 1.0], "three times the one, a third of the other; the last one reports nothing");
    cluster.write(|txn| put_worker(txn, &store::Worker { capacity: Some(capacity(3000, 0)), ..worker(1) }));
    let weights: Vec<f64> = cluster.snapshot().view.nodes.iter().map(|node| node.weight).collect();
    assert_eq!(weights, [1.5, 0.75, 1.0]);
}

struct Veto;

impl Interceptor for Veto {
    fn name(&self) -> &'static str {
        "veto"
    }

    fn before(&self, intended: &Intended, _: bool) -> Result<(), String> {
        if intended.for_balance { Err("not today".into()) } else { Ok(()) }
    }

    fn after(&self, _: &str, _: i64, _: i64, _: &Outcome, _: Duration) {}
}

fn new_move(channel: &str, from: Option<i64>, to: i64) -> Move {
    Move { channel: channel.into(), from, to, reason: "test".into() }
}

/// Otherwise the channel would move back and forth, and each time its owner would have to release it.
#[test]
fn a_pin_to_a_rejecting_node_is_ignored_for_a_while() {
    let mut cluster = Cluster::new();
    cluster.write(|txn| {
        let mut row = PCHANNEL_ROWS.get(txn, &"a".to_owned()).unwrap().unwrap();
        row.pinned = 3;
        PCHANNEL_ROWS.put(txn, &"a".to_owned(), &row);
    });
    let pinned = |cluster: &Cluster| cluster.snapshot().view.channels[0].pinned;
    assert_eq!(pinned(&cluster), Some(3));
    cluster.failures.record_failure("a", 3, cluster.now, "no");
    cluster.failures.record_success("a", cluster.now);
    assert_eq!(pinned(&cluster), None, "also when another has taken it");
    cluster.now += limits::NODE_BACKOFF_MIN;
    assert_eq!(pinned(&cluster), Some(3));
}

#[test]
fn rejecting_nodes_are_avoided_and_vetoes_hold() {
    let mut cluster = Cluster::new();
    cluster.failures.record_failure("c", 1, cluster.now, "no");
    let waits = Plan { moves: vec![new_move("c", None, 1)], ..Plan::default() };
    let interceptors = InterceptorChain::default();
    let waiting = review_plan("test", waits, cluster.snapshot(), &cluster.failures, &interceptors, cluster.now, false);
    assert!(waiting.assignments().is_empty());
    assert_eq!(waiting.plan.notes, ["1 channels wait before they are assigned again"]);
    cluster.now += limits::ASSIGN_RETRY_MIN;
    let plan = Plan { moves: vec![new_move("a", Some(1), 2), new_move("c", None, 1)], ..Plan::default() };
    let interceptors = InterceptorChain(vec![std::sync::Arc::new(Veto)]);
    let planned = review_plan("test", plan, cluster.snapshot(), &cluster.failures, &interceptors, cluster.now, false);
    assert_eq!(planned.plan.moves[1].to, 3, "node 2 will have two");
    assert!(planned.plan.moves[1].reason.contains("node 1 did not take it: no"));
    assert_eq!(planned.vetoes, BTreeMap::from([("a".to_owned(), "veto: not today".to_owned())]));
    let assignments: Vec<_> =
        planned.assignments().into_iter().map(|order| (order.name, order.term, order.node)).collect();
    assert_eq!(assignments, [("c".to_owned(), 4, 3)]);
    let shown = super::report::to_proto(&planned);
    let counts: Vec<_> = shown.nodes.iter().map(|node| (node.channels_before, node.channels_after)).collect();
    assert_eq!(counts, [(1, 1), (1, 1), (0, 1)], "what is vetoed stays");
    assert_eq!(shown.moves[0].veto, "veto: not today");
}

#[test]
fn a_channel_stays_while_the_better_node_rejects_it() {
    let mut cluster = Cluster::new();
    cluster.failures.record_failure("a", 3, cluster.now, "no");
    cluster.failures.record_success("a", cluster.now);
    let plan = Plan { moves: vec![new_move("a", Some(1), 3)], ..Plan::default() };
    let interceptors = InterceptorChain::default();
    let planned = review_plan("test", plan, cluster.snapshot(), &cluster.failures, &interceptors, cluster.now, false);
    assert_eq!(planned.plan.moves, []);
    assert_eq!(cluster.failures.next_retry_at(cluster.now), Some(cluster.now + limits::NODE_BACKOFF_MIN));
}
