//! Periodic health checks of streaming nodes. They show whether a node answers, how far its logs lag, and whether it
//! has the channels assigned to it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use roost_core::nodes::streaming::{NodeError, Nodes};
use roost_core::pb::store::{self, PChannelState};
use roost_core::pb::streaming::streaming_node_wal_metrics::Metrics;
use roost_core::pb::streaming::{PChannelInfo, StreamingNodeMetrics};
use roost_core::state::physical_ms;
use tokio::task::JoinSet;

/// The result of one health check.
pub struct Answer {
    pub node: store::StreamingNode,
    pub result: Result<StreamingNodeMetrics, NodeError>,
    /// The channels, with their terms, that the node had when the request was sent.
    given: BTreeMap<String, i64>,
}

/// The health checks in flight, and the results of previous ones.
#[derive(Default)]
pub struct Health {
    open: JoinSet<Answer>,
    silent: BTreeSet<i64>,
    lagging: BTreeSet<String>,
    /// Channels, with their terms, that were missing in their node's last answer.
    missed: BTreeMap<String, i64>,
}

/// The corrections that follow from an answer.
#[derive(Debug, Default, PartialEq)]
pub struct Findings {
    /// The node has not reported these channels twice in a row, so it does not serve them.
    pub lost: Vec<(String, i64)>,
    /// The node holds these channels under past terms.
    pub stale: Vec<PChannelInfo>,
}

impl Health {
    /// Sends a health check to every node, unless earlier ones are still in flight.
    pub fn ask(&mut self, nodes: &Arc<Nodes>, workers: &BTreeMap<i64, store::Worker>, rows: &[store::PChannel]) {
        if !self.open.is_empty() {
            return;
        }
        self.silent.retain(|node| workers.contains_key(node));
        for worker in workers.values() {
            let node = store::StreamingNode { server_id: worker.id, address: worker.address.clone() };
            let has =
                |row: &&store::PChannel| row.state() == PChannelState::Assigned && row.node.as_ref() == Some(&node);
            let given = rows.iter().filter(has).map(|row| (row.name.clone(), row.term)).collect();
            let nodes = nodes.clone();
            self.open.spawn(async move {
                let result = nodes.status(&node).await;
                Answer { node, result, given }
            });
        }
    }

    /// Returns the next answer. Pends forever if there are no checks in flight.
    pub async fn answer(&mut self) -> Answer {
        loop {
            match self.open.join_next().await {
                Some(Ok(answer)) => return answer,
                Some(Err(error)) => tracing::error!(%error, "a health check was aborted"),
                None => return std::future::pending().await,
            }
        }
    }

    /// Evaluates an answer. `rows` contains the current channels, sorted by name.
    pub fn take(&mut self, answer: &Answer, rows: &[store::PChannel], lag_ms_max: u64) -> Findings {
        let id = answer.node.server_id;
        let Ok(metrics) = &answer.result else {
            self.silent.insert(id);
            return Findings::default();
        };
        self.silent.remove(&id);
        let mut findings = Findings::default();
        let mut named = BTreeMap::new();
        for wal in &metrics.wals {
            let Some(info) = &wal.info else { continue };
            named.insert(info.name.as_str(), info.term);
            // A node that reports no metrics has nothing to recover.
            let lag = match &wal.metrics {
                Some(Metrics::Rw(rw)) => {
                    physical_ms(rw.mvcc_time_tick).saturating_sub(physical_ms(rw.recovery_time_tick))
                }
                _ => 0,
            };
            match lag > lag_ms_max {
                true => _ = self.lagging.insert(info.name.clone()),
                false => _ = self.lagging.remove(&info.name),
            }
            let place = rows.binary_search_by(|row| row.name.as_str().cmp(&info.name));
            let row = place.ok().and_then(|place| rows.get(place));
            if row.is_some_and(|row| row.term > info.term && !is_removing(row, id)) {
                findings.stale.push(info.clone());
            }
        }
        for (channel, term) in &answer.given {
            if named.get(channel.as_str()) == Some(term) {
                self.missed.remove(channel);
            } else if self.missed.insert(channel.clone(), *term) == Some(*term) {
                self.missed.remove(channel);
                findings.lost.push((channel.clone(), *term));
            }
        }
        findings
    }

    pub fn lagging(&self) -> &BTreeSet<String> {
        &self.lagging
    }

    /// Returns how many nodes did not answer the last check.
    pub fn silent(&self) -> usize {
        self.silent.len()
    }
}

/// Whether the node is being asked to release the channel.
fn is_removing(row: &store::PChannel, node: i64) -> bool {
    row.histories.iter().any(|past| past.node.as_ref().is_some_and(|old| old.server_id == node))
}

#[cfg(test)]
mod tests {
    use roost_core::pb::streaming::{StreamingNodeRwwalMetrics, StreamingNodeWalMetrics};

    use super::*;

    fn node(id: i64) -> store::StreamingNode {
        store::StreamingNode { server_id: id, address: format!("n{id}:1") }
    }

    fn row(name: &str, term: i64, owner: i64) -> store::PChannel {
        let state = PChannelState::Assigned.into();
        store::PChannel { name: name.into(), term, node: Some(node(owner)), state, ..Default::default() }
    }

    /// Returns the answer of node 1 when it has these channels under these terms, with `lag_ms` of log to recover.
    fn answer(rows: &[store::PChannel], has: &[(&str, i64)], lag_ms: u64) -> Answer {
        let wal = |(name, term): &(&str, i64)| StreamingNodeWalMetrics {
            info: Some(PChannelInfo { name: name.to_string(), term: *term, access_mode: 0 }),
            metrics: Some(Metrics::Rw(StreamingNodeRwwalMetrics {
                mvcc_time_tick: (5000 + lag_ms) << 18,
                recovery_time_tick: 5000 << 18,
            })),
        };
        let given = rows.iter().filter(|row| row.node == Some(node(1))).map(|row| (row.name.clone(), row.term));
        let result = Ok(StreamingNodeMetrics { wals: has.iter().map(wal).collect() });
        Answer { node: node(1), result, given: given.collect() }
    }

    #[test]
    fn missing_channels_are_lost_the_second_time_and_stale_ones_removed() {
        let mut health = Health::default();
        let rows = [row("a", 3, 1), row("b", 4, 1), row("c", 9, 2)];
        let result = answer(&rows, &[("a", 3), ("c", 8)], 0);
        let first = health.take(&result, &rows, 1000);
        assert_eq!(first.lost, []);
        assert_eq!(first.stale.iter().map(|info| (info.name.as_str(), info.term)).collect::<Vec<_>>(), [("c", 8)]);
        assert_eq!(health.take(&result, &rows, 1000).lost, [("b".to_owned(), 4)]);
        assert_eq!(health.take(&result, &rows, 1000).lost, [], "it is reported once, and then counted from zero");
        health.take(&answer(&rows, &[("a", 3), ("b", 4)], 0), &rows, 1000);
        assert_eq!(health.take(&result, &rows, 1000).lost, [], "it had it in between");
    }

    #[test]
    fn lag_and_silence_pass() {
        let mut health = Health::default();
        let rows = [row("a", 3, 1)];
        health.take(&answer(&rows, &[("a", 3)], 1001), &rows, 1000);
        assert!(health.lagging().contains("a"));
        let silent = Answer { result: Err(NodeError::Unreachable("gone".into())), ..answer(&rows, &[], 0) };
        assert_eq!((health.take(&silent, &rows, 1000), health.silent()), (Findings::default(), 1));
        health.take(&answer(&rows, &[("a", 3)], 1000), &rows, 1000);
        assert!(health.lagging().is_empty() && health.silent() == 0);
        health.take(&answer(&rows, &[("a", 3)], 1001), &rows, 1000);
        let mut mute = answer(&rows, &[("a", 3)], 0);
        mute.result.iter_mut().flat_map(|result| &mut result.wals).for_each(|wal| wal.metrics = None);
        health.take(&mute, &rows, 1000);
        assert!(health.lagging().is_empty(), "the node that has it now reports no metrics");
    }
}
