//! The RPCs that set segment states directly. Milvus 2.6 nodes never call them, but tools may.

use roost_cluster::call_error::CallError;
use roost_cluster::rpc::handler::CallContext;
use roost_state_machine::pb::common::{self, SegmentState};
use roost_state_machine::pb::data::{MarkSegmentsDroppedRequest, SetSegmentStateRequest, SetSegmentStateResponse};
use roost_state_machine::state::data::segment::{MAX_SEGMENTS_PER_COMMAND, SetSegmentState};

use crate::DataCoord;

impl DataCoord {
    pub(crate) async fn mark_segments_dropped(
        &self,
        request: &CallContext<MarkSegmentsDroppedRequest>,
    ) -> Result<(), CallError> {
        self.set_state(request, request.message.segment_ids.clone(), SegmentState::Dropped.into()).await
    }

    pub(crate) async fn set_segment_state(
        &self,
        request: &CallContext<SetSegmentStateRequest>,
    ) -> Result<SetSegmentStateResponse, CallError> {
        let SetSegmentStateRequest { segment_id, new_state, .. } = request.message;
        self.set_state(request, vec![segment_id], new_state).await?;
        Ok(SetSegmentStateResponse { status: Some(common::Status::default()) })
    }

    async fn set_state<T>(&self, request: &CallContext<T>, segments: Vec<i64>, state: i32) -> Result<(), CallError> {
        for segments in segments.chunks(MAX_SEGMENTS_PER_COMMAND) {
            self.metastore.propose(&request.call, SetSegmentState { segments: segments.to_vec(), state }).await?;
        }
        Ok(())
    }
}
