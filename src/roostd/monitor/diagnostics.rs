//! Returns a member's metrics and latest log lines, for `roostctl debug bundle`.

use std::time::Instant;

use roost_core::cluster::call::Call;
use roost_core::cluster::peers::MemberAddress;
use roost_core::limits;
use roost_core::pb::monitor::monitor_client::MonitorClient;
use roost_core::pb::monitor::{ReadDiagnosticsRequest, ReadDiagnosticsResponse};
use roost_core::process::recent_log;
use tonic::Status;

use super::Monitor;

impl Monitor {
    pub(super) async fn diagnostics(&self, call: &Call, node: u64) -> Result<ReadDiagnosticsResponse, Status> {
        let own = self.replica.node_id();
        if node != 0 && node != own {
            return self.diagnostics_of(call, node).await;
        }
        let metrics = self.metrics.clone();
        let reading = tokio::task::spawn_blocking(move || (metrics.text(), recent_log::lines()));
        let (metrics, log_lines) = reading.await.map_err(|error| Status::internal(error.to_string()))?;
        let metrics = metrics.map_err(|error| Status::internal(error.to_string()))?;
        Ok(ReadDiagnosticsResponse { node: own, metrics, log_lines })
    }

    async fn diagnostics_of(&self, call: &Call, node: u64) -> Result<ReadDiagnosticsResponse, Status> {
        let address = self.address_of(node).ok_or_else(|| Status::not_found(format!("there is no member {node}")))?;
        // The caller must still learn why there is no answer.
        let wait = call.deadline.saturating_duration_since(Instant::now()) / 4 * 3;
        let asking = self.peers.ask(MemberAddress::Internal(&address), wait, |channel| async move {
            let mut client = MonitorClient::new(channel).max_decoding_message_size(limits::REPLY_BYTES_MAX);
            client.read_diagnostics(ReadDiagnosticsRequest { node: 0 }).await
        });
        let why = match asking.await {
            Ok(answer) if answer.node == node => return Ok(answer),
            Ok(answer) => format!("node {} answers at its address", answer.node),
            Err(why) => why,
        };
        Err(Status::failed_precondition(format!("node {node}: {why}")))
    }

    pub(super) fn address_of(&self, node: u64) -> Option<String> {
        self.replica.members().into_iter().find(|member| member.id == node).map(|member| member.internal)
    }
}
