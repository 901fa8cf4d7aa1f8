//! The RPCs that return recovery info for vchannels and collections.

use roost_cluster::call_error::CallError;
use roost_cluster::rpc::handler::CallContext;
use roost_state_machine::error::Rejection;
use roost_state_machine::pb::common;
use roost_state_machine::pb::data::{
    GetChannelRecoveryInfoRequest, GetChannelRecoveryInfoResponse, GetRecoveryInfoRequest, GetRecoveryInfoRequestV2,
    GetRecoveryInfoResponse, GetRecoveryInfoResponseV2, SegmentBinlogs,
};
use roost_state_machine::state::data::segment::{collection_of, is_dropped};
use roost_state_machine::state::{View, closing};

use super::{RecoveryInfo, SuccessorDeletes, channel_recovery, recovery_info};
use crate::DataCoord;

impl DataCoord {
    /// Returns what a streaming node needs to recover a vchannel from the WAL. `ChannelNotAvailable` makes the node
    /// skip the vchannel until it reopens the WAL, so it is only for vchannels that are dropped or in no collection.
    pub(crate) async fn get_channel_recovery_info(
        &self,
        request: &CallContext<GetChannelRecoveryInfoRequest>,
    ) -> Result<GetChannelRecoveryInfoResponse, CallError> {
        let vchannel = request.message.vchannel.clone();
        let read = move |view: &View<'_>| {
            let collection_id = collection_of(&vchannel)
                .ok_or_else(|| Rejection::invalid(format!("invalid vchannel name: {}", vchannel.escape_debug())))?;
            let not_available = || Rejection::ChannelNotAvailable { channel: vchannel.clone() };
            let collection = view.collection_in_any_state(collection_id)?;
            let collection = collection.filter(|row| !row.has_retired(&vchannel)).ok_or_else(not_available)?;
            if !closing::is_open(view.as_ref(), &collection)?
                || view.segments().checkpoint(&vchannel)?.is_some_and(|position| is_dropped(&position))
            {
                return Err(not_available().into());
            }
            let detail = format!("collection {collection_id} has no WAL position on {vchannel} yet");
            // A vchannel that the collection does not list never gets a position, so `NotReady` would stall its WAL.
            let error =
                if collection.vchannels.contains(&vchannel) { Rejection::NotReady { detail } } else { not_available() };
            Ok(channel_recovery(view, &collection, &vchannel)?.ok_or(error)?)
        };
        self.metastore.list(&request.call, read).await
    }

    pub(crate) async fn get_recovery_info_v2(
        &self,
        request: &CallContext<GetRecoveryInfoRequestV2>,
    ) -> Result<GetRecoveryInfoResponseV2, CallError> {
        let collection_id = request.message.collection_id;
        let partitions = request.message.partition_i_ds.clone();
        let read = move |view: &View<'_>| {
            let RecoveryInfo { channels, segments, .. } = recovery_info(view, collection_id, &partitions)?;
            Ok(GetRecoveryInfoResponseV2 { status: Some(common::Status::default()), channels, segments })
        };
        self.metastore.list(&request.call, read).await
    }

    /// Serves nodes older than Milvus 2.3, which expect all binlogs in one response.
    pub(crate) async fn get_recovery_info(
        &self,
        request: &CallContext<GetRecoveryInfoRequest>,
    ) -> Result<GetRecoveryInfoResponse, CallError> {
        let GetRecoveryInfoRequest { collection_id, partition_id, .. } = request.message;
        let root = self.storage.root().to_owned();
        let read = move |view: &View<'_>| {
            let partitions = (partition_id > 0).then_some(partition_id);
            let RecoveryInfo { channels, segments, .. } = recovery_info(view, collection_id, partitions.as_slice())?;
            let mut binlogs = Vec::with_capacity(segments.len());
            for segment in segments {
                let mut files = view.segments().files(segment.id)?;
                files.deltalogs.extend(SuccessorDeletes::read(view, segment.id, &root)?.deltalogs);
                binlogs.push(SegmentBinlogs {
                    segment_id: segment.id,
                    field_binlogs: files.binlogs,
                    num_of_rows: segment.num_of_rows,
                    statslogs: files.statslogs,
                    deltalogs: files.deltalogs,
                    insert_channel: segment.insert_channel,
                    text_stats_logs: files.text_stats,
                });
            }
            Ok(GetRecoveryInfoResponse { status: Some(common::Status::default()), channels, binlogs })
        };
        self.metastore.list(&request.call, read).await
    }
}
