//! Legacy RPCs, used by tools and by nodes older than Milvus 2.6.

use roost_cluster::call_error::CallError;
use roost_cluster::rpc::handler::CallContext;
use roost_state_machine::error::Rejection;
use roost_state_machine::pb::common;
use roost_state_machine::pb::data::{AssignSegmentIdResponse, WatchChannelsRequest, WatchChannelsResponse};

use crate::DataCoord;

impl DataCoord {
    /// Only checks that the vchannels belong to the collection. They exist from the collection's creation, and their
    /// start positions come from the WAL.
    pub(crate) async fn watch_channels(
        &self,
        request: &CallContext<WatchChannelsRequest>,
    ) -> Result<WatchChannelsResponse, CallError> {
        let id = request.message.collection_id;
        let view = self.metastore.view(&request.call).await?;
        let row = view.collection_by_id(id)?.ok_or(Rejection::CollectionIdNotFound { id })?;
        if let Some(unknown) = request.message.channel_names.iter().find(|name| !row.vchannels.contains(name)) {
            return Err(Rejection::ChannelNotFound { channel: unknown.clone() }.into());
        }
        Ok(WatchChannelsResponse { status: Some(common::Status::default()) })
    }

    pub(crate) async fn assign_segment_id(&self) -> Result<AssignSegmentIdResponse, CallError> {
        let detail =
            "AssignSegmentID: streaming nodes create segments themselves and report them with AllocSegment".to_owned();
        Err(Rejection::Unimplemented { detail }.into())
    }
}
