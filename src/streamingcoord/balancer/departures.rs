//! Waits for a previous owner that has lost its session without releasing the channel.
//!
//! If such a node is only cut off from Roost, it runs for another session TTL. Meanwhile it appends to a WAL without
//! fencing. On any WAL, its delegators take its own last message for the newest, and so answer strong queries without
//! the new owner's rows.

use std::collections::BTreeMap;
use std::io;
use std::time::{Duration, Instant};

use roost_milvus::nodes::exit::refuses_connections;
use roost_platform::process::backoff::Backoff;
use roost_state_machine::pb::store::{self, WorkerRole};
use roost_state_machine::state::{View, keyspace};
use tokio::time::{sleep, sleep_until};

use super::operation::{AssignOperation, NODE_RETRY_MAX, NODE_RETRY_MIN};
use crate::limits;

/// etcd's client looks once a second for overdue keep-alives. The rest is for the process to end.
const EXIT_MARGIN: Duration = Duration::from_secs(2);

/// The times by which streaming nodes without a session must have exited. Milvus asks for a lease that it could not
/// renew during one more TTL, and then exits.
pub struct ExitDeadlines {
    /// Sessions that this leader has never seen ended before this time.
    started: Instant,
    /// The TTL of each live session.
    ttls: BTreeMap<i64, Duration>,
    ended: BTreeMap<i64, Instant>,
}

impl ExitDeadlines {
    pub fn new(started: Instant) -> Self {
        ExitDeadlines { started, ttls: BTreeMap::new(), ended: BTreeMap::new() }
    }

    /// Notes the sessions that have begun or ended since the last call.
    pub fn update(&mut self, view: &View<'_>) -> io::Result<()> {
        let mut ttls = BTreeMap::new();
        for worker in view.workers()?.iter().filter(|worker| worker.role() == WorkerRole::StreamingNode) {
            let ttl_s = keyspace::lease(view.as_ref(), worker.lease)?.map_or(0, |lease| lease.granted_ttl_s);
            ttls.insert(worker.id, Duration::from_secs(ttl_s.unsigned_abs()));
        }
        self.set_live(ttls, Instant::now());
        Ok(())
    }

    fn set_live(&mut self, ttls: BTreeMap<i64, Duration>, now: Instant) {
        self.ended.retain(|_, deadline| *deadline > now);
        let gone = self.ttls.iter().filter(|(node, _)| !ttls.contains_key(*node));
        self.ended.extend(gone.map(|(node, ttl)| (*node, now + *ttl + EXIT_MARGIN)));
        self.ttls = ttls;
    }

    /// Returns `None` while the node has a session. An unknown node is taken to have the longest TTL of the live ones.
    fn get(&self, node: i64) -> Option<Instant> {
        let unknown = || self.started + self.ttls.values().copied().max().unwrap_or_default() + EXIT_MARGIN;
        (!self.ttls.contains_key(&node)).then(|| self.ended.get(&node).copied().unwrap_or_else(unknown))
    }
}

/// Returns the nodes that were given the channel since it was last opened, each with its latest term. The row's
/// `histories` lack those that have no session. `terms` must be sorted oldest first.
fn possible_holders(row: &store::PChannel, terms: Vec<store::PChannelTerm>) -> Vec<store::PChannelTerm> {
    let server_id = |past: &store::PChannelTerm| past.node.as_ref().map(|node| node.server_id);
    let mut holders = row.histories.clone();
    for past in terms.into_iter().rev().filter(|past| past.term < row.term) {
        let was_opened = past.assigned_ms > 0;
        if holders.iter().all(|other| server_id(other) != server_id(&past)) {
            holders.push(past);
        }
        if was_opened {
            break;
        }
    }
    holders
}

/// Whether proxies are told to search one of these collections at the node.
fn has_published_delegator(view: &View<'_>, collections: &[i64], node: i64) -> io::Result<bool> {
    for id in collections {
        let serving = view.serving(*id)?;
        if serving.replicas.iter().flat_map(|replica| &replica.delegators).any(|delegator| delegator.node == node) {
            return Ok(true);
        }
    }
    Ok(false)
}

impl AssignOperation {
    pub(super) fn possible_holders(&self) -> io::Result<Vec<store::PChannelTerm>> {
        Ok(possible_holders(&self.row, self.leader.view()?.pchannel_terms(&self.row.name)?))
    }

    /// Returns when a node without a session can do no more harm, and at once if it has a session.
    pub(super) async fn wait_for_departure(&self, past: &store::PChannelTerm) -> io::Result<()> {
        let node = past.node.clone().unwrap_or_default();
        let deadline = {
            let mut deadlines = self.exit_deadlines.lock();
            deadlines.update(&self.leader.view()?)?;
            deadlines.get(node.server_id)
        };
        let Some(deadline) = deadline.filter(|deadline| *deadline > Instant::now()) else { return Ok(()) };
        let is_fenced = self.supports_fencing();
        tokio::select! {
            () = sleep_until(deadline.into()) => Ok(()),
            result = self.wait_for_exit(&node) => result,
            () = self.wait_for_late_release(&node, past), if !is_fenced => Ok(()),
            result = self.wait_for_proxies(node.server_id), if is_fenced => result,
        }
    }

    /// Returns when nothing listens at the node's address, or another node does.
    async fn wait_for_exit(&self, node: &store::StreamingNode) -> io::Result<()> {
        let is_successor = |worker: &store::Worker| worker.address == node.address && worker.id != node.server_id;
        let mut backoff = Backoff::new(NODE_RETRY_MIN, NODE_RETRY_MAX);
        loop {
            let is_replaced = self.leader.view()?.workers()?.iter().any(is_successor);
            if is_replaced || refuses_connections(&node.address).await {
                return Ok(());
            }
            sleep(backoff.next_delay()).await;
        }
    }

    async fn wait_for_late_release(&self, node: &store::StreamingNode, past: &store::PChannelTerm) {
        let mut backoff = Backoff::new(NODE_RETRY_MIN, NODE_RETRY_MAX);
        while self.nodes.remove(node, self.past_info(past), self.timeout).await.is_err() {
            sleep(backoff.next_delay()).await;
        }
    }

    /// Returns when QueryCoord has withdrawn the node's delegators, and no proxy has them in its cache.
    async fn wait_for_proxies(&self, node: i64) -> io::Result<()> {
        let mut backoff = Backoff::new(NODE_RETRY_MIN, NODE_RETRY_MAX);
        loop {
            let is_published = has_published_delegator(&self.leader.view()?, &self.collections, node)?;
            let deadline = Instant::now() + limits::PROXY_ACK_TIMEOUT;
            if !is_published && self.proxies.wait_and_find_lagging(deadline).await.is_none() {
                return Ok(());
            }
            sleep(backoff.next_delay()).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use roost_raft::kv::{MemTables, Txn};
    use roost_state_machine::state::engine::tables::SERVINGS;

    use super::*;

    const TTL: Duration = Duration::from_secs(15);

    #[test]
    fn a_node_may_run_for_a_ttl_after_its_session() {
        let start = Instant::now();
        let mut deadlines = ExitDeadlines::new(start);
        deadlines.set_live(BTreeMap::from([(1, TTL * 2), (2, TTL)]), start);
        assert_eq!(deadlines.get(1), None);
        let ended = start + TTL * 10;
        for now in [ended, ended + TTL] {
            deadlines.set_live(BTreeMap::from([(2, TTL)]), now);
            assert_eq!(deadlines.get(1), Some(ended + TTL * 2 + EXIT_MARGIN));
        }
        assert_eq!(deadlines.get(3), Some(start + TTL + EXIT_MARGIN), "it ended under an earlier leader");
    }

    #[test]
    fn every_node_since_the_last_opening_may_hold_the_channel() {
        let term = |(term, server_id, assigned_ms)| {
            let node = Some(store::StreamingNode { server_id, ..Default::default() });
            store::PChannelTerm { term, node, assigned_ms, ..Default::default() }
        };
        let terms = [(2, 1, 10), (3, 2, 20), (4, 3, 0), (5, 4, 0), (6, 3, 0), (7, 5, 0)].map(term).to_vec();
        let row = store::PChannel { term: 7, histories: vec![term((5, 4, 0))], ..Default::default() };
        let held: Vec<i64> = possible_holders(&row, terms).iter().map(|past| past.term).collect();
        assert_eq!(held, [5, 6, 3]);
    }

    #[test]
    fn a_delegator_of_any_replica_counts_as_published() {
        let tables = MemTables::default();
        let mut txn = Txn::new(&tables);
        let replica = |node| {
            let delegators = vec![store::Delegator { node, ..Default::default() }];
            store::ServingReplica { delegators, ..Default::default() }
        };
        SERVINGS.put(&mut txn, &8, &store::Serving { replicas: vec![replica(1), replica(2)], ..Default::default() });
        let published = [1, 2, 3].map(|node| has_published_delegator(&View::new(&txn), &[7, 8], node).unwrap());
        assert_eq!(published, [true, true, false]);
    }
}
