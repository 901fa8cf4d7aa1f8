//! Checkpoints of vchannels, and the end of dropped ones. Nodes truncate the log up to a checkpoint.

use roost_core::cluster::call_error::CallError;
use roost_core::error::Rejection;
use roost_core::pb::common;
use roost_core::pb::data::{DropVirtualChannelRequest, DropVirtualChannelResponse, UpdateChannelCheckpointRequest};
use roost_core::rpc::handler::CallContext;
use roost_core::state::segment::{Position, SaveCheckpoints, is_seekable};
use roost_core::state::{SegmentCommand, SegmentReply};

use super::done;
use crate::DataCoord;

impl DataCoord {
    pub(crate) async fn update_channel_checkpoint(
        &self,
        asked: &CallContext<UpdateChannelCheckpointRequest>,
    ) -> Result<(), CallError> {
        let request = &asked.message;
        let mut positions: Vec<(String, Position)> = request
            .channel_checkpoints
            .iter()
            .map(|position| (position.channel_name.clone(), Position::of(position)))
            .collect();
        // Older nodes send one vchannel.
        if positions.is_empty() {
            let position = request.position.as_ref().filter(|position| is_seekable(position));
            let position = position.ok_or_else(|| Rejection::Internal {
                detail: format!("invalid checkpoint of channel {}", request.v_channel.escape_debug()),
            })?;
            positions.push((request.v_channel.clone(), Position::of(position)));
        }
        let node = request.base.as_ref().map_or(0, |base| base.source_id);
        done(&self.submit(asked, SegmentCommand::Checkpoints(SaveCheckpoints { node, positions })).await?)
    }

    /// Ends a vchannel. Repeated calls and unknown vchannels are successes.
    pub(crate) async fn drop_virtual_channel(
        &self,
        asked: &CallContext<DropVirtualChannelRequest>,
    ) -> Result<DropVirtualChannelResponse, CallError> {
        let vchannel = &asked.message.channel_name;
        let command = || SegmentCommand::DropChannel { vchannel: vchannel.clone() };
        if !self.is_replayed_drop(&asked.call, vchannel, None).await? {
            while self.submit(asked, command()).await? == SegmentReply::More {}
        }
        Ok(DropVirtualChannelResponse { status: Some(common::Status::default()) })
    }
}
