//! Periodic health checks of the streaming nodes, and the corrections that follow from them.

use std::io;
use std::time::Instant;

use roost_core::cluster::call_error::CallError;
use roost_core::cluster::loads::Loads;
use roost_core::limits;
use roost_core::nodes::streaming::Nodes;
use roost_core::pb::session::Resources;
use roost_core::pb::store::{self, WorkerRole};
use roost_core::quota::load;
use roost_core::state::PChannelCommand;
use roost_core::state::limits::MAX_PCHANNEL_ORDERS;
use tokio::time::timeout;

use super::LeaderState;
use crate::balancer::health::Answer;
use crate::balancer::snapshot::streaming_nodes;

impl LeaderState<'_> {
    pub(super) fn ask_health(&mut self) -> io::Result<()> {
        let view = self.leader.view()?;
        let workers = streaming_nodes(&view, &self.balancer.nodes.exited())?;
        self.health.ask(&self.balancer.nodes, &workers, &view.pchannels()?);
        // Milvus' own streaming nodes do not report their load. Each is also a query node at another address, which
        // reports it.
        for worker in workers.into_values().filter(|worker| worker.capacity.is_none()) {
            if let Some(asked) = view.worker_as(worker.id, WorkerRole::QueryNode)? {
                let (nodes, loads) = (self.balancer.nodes.clone(), self.balancer.loads.clone());
                self.measurements.spawn(async move { measure(&nodes, &loads, &asked).await });
            }
        }
        while self.measurements.try_join_next().is_some() {}
        Ok(())
    }

    pub(super) async fn examine(&mut self, answer: Answer) -> Result<(), CallError> {
        let rows = self.leader.view()?.pchannels()?;
        let findings = self.health.take(&answer, &rows, self.config.streaming.balancer_max_recovery_lag_ms);
        self.balancer.metrics.nodes_silent.set(i64::try_from(self.health.silent()).unwrap_or(i64::MAX));
        let node = answer.node;
        match answer.result {
            Ok(_) => self.failures.answered(node.server_id),
            Err(error) => {
                tracing::warn!(node = node.server_id, %error, "streaming node did not answer the health check");
                let now = Instant::now();
                self.failures.unreachable(node.server_id, now, &error.to_string());
                self.retry_at = self.failures.next_due(now);
            }
        }
        for info in findings.stale {
            tracing::warn!(
                node = node.server_id,
                pchannel = info.name,
                term = info.term,
                "node holds a channel that is assigned to another node"
            );
            let (nodes, node) = (self.balancer.nodes.clone(), node.clone());
            // The next check finds the channel again if this fails.
            tokio::spawn(async move { nodes.remove(&node, info, limits::NODE_STATUS_WAIT).await });
        }
        for lost in findings.lost.chunks(MAX_PCHANNEL_ORDERS) {
            tracing::warn!(node = node.server_id, channels = lost.len(), "node does not have its assigned channels");
            self.propose(PChannelCommand::MarkUnavailable { lost: lost.to_vec() }).await?;
        }
        Ok(())
    }
}

/// Records the capacity and load of a node. A node that does not report them counts as average.
async fn measure(nodes: &Nodes, loads: &Loads, worker: &store::Worker) {
    let Ok(channel) = nodes.dial(worker) else { return };
    let reported = match timeout(limits::NODE_STATUS_WAIT, load::ask(channel, WorkerRole::QueryNode)).await {
        Ok(Ok(reported)) => reported,
        Ok(Err(error)) => return tracing::debug!(node = worker.id, error, "node did not report its load"),
        Err(_) => return,
    };
    let cpu_millis = reported.cpu_cores.saturating_mul(1000);
    let used = Resources {
        cpu_millis: (cpu_millis as f64 * (reported.cpu_percent / 100.0).clamp(0.0, 1.0)) as u64,
        memory_bytes: reported.memory_used,
        ..Resources::default()
    };
    let capacity =
        store::WorkerCapacity { cpu_millis, memory_bytes: reported.memory_total, ..store::WorkerCapacity::default() };
    loads.measured(worker.id, capacity, used);
}
