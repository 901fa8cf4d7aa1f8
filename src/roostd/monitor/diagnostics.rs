//! Returns a member's metrics and latest log lines, for `roostctl debug bundle`.

use std::time::Instant;

use roost_core::cluster::call::Call;
use roost_core::cluster::peers::Authenticate;
use roost_core::limits;
use roost_core::pb::monitor::monitor_client::MonitorClient;
use roost_core::pb::monitor::{ReadDiagnosticsRequest, ReadDiagnosticsResponse};
use roost_core::process::recent_log;
use roost_raft::host::innermost_cause;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Channel;
use tonic::{Code, Status};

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
        let mut client = self.client_of(node)?;
        // The caller must still learn why there is no answer.
        let wait = call.deadline.saturating_duration_since(Instant::now()) / 4 * 3;
        let why = match tokio::time::timeout(wait, client.read_diagnostics(ReadDiagnosticsRequest { node: 0 })).await {
            Ok(Ok(answer)) if answer.get_ref().node == node => return Ok(answer.into_inner()),
            Ok(Ok(answer)) => format!("node {} answers at its address", answer.get_ref().node),
            Ok(Err(status)) if status.code() == Code::Unimplemented => "its version is too old".to_owned(),
            Ok(Err(status)) => innermost_cause(&status).to_string(),
            Err(_) => "no answer in time".to_owned(),
        };
        Err(Status::failed_precondition(format!("node {node}: {why}")))
    }

    pub(super) fn client_of(
        &self,
        node: u64,
    ) -> Result<MonitorClient<InterceptedService<Channel, Authenticate>>, Status> {
        let member = self.replica.members().into_iter().find(|member| member.id == node);
        let member = member.ok_or_else(|| Status::not_found(format!("there is no member {node}")))?;
        let channel = self.peers.internal_channel(&member.internal);
        let channel = channel.map_err(|error| Status::failed_precondition(error.to_string()))?;
        Ok(MonitorClient::new(self.peers.authenticated(channel)).max_decoding_message_size(limits::REPLY_BYTES_MAX))
    }
}
