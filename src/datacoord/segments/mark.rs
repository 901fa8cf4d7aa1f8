//! Lets callers set the state of segments. Nodes of 2.6 never do, but tools may.

use roost_core::cluster::call_error::CallError;
use roost_core::pb::common::{self, SegmentState};
use roost_core::pb::data::{MarkSegmentsDroppedRequest, SetSegmentStateRequest, SetSegmentStateResponse};
use roost_core::rpc::handler::CallContext;
use roost_core::state::SegmentCommand;
use roost_core::state::segment::{SEGMENTS_MARKED_AT_ONCE, SetState};

use super::done;
use crate::DataCoord;

impl DataCoord {
    pub(crate) async fn mark_segments_dropped(
        &self,
        asked: &CallContext<MarkSegmentsDroppedRequest>,
    ) -> Result<(), CallError> {
        self.set_state(asked, asked.message.segment_ids.clone(), SegmentState::Dropped.into()).await
    }

    pub(crate) async fn set_segment_state(
        &self,
        asked: &CallContext<SetSegmentStateRequest>,
    ) -> Result<SetSegmentStateResponse, CallError> {
        let SetSegmentStateRequest { segment_id, new_state, .. } = asked.message;
        self.set_state(asked, vec![segment_id], new_state).await?;
        Ok(SetSegmentStateResponse { status: Some(common::Status::default()) })
    }

    async fn set_state<T>(&self, asked: &CallContext<T>, segments: Vec<i64>, state: i32) -> Result<(), CallError> {
        for segments in segments.chunks(SEGMENTS_MARKED_AT_ONCE) {
            let command = SetState { segments: segments.to_vec(), state };
            done(&self.submit(asked, SegmentCommand::SetState(command)).await?)?;
        }
        Ok(())
    }
}
