//! Returns a member's metrics and latest log lines, for `roostctl debug bundle`.

use std::time::Instant;

use roost_cluster::call::Call;
use roost_cluster::peers::MemberAddress;
use roost_platform::process::recent_log;
use roost_state_machine::limits;
use roost_state_machine::pb::monitor::monitor_client::MonitorClient;
use roost_state_machine::pb::monitor::{ReadDiagnosticsRequest, ReadDiagnosticsResponse};
use tonic::Status;

use super::Monitor;

impl Monitor {
    pub(super) async fn diagnostics(&self, call: &Call, node: u64) -> Result<ReadDiagnosticsResponse, Status> {
        let local_id = self.raft.node_id();
        if node != 0 && node != local_id {
            return self.fetch_diagnostics(call, node).await;
        }
        let metrics = self.metrics.clone();
        let task = tokio::task::spawn_blocking(move || (metrics.encode(), recent_log::lines()));
        let (metrics, log_lines) = task.await.map_err(|error| Status::internal(error.to_string()))?;
        let metrics = metrics.map_err(|error| Status::internal(error.to_string()))?;
        Ok(ReadDiagnosticsResponse { node: local_id, metrics, log_lines })
    }

    async fn fetch_diagnostics(&self, call: &Call, node: u64) -> Result<ReadDiagnosticsResponse, Status> {
        let address = self.address_of(node).ok_or_else(|| Status::not_found(format!("there is no member {node}")))?;
        // Time out before the caller does, so that it still receives the reason.
        let timeout = call.deadline.saturating_duration_since(Instant::now()) / 4 * 3;
        let rpc = self.peers.call(MemberAddress::Internal(&address), timeout, |channel| async move {
            let mut client = MonitorClient::new(channel).max_decoding_message_size(limits::REPLY_BYTES_MAX);
            client.read_diagnostics(ReadDiagnosticsRequest { node: 0 }).await
        });
        let reason = match rpc.await {
            Ok(response) if response.node == node => return Ok(response),
            Ok(response) => format!("node {} answers at its address", response.node),
            Err(reason) => reason,
        };
        Err(Status::failed_precondition(format!("node {node}: {reason}")))
    }

    pub(super) fn address_of(&self, node: u64) -> Option<String> {
        self.raft.members().into_iter().find(|member| member.id == node).map(|member| member.internal)
    }
}
