//! The RPCs that read segment metadata.

use std::collections::{BTreeMap, BTreeSet};

use roost_cluster::call_error::CallError;
use roost_cluster::rpc::handler::CallContext;
use roost_state_machine::error::Rejection;
use roost_state_machine::error::ok_status;
use roost_state_machine::pb::common::SegmentState;
use roost_state_machine::pb::data::{
    self, GetFlushedSegmentsRequest, GetFlushedSegmentsResponse, GetSegmentInfoRequest, GetSegmentInfoResponse,
    GetSegmentStatesRequest, GetSegmentStatesResponse, GetSegmentsByStatesRequest, GetSegmentsByStatesResponse,
    SegmentStateInfo,
};
use roost_state_machine::pb::store::WorkerRole;
use roost_state_machine::state::View;

use super::{segment_infos, totals};
use crate::recovery::SuccessorDeletes;
use crate::{DataCoord, recovery};

impl DataCoord {
    /// Fails if any requested segment is missing. A streaming node retries the same list forever, so for its requests
    /// the segments that garbage collection has removed in the meantime are omitted instead.
    pub(crate) async fn get_segment_info(
        &self,
        request: &CallContext<GetSegmentInfoRequest>,
    ) -> Result<GetSegmentInfoResponse, CallError> {
        let ids = request.message.segment_i_ds.clone();
        let with_dropped = request.message.include_un_healthy;
        let caller = request.message.base.as_ref().map_or(0, |base| base.source_id);
        let root = self.storage.root().to_owned();
        let read = move |view: &View<'_>| {
            let mut infos = segment_infos(view, &ids)?;
            for info in &mut infos {
                info.stats = totals::compute(info);
                SuccessorDeletes::read(view, info.id, &root)?.add_to(info);
            }
            let is_visible = |info: &data::SegmentInfo| with_dropped || info.state() != SegmentState::Dropped;
            let visible: BTreeSet<i64> = infos.iter().filter(|info| is_visible(info)).map(|info| info.id).collect();
            if let Some(missing) = ids.iter().find(|id| !visible.contains(id))
                && !(with_dropped && view.worker_with_role(caller, WorkerRole::StreamingNode)?.is_some())
            {
                return Err(Rejection::SegmentNotFound { segment: *missing }.into());
            }
            let mut channel_checkpoint = BTreeMap::new();
            for info in &infos {
                if !channel_checkpoint.contains_key(&info.insert_channel)
                    && let Some(position) = view.segments().checkpoint(&info.insert_channel)?
                {
                    channel_checkpoint.insert(info.insert_channel.clone(), position);
                }
            }
            Ok(GetSegmentInfoResponse { status: Some(ok_status()), infos, channel_checkpoint })
        };
        self.metastore.list(&request.call, read).await
    }

    pub(crate) async fn get_segment_states(
        &self,
        request: &CallContext<GetSegmentStatesRequest>,
    ) -> Result<GetSegmentStatesResponse, CallError> {
        let ids = request.message.segment_i_ds.clone();
        let read = move |view: &View<'_>| {
            let mut states = Vec::with_capacity(ids.len());
            for id in ids {
                let mut info =
                    SegmentStateInfo { segment_id: id, status: Some(ok_status()), ..SegmentStateInfo::default() };
                match view.segments().get(id)?.filter(|row| row.state() != SegmentState::Dropped) {
                    Some(row) => {
                        info.state = row.state;
                        info.start_position = row.start_position;
                    }
                    None => info.set_state(SegmentState::NotExist),
                }
                states.push(info);
            }
            Ok(GetSegmentStatesResponse { status: Some(ok_status()), states })
        };
        self.metastore.list(&request.call, read).await
    }

    pub(crate) async fn get_flushed_segments(
        &self,
        request: &CallContext<GetFlushedSegmentsRequest>,
    ) -> Result<GetFlushedSegmentsResponse, CallError> {
        let GetFlushedSegmentsRequest { collection_id, partition_id, include_unhealthy, .. } = request.message;
        let read = move |view: &View<'_>| {
            let partition = (partition_id >= 0).then_some(partition_id);
            let mut segments = view.segments().by_collection(collection_id, partition)?;
            segments.retain(|row| match row.state() {
                SegmentState::Flushed => true,
                SegmentState::Dropped => include_unhealthy,
                _ => false,
            });
            let segments = segments.into_iter().map(|row| row.id).collect();
            Ok(GetFlushedSegmentsResponse { status: Some(ok_status()), segments })
        };
        self.metastore.list(&request.call, read).await
    }

    /// Returns the segments that clients see: the results of sorts and compactions, not their inputs.
    pub(crate) async fn get_segments_by_states(
        &self,
        request: &CallContext<GetSegmentsByStatesRequest>,
    ) -> Result<GetSegmentsByStatesResponse, CallError> {
        let GetSegmentsByStatesRequest { collection_id, partition_id, states, .. } = request.message.clone();
        let read = move |view: &View<'_>| {
            let partition = (partition_id > 0).then_some(partition_id);
            let visible = recovery::visible_segments(view, collection_id, partition)?;
            let segments = visible.into_iter().filter(|row| states.contains(&row.state)).map(|row| row.id).collect();
            Ok(GetSegmentsByStatesResponse { status: Some(ok_status()), segments })
        };
        self.metastore.list(&request.call, read).await
    }
}
