//! Read requests about segments.

use std::collections::BTreeMap;

use roost_core::cluster::call_error::CallError;
use roost_core::error::Rejection;
use roost_core::pb::common::{self, SegmentState};
use roost_core::pb::data::{
    self, GetFlushedSegmentsRequest, GetFlushedSegmentsResponse, GetSegmentInfoRequest, GetSegmentInfoResponse,
    GetSegmentStatesRequest, GetSegmentStatesResponse, GetSegmentsByStatesRequest, GetSegmentsByStatesResponse,
    SegmentStateInfo,
};
use roost_core::pb::store::WorkerRole;
use roost_core::rpc::handler::CallContext;
use roost_core::state::View;

use super::infos;
use crate::recovery::later_deletes;
use crate::{DataCoord, recovery};

fn ok() -> Option<common::Status> {
    Some(common::Status::default())
}

impl DataCoord {
    /// Returns all requested segments or an error. A streaming node repeats its list for ever, so it is not refused for
    /// the segments that garbage collection has removed since it got that list.
    pub(crate) async fn get_segment_info(
        &self,
        asked: &CallContext<GetSegmentInfoRequest>,
    ) -> Result<GetSegmentInfoResponse, CallError> {
        let (ids, with_dropped) = (asked.message.segment_i_ds.clone(), asked.message.include_un_healthy);
        let caller = asked.message.base.as_ref().map_or(0, |base| base.source_id);
        let root = self.storage.root().to_owned();
        let read = move |view: &View<'_>| {
            let mut infos = infos(view, &ids)?;
            for info in &mut infos {
                info.deltalogs.extend(later_deletes(view, info.id, &root)?);
            }
            let is_shown = |info: &data::SegmentInfo| with_dropped || info.state() != SegmentState::Dropped;
            let shown: BTreeMap<i64, ()> =
                infos.iter().filter(|info| is_shown(info)).map(|info| (info.id, ())).collect();
            if let Some(missing) = ids.iter().find(|id| !shown.contains_key(id))
                && !(with_dropped && view.worker_as(caller, WorkerRole::StreamingNode)?.is_some())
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
            Ok(GetSegmentInfoResponse { status: ok(), infos, channel_checkpoint })
        };
        self.metastore.list(&asked.call, read).await
    }

    pub(crate) async fn get_segment_states(
        &self,
        asked: &CallContext<GetSegmentStatesRequest>,
    ) -> Result<GetSegmentStatesResponse, CallError> {
        let ids = asked.message.segment_i_ds.clone();
        let read = move |view: &View<'_>| {
            let mut states = Vec::with_capacity(ids.len());
            for id in ids {
                let mut info = SegmentStateInfo { segment_id: id, status: ok(), ..SegmentStateInfo::default() };
                match view.segments().get(id)?.filter(|row| row.state() != SegmentState::Dropped) {
                    Some(row) => {
                        info.state = row.state;
                        info.start_position = row.start_position;
                    }
                    None => info.set_state(SegmentState::NotExist),
                }
                states.push(info);
            }
            Ok(GetSegmentStatesResponse { status: ok(), states })
        };
        self.metastore.list(&asked.call, read).await
    }

    pub(crate) async fn get_flushed_segments(
        &self,
        asked: &CallContext<GetFlushedSegmentsRequest>,
    ) -> Result<GetFlushedSegmentsResponse, CallError> {
        let GetFlushedSegmentsRequest { collection_id, partition_id, include_unhealthy, .. } = asked.message;
        let read = move |view: &View<'_>| {
            let partition = (partition_id >= 0).then_some(partition_id);
            let mut segments = view.segments().of_collection(collection_id, partition)?;
            segments.retain(|row| match row.state() {
                SegmentState::Flushed => true,
                SegmentState::Dropped => include_unhealthy,
                _ => false,
            });
            let segments = segments.into_iter().map(|row| row.id).collect();
            Ok(GetFlushedSegmentsResponse { status: ok(), segments })
        };
        self.metastore.list(&asked.call, read).await
    }

    /// Returns the segments that clients see: the results of sorts and compactions, not their inputs.
    pub(crate) async fn get_segments_by_states(
        &self,
        asked: &CallContext<GetSegmentsByStatesRequest>,
    ) -> Result<GetSegmentsByStatesResponse, CallError> {
        let GetSegmentsByStatesRequest { collection_id, partition_id, states, .. } = asked.message.clone();
        let read = move |view: &View<'_>| {
            let partition = (partition_id > 0).then_some(partition_id);
            let shown = recovery::current(view, collection_id, partition)?;
            let segments = shown.into_iter().filter(|row| states.contains(&row.state)).map(|row| row.id).collect();
            Ok(GetSegmentsByStatesResponse { status: ok(), segments })
        };
        self.metastore.list(&asked.call, read).await
    }
}
