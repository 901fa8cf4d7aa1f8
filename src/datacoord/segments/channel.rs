//! The RPCs that update vchannel checkpoints and drop vchannels. Nodes truncate the WAL up to a checkpoint.

use roost_core::cluster::call_error::CallError;
use roost_core::error::Rejection;
use roost_core::pb::common;
use roost_core::pb::data::{DropVirtualChannelRequest, DropVirtualChannelResponse, UpdateChannelCheckpointRequest};
use roost_core::rpc::handler::CallContext;
use roost_core::state::segment::{SaveCheckpoints, WalPosition, is_seekable};
use roost_core::state::{SegmentCommand, SegmentReply};

use super::ensure_done;
use crate::DataCoord;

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
        ensure_done(&self.submit(ctx, SegmentCommand::Checkpoints(SaveCheckpoints { node, positions })).await?)
    }

    /// Drops a vchannel. Idempotent, and succeeds for an unknown vchannel.
    pub(crate) async fn drop_virtual_channel(
        &self,
        request: &CallContext<DropVirtualChannelRequest>,
    ) -> Result<DropVirtualChannelResponse, CallError> {
        let vchannel = &request.message.channel_name;
        let command = || SegmentCommand::DropChannel { vchannel: vchannel.clone() };
        // After a restore, the WAL may replay a drop from after the backup. The restored collection must keep its data.
        if !self.is_replayed_drop(&request.call, vchannel, None).await? {
            while self.submit(request, command()).await? == SegmentReply::More {}
        }
        Ok(DropVirtualChannelResponse { status: Some(common::Status::default()) })
    }
}
