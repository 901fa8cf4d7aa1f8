//! Periodic health checks of streaming nodes. They show whether a node responds, how far its WAL recovery lags, and
//! whether it serves the channels assigned to it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use roost_milvus::nodes::streaming::{NodeError, StreamingNodeClients};
use roost_state_machine::pb::store::{self, PChannelState};
use roost_state_machine::pb::streaming::streaming_node_wal_metrics::Metrics;
use roost_state_machine::pb::streaming::{PChannelInfo, StreamingNodeMetrics};
use roost_state_machine::state::physical_ms;
use tokio::task::JoinSet;

/// The result of one health check.
pub struct NodeHealthReport {
    pub node: store::StreamingNode,
    pub result: Result<StreamingNodeMetrics, NodeError>,
    /// The channels, with their pchannel terms, that were assigned to the node when the request was sent.
    assigned: BTreeMap<String, i64>,
}

/// The health checks in flight, and the results of previous ones.
#[derive(Default)]
pub struct HealthChecker {
    in_flight: JoinSet<NodeHealthReport>,
    unresponsive: BTreeSet<i64>,
    lagging: BTreeSet<String>,
    /// Channels, with their terms, that were missing from their node's last report.
    missed: BTreeMap<String, i64>,
}

/// The differences between a node's report and its assignments.
#[derive(Debug, Default, PartialEq)]
pub struct ChannelMismatches {
    /// Assigned channels that were missing from two consecutive reports, so the node does not serve them.
    pub lost: Vec<(String, i64)>,
    /// Channels that the node still holds under an outdated term.
    pub stale: Vec<PChannelInfo>,
}

impl HealthChecker {
    /// Sends a health check to every node, unless earlier ones are still in flight.
    pub fn start_checks(
        &mut self,
        nodes: &Arc<StreamingNodeClients>,
        workers: &BTreeMap<i64, store::Worker>,
        rows: &[store::PChannel],
    ) {
        if !self.in_flight.is_empty() {
            return;
        }
        self.unresponsive.retain(|node| workers.contains_key(node));
        for worker in workers.values() {
            let node = store::StreamingNode { server_id: worker.id, address: worker.address.clone() };
            let is_owned =
                |row: &&store::PChannel| row.state() == PChannelState::Assigned && row.node.as_ref() == Some(&node);
            let assigned = rows.iter().filter(is_owned).map(|row| (row.name.clone(), row.term)).collect();
            let nodes = nodes.clone();
            self.in_flight.spawn(async move {
                let result = nodes.status(&node).await;
                NodeHealthReport { node, result, assigned }
            });
        }
    }

    /// Waits for the next report. Never completes if no check is in flight.
    pub async fn next_report(&mut self) -> NodeHealthReport {
        loop {
            match self.in_flight.join_next().await {
                Some(Ok(report)) => return report,
                Some(Err(error)) => tracing::error!(%error, "a health check was aborted"),
                None => return std::future::pending().await,
            }
        }
    }

    /// Compares a report with the current channels in `rows`, which must be sorted by name.
    pub fn evaluate(
        &mut self,
        report: &NodeHealthReport,
        rows: &[store::PChannel],
        lag_ms_max: u64,
    ) -> ChannelMismatches {
        let id = report.node.server_id;
        let Ok(metrics) = &report.result else {
            self.unresponsive.insert(id);
            return ChannelMismatches::default();
        };
        self.unresponsive.remove(&id);
        let mut mismatches = ChannelMismatches::default();
        let mut reported = BTreeMap::new();
        for wal in &metrics.wals {
            let Some(info) = &wal.info else { continue };
            reported.insert(info.name.as_str(), info.term);
            // A node that reports no metrics has nothing to recover.
            let lag = match &wal.metrics {
                Some(Metrics::Rw(rw)) => {
                    physical_ms(rw.mvcc_time_tick).saturating_sub(physical_ms(rw.recovery_time_tick))
                }
                _ => 0,
            };
            if lag > lag_ms_max {
                _ = self.lagging.insert(info.name.clone());
            } else {
                _ = self.lagging.remove(&info.name);
            }
            let index = rows.binary_search_by(|row| row.name.as_str().cmp(&info.name));
            let row = index.ok().and_then(|index| rows.get(index));
            if row.is_some_and(|row| row.term > info.term && !is_removing(row, id)) {
                mismatches.stale.push(info.clone());
            }
        }
        for (channel, term) in &report.assigned {
            if reported.get(channel.as_str()) == Some(term) {
                self.missed.remove(channel);
            } else if self.missed.insert(channel.clone(), *term) == Some(*term) {
                self.missed.remove(channel);
                mismatches.lost.push((channel.clone(), *term));
            }
        }
        mismatches
    }

    pub fn lagging(&self) -> &BTreeSet<String> {
        &self.lagging
    }

    /// Returns how many nodes did not respond to the last check.
    pub fn unresponsive_count(&self) -> usize {
        self.unresponsive.len()
    }
}

/// Whether the node is a previous owner that is already being asked to release the channel.
fn is_removing(row: &store::PChannel, node: i64) -> bool {
    row.histories.iter().any(|past| past.node.as_ref().is_some_and(|old| old.server_id == node))
}

#[cfg(test)]
mod tests {
    use roost_state_machine::pb::streaming::{StreamingNodeRwwalMetrics, StreamingNodeWalMetrics};

    use super::*;

    fn node(id: i64) -> store::StreamingNode {
        store::StreamingNode { server_id: id, address: format!("n{id}:1") }
    }

    fn row(name: &str, term: i64, owner: i64) -> store::PChannel {
        let state = PChannelState::Assigned.into();
        store::PChannel { name: name.into(), term, node: Some(node(owner)), state, ..Default::default() }
    }

    /// Builds a report of node 1 with these channels and terms, and a recovery lag of `lag_ms`.
    fn health_report(rows: &[store::PChannel], channels: &[(&str, i64)], lag_ms: u64) -> NodeHealthReport {
        let wal = |(name, term): &(&str, i64)| StreamingNodeWalMetrics {
            info: Some(PChannelInfo { name: name.to_string(), term: *term, access_mode: 0 }),
            metrics: Some(Metrics::Rw(StreamingNodeRwwalMetrics {
                mvcc_time_tick: (5000 + lag_ms) << 18,
                recovery_time_tick: 5000 << 18,
            })),
        };
        let assigned = rows.iter().filter(|row| row.node == Some(node(1))).map(|row| (row.name.clone(), row.term));
        let result = Ok(StreamingNodeMetrics { wals: channels.iter().map(wal).collect() });
        NodeHealthReport { node: node(1), result, assigned: assigned.collect() }
    }

    #[test]
    fn missing_channels_are_lost_the_second_time_and_stale_ones_removed() {
        let mut health = HealthChecker::default();
        let rows = [row("a", 3, 1), row("b", 4, 1), row("c", 9, 2)];
        let result = health_report(&rows, &[("a", 3), ("c", 8)], 0);
        let first = health.evaluate(&result, &rows, 1000);
        assert_eq!(first.lost, []);
        assert_eq!(first.stale.iter().map(|info| (info.name.as_str(), info.term)).collect::<Vec<_>>(), [("c", 8)]);
        assert_eq!(health.evaluate(&result, &rows, 1000).lost, [("b".to_owned(), 4)]);
        assert_eq!(health.evaluate(&result, &rows, 1000).lost, [], "it is reported once, and then counted from zero");
        health.evaluate(&health_report(&rows, &[("a", 3), ("b", 4)], 0), &rows, 1000);
        assert_eq!(health.evaluate(&result, &rows, 1000).lost, [], "it had it in between");
    }

    #[test]
    fn lagging_and_unresponsive_flags_clear() {
        let mut health = HealthChecker::default();
        let rows = [row("a", 3, 1)];
        health.evaluate(&health_report(&rows, &[("a", 3)], 1001), &rows, 1000);
        assert!(health.lagging().contains("a"));
        let unresponsive =
            NodeHealthReport { result: Err(NodeError::Unreachable("gone".into())), ..health_report(&rows, &[], 0) };
        assert_eq!(
            (health.evaluate(&unresponsive, &rows, 1000), health.unresponsive_count()),
            (ChannelMismatches::default(), 1)
        );
        health.evaluate(&health_report(&rows, &[("a", 3)], 1000), &rows, 1000);
        assert!(health.lagging().is_empty() && health.unresponsive_count() == 0);
        health.evaluate(&health_report(&rows, &[("a", 3)], 1001), &rows, 1000);
        let mut no_metrics = health_report(&rows, &[("a", 3)], 0);
        for wal in no_metrics.result.iter_mut().flat_map(|result| &mut result.wals) {
            wal.metrics = None;
        }
        health.evaluate(&no_metrics, &rows, 1000);
        assert!(health.lagging().is_empty(), "the node that has it now reports no metrics");
    }
}
