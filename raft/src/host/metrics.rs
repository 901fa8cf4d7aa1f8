//! Prometheus metrics for Raft. Most are read at scrape time; only the per-entry metrics are updated continuously.

use std::sync::Arc;

use openraft::async_runtime::WatchReceiver;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeLabelSet, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::{Registry, Unit};

use super::disk_pressure::DiskMonitor;
use super::node::RaftNode;
use super::start::Host;
use crate::machine::Machine;

impl<M: Machine> Host<M> {
    /// Adds this node's metrics to a registry. Raft keeps reporting its last leader after the quorum is lost, so
    /// `has_quorum` must say whether reads are still being confirmed.
    pub fn register_metrics(&self, registry: &mut Registry, has_quorum: impl Fn() -> bool + Send + Sync + 'static) {
        let node = self.node.clone();
        self.proposer.batcher().register_metrics(registry);
        let help = "Leader changes seen by this node";
        registry.register("raft_leader_changes", help, node.leader_changes.total.clone());
        let help = "Time of a sync of the write-ahead log";
        registry.register_with_unit("wal_sync", help, Unit::Seconds, node.wal.seconds.clone());
        let help = "Time for executing and writing a batch of committed entries";
        registry.register_with_unit("apply", help, Unit::Seconds, node.shared.apply_seconds.clone());
        registry.register_collector(Box::new(RaftCollector {
            node,
            disk: self.disk.clone(),
            has_quorum: Box::new(has_quorum),
        }));
    }
}

struct RaftCollector<M: Machine> {
    node: Arc<RaftNode<M>>,
    disk: DiskMonitor<M>,
    has_quorum: Box<dyn Fn() -> bool + Send + Sync>,
}

impl<M: Machine> std::fmt::Debug for RaftCollector<M> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "RaftCollector(node {})", self.node.node_id())
    }
}

impl<M: Machine> Collector for RaftCollector<M> {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), std::fmt::Error> {
        self.encode_log(&mut encoder)?;
        self.encode_disk(&mut encoder)?;
        let alarms = self.node.alarms();
        let labels = alarms.iter().map(|alarm| [("kind", alarm.kind.to_string()), ("node", alarm.node.to_string())]);
        encode_family(&mut encoder, "alarm", "1 for each raised alarm", labels.map(|labels| (labels, 1)))
    }
}

fn gauge(value: u64) -> ConstGauge {
    ConstGauge::new(i64::try_from(value).unwrap_or(i64::MAX))
}

fn encode_family<L: EncodeLabelSet>(
    encoder: &mut DescriptorEncoder<'_>,
    name: &str,
    help: &str,
    samples: impl IntoIterator<Item = (L, u64)>,
) -> Result<(), std::fmt::Error> {
    let mut family = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
    samples.into_iter().try_for_each(|(labels, value)| gauge(value).encode(family.encode_family(&labels)?))
}

impl<M: Machine> RaftCollector<M> {
    fn encode_log(&self, encoder: &mut DescriptorEncoder<'_>) -> Result<(), std::fmt::Error> {
        let node = &self.node;
        let metrics = node.raft.metrics().borrow_watched().clone();
        let index = |id: Option<crate::types::LogId>| id.map_or(0, |id| id.index());
        let snapshot = index(metrics.snapshot);
        let last = metrics.last_log_index.unwrap_or(0);
        let has_leader = metrics.current_leader.is_some() && (self.has_quorum)();
        let is_leader = has_leader && metrics.state.is_leader();
        let voters = metrics.membership_config.voter_ids().count();
        let slowest = metrics.replication.iter().flatten().map(|(_, matched)| index(*matched)).min();
        let gauges = [
            ("raft_term", "Current term", metrics.current_term),
            ("raft_is_leader", "1 on the leader while it has a quorum", u64::from(is_leader)),
            ("raft_has_leader", "1 while a leader with a quorum confirms this node's reads", u64::from(has_leader)),
            ("raft_voters", "Members that vote", voters as u64),
            ("raft_last_log_index", "Last Raft log index held", last),
            ("raft_committed_index", "Last committed index", index(metrics.local_committed)),
            ("raft_applied_index", "Last index executed", index(metrics.last_applied)),
            ("raft_snapshot_index", "Last index in the newest snapshot", snapshot),
            ("raft_purged_index", "Last index purged from the Raft log", index(metrics.purged)),
            (
                "raft_slowest_follower_lag",
                "Entries the slowest member lacks; leader only",
                slowest.map_or(0, |at| last - at.min(last)),
            ),
            ("raft_alarms", "Alarms raised in the cluster", node.alarms().len() as u64),
            (
                "raft_diverged",
                "1 once this node's state was found to differ from the leader's",
                u64::from(node.shared.mismatch_index().is_some()),
            ),
            ("storage_stalled", "1 while RocksDB delays writes", u64::from(node.shared.engine.is_stalled())),
        ];
        for (name, help, value) in gauges {
            gauge(value).encode(encoder.encode_descriptor(name, help, None, MetricType::Gauge)?)?;
        }
        let peers = metrics.replication.iter().flatten().filter(|(id, _)| is_leader && **id != metrics.id);
        let lags = peers.map(|(id, matched)| ([("peer", *id)], last.saturating_sub(index(*matched))));
        encode_family(encoder, "raft_peer_lag_entries", "Entries that a member lacks; leader only", lags)
    }

    fn encode_disk(&self, encoder: &mut DescriptorEncoder<'_>) -> Result<(), std::fmt::Error> {
        let node = &self.node;
        let snapshot = node.raft.metrics().borrow_watched().snapshot.map_or(0, |id| id.index());
        let bytes = [
            ("raft_log_since_snapshot", "Raft log since the newest snapshot", node.log.bytes_after(snapshot)),
            ("storage_size", "Approximate size of the replicated tables", node.stored_bytes()),
            (
                "storage_free",
                "Free space of the data directory's disk",
                self.disk.guard().state().map_or(0, |state| state.free),
            ),
        ];
        for (name, help, value) in bytes {
            gauge(value).encode(encoder.encode_descriptor(name, help, Some(&Unit::Bytes), MetricType::Gauge)?)?;
        }
        let p99 = ConstGauge::new(node.wal.sync_p99().as_secs_f64());
        let help = "99th percentile of the latest syncs of the write-ahead log";
        p99.encode(encoder.encode_descriptor("wal_sync_p99", help, Some(&Unit::Seconds), p99.metric_type())?)
    }
}
