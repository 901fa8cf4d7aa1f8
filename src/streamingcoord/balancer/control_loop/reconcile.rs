//! Periodic health checks of the streaming nodes, and the corrections that follow from them.

use std::io;
use std::time::Instant;

use roost_cluster::call_error::CallError;
use roost_cluster::loads::WorkerLoads;
use roost_milvus::nodes::streaming::StreamingNodeClients;
use roost_milvus::quota::load;
use roost_state_machine::limits;
use roost_state_machine::pb::session::Resources;
use roost_state_machine::pb::store::{self, WorkerRole};
use roost_state_machine::state::engine::limits::MAX_PCHANNEL_BATCH;
use roost_state_machine::state::streaming::pchannel::MarkUnavailable;
use tokio::time::timeout;

use super::ControlLoop;
use crate::balancer::health::NodeHealthReport;
use crate::balancer::snapshot::streaming_nodes;

impl ControlLoop<'_> {
    pub(super) fn start_health_checks(&mut self) -> io::Result<()> {
        let view = self.leader.view()?;
        let workers = streaming_nodes(&view, &self.balancer.deps.nodes.exited())?;
        self.health.start_checks(&self.balancer.deps.nodes, &workers, &view.pchannels()?);
        // Milvus' streaming nodes do not report their load, so query their embedded query node, which has its own
        // address.
        for worker in workers.into_values().filter(|worker| worker.capacity.is_none()) {
            if let Some(query_node) = view.worker_with_role(worker.id, WorkerRole::QueryNode)? {
                let nodes = self.balancer.deps.nodes.clone();
                let loads = self.balancer.deps.loads.clone();
                self.load_probes.spawn(async move { probe_load(&nodes, &loads, &query_node).await });
            }
        }
        while self.load_probes.try_join_next().is_some() {}
        Ok(())
    }

    pub(super) async fn handle_health_report(&mut self, report: NodeHealthReport) -> Result<(), CallError> {
        let rows = self.leader.view()?.pchannels()?;
        let mismatches = self.health.evaluate(&report, &rows, self.config.streaming.balancer_max_recovery_lag_ms);
        self.balancer
            .metrics
            .unresponsive_nodes
            .set(i64::try_from(self.health.unresponsive_count()).unwrap_or(i64::MAX));
        let node = report.node;
        match report.result {
            Ok(_) => self.failures.record_reachable(node.server_id),
            Err(error) => {
                tracing::warn!(node = node.server_id, %error, "streaming node did not answer the health check");
                let now = Instant::now();
                self.failures.record_unreachable(node.server_id, now, &error.to_string());
                self.retry_at = self.failures.next_retry_at(now);
            }
        }
        for info in mismatches.stale {
            tracing::warn!(
                node = node.server_id,
                pchannel = info.name,
                term = info.term,
                "node holds a channel that is assigned to another node"
            );
            let nodes = self.balancer.deps.nodes.clone();
            let node = node.clone();
            // The next check finds the channel again if this fails.
            tokio::spawn(async move { nodes.remove(&node, info, limits::NODE_STATUS_TIMEOUT).await });
        }
        for lost in mismatches.lost.chunks(MAX_PCHANNEL_BATCH) {
            tracing::warn!(node = node.server_id, channels = lost.len(), "node does not have its assigned channels");
            self.leader.propose(MarkUnavailable { lost: lost.to_vec() }).await?;
        }
        Ok(())
    }
}

/// Records the capacity and load of a node. A node that does not report them counts as average.
async fn probe_load(nodes: &StreamingNodeClients, loads: &WorkerLoads, worker: &store::Worker) {
    let Ok(channel) = nodes.dial(worker) else { return };
    let usage = match timeout(limits::NODE_STATUS_TIMEOUT, load::fetch_metrics(channel, WorkerRole::QueryNode)).await {
        Ok(Ok(usage)) => usage,
        Ok(Err(error)) => return tracing::debug!(node = worker.id, error, "node did not report its load"),
        Err(_) => return,
    };
    let cpu_millis = usage.cpu_cores.saturating_mul(1000);
    let used = Resources {
        cpu_millis: (cpu_millis as f64 * (usage.cpu_percent / 100.0).clamp(0.0, 1.0)) as u64,
        memory_bytes: usage.memory_used,
        ..Resources::default()
    };
    let capacity =
        store::WorkerCapacity { cpu_millis, memory_bytes: usage.memory_total, ..store::WorkerCapacity::default() };
    loads.record_measured(worker.id, capacity, used);
}
