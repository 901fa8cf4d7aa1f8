//! The RPCs that update vchannel checkpoints and drop vchannels. Nodes truncate the WAL up to a checkpoint.

use std::io;
use std::time::{Duration, Instant};

use roost_cluster::call_error::CallError;
use roost_cluster::rpc::handler::CallContext;
use roost_state_machine::error::Rejection;
use roost_state_machine::pb::common;
use roost_state_machine::pb::data::{
    DropVirtualChannelRequest, DropVirtualChannelResponse, UpdateChannelCheckpointRequest,
};
use roost_state_machine::state::View;
use roost_state_machine::state::data::segment::{BatchOutcome, DropChannel, SaveCheckpoints, WalPosition, is_seekable};
use roost_state_machine::state::streaming::broadcast::message::to_pchannel;

use crate::DataCoord;

/// How long a node retries one report of checkpoints (Milvus: dataNode.channel.updateChannelCheckpointRPCTimeout).
const REPORT_TIMEOUT: Duration = Duration::from_secs(20);

/// Whether the vchannel's WAL has left the node, and returned to it after this time.
fn has_returned_since(view: &View<'_>, vchannel: &str, node: i64, since_ms: u64) -> io::Result<bool> {
    let pchannel = to_pchannel(vchannel);
    if view.pchannel(pchannel)?.is_none_or(|row| row.changed_ms <= since_ms) {
        return Ok(false);
    }
    let terms = view.pchannel_terms(pchannel)?;
    let own = terms.iter().filter(|term| term.node.as_ref().is_some_and(|owner| owner.server_id == node));
    Ok(own.skip(1).any(|term| term.ordered_ms > since_ms))
}

impl DataCoord {
    pub(crate) async fn update_channel_checkpoint(
        &self,
        ctx: &CallContext<UpdateChannelCheckpointRequest>,
    ) -> Result<(), CallError> {
        let request = &ctx.message;
        let mut positions: Vec<(String, WalPosition)> = request
            .channel_checkpoints
            .iter()
            .map(|position| (position.channel_name.clone(), WalPosition::from_proto(position)))
            .collect();
        // Older nodes send one vchannel.
        if positions.is_empty() {
            let position = request.position.as_ref().filter(|position| is_seekable(position));
            let position = position.ok_or_else(|| Rejection::Internal {
                detail: format!("invalid checkpoint of channel {}", request.v_channel.escape_debug()),
            })?;
            positions.push((request.v_channel.clone(), WalPosition::from_proto(position)));
        }
        let node = request.base.as_ref().map_or(0, |base| base.source_id);
        let report = SaveCheckpoints { node, positions };
        self.check_wal_instance(&report, ctx.call.deadline)?;
        self.metastore.propose(&ctx.call, report).await?;
        Ok(())
    }

    /// Rejects the report of a closed WAL instance, which may pass the rows of its rejected saves. A node retries it
    /// even after the WAL has returned. It has no term, but its deadline tells when it was first sent.
    fn check_wal_instance(&self, report: &SaveCheckpoints, deadline: Instant) -> Result<(), CallError> {
        let age = REPORT_TIMEOUT.saturating_sub(deadline.saturating_duration_since(Instant::now()));
        let view = self.metastore.local_view()?;
        let sent_ms = view.clock_ms()?.saturating_sub(age.as_millis() as u64);
        for (vchannel, _) in &report.positions {
            if has_returned_since(&view, vchannel, report.node, sent_ms)? {
                return Err(Rejection::ChannelNotFound { channel: vchannel.clone() }.into());
            }
        }
        Ok(())
    }

    /// Drops a vchannel. Idempotent, and succeeds for an unknown vchannel.
    pub(crate) async fn drop_virtual_channel(
        &self,
        request: &CallContext<DropVirtualChannelRequest>,
    ) -> Result<DropVirtualChannelResponse, CallError> {
        let vchannel = &request.message.channel_name;
        let command = || DropChannel { vchannel: vchannel.clone() };
        // After a restore, the WAL may replay a drop from after the backup. The restored collection must keep its data.
        if !self.is_replayed_drop(&request.call, vchannel, None).await? {
            while self.metastore.propose(&request.call, command()).await? == BatchOutcome::More {}
        }
        Ok(DropVirtualChannelResponse { status: Some(common::Status::default()) })
    }
}
