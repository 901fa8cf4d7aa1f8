//! Calls of tools and of nodes older than 2.6.

use roost_core::cluster::call_error::CallError;
use roost_core::error::Rejection;
use roost_core::pb::common;
use roost_core::pb::data::{AssignSegmentIdResponse, WatchChannelsRequest, WatchChannelsResponse};
use roost_core::rpc::handler::CallContext;

use crate::DataCoord;

impl DataCoord {
    /// Accepts the vchannels of a collection. They exist from its creation on; their start positions follow from the
    /// logs.
    pub(crate) async fn watch_channels(
        &self,
        asked: &CallContext<WatchChannelsRequest>,
    ) -> Result<WatchChannelsResponse, CallError> {
        let id = asked.message.collection_id;
        let view = self.metastore.view(&asked.call).await?;
        let row = view.collection_by_id(id)?.ok_or(Rejection::CollectionIdNotFound { id })?;
        if let Some(strange) = asked.message.channel_names.iter().find(|name| !row.vchannels.contains(name)) {
            return Err(Rejection::ChannelNotFound { channel: strange.clone() }.into());
        }
        Ok(WatchChannelsResponse { status: Some(common::Status::default()) })
    }

    pub(crate) async fn assign_segment_id(&self) -> Result<AssignSegmentIdResponse, CallError> {
        let detail = "AssignSegmentID: streaming nodes begin segments themselves, and tell by AllocSegment".to_owned();
        Err(Rejection::Unimplemented { detail }.into())
    }
}
