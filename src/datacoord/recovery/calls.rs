//! The calls that return recovery information.

use roost_core::cluster::call_error::CallError;
use roost_core::error::Rejection;
use roost_core::pb::common;
use roost_core::pb::data::{
    GetChannelRecoveryInfoRequest, GetChannelRecoveryInfoResponse, GetRecoveryInfoRequest, GetRecoveryInfoRequestV2,
    GetRecoveryInfoResponse, GetRecoveryInfoResponseV2, SegmentBinlogs,
};
use roost_core::rpc::handler::CallContext;
use roost_core::state::View;
use roost_core::state::segment::{collection_of, is_dropped};

use super::{Recovery, channel_recovery, later_deletes, recovery};
use crate::DataCoord;

impl DataCoord {
    /// Returns what a streaming node needs to open a vchannel's log. A node skips a vchannel that is reported as
    /// dropped until it opens the log again. That error is therefore returned only for vchannels that no
    /// collection has.
    pub(crate) async fn get_channel_recovery_info(
        &self,
        asked: &CallContext<GetChannelRecoveryInfoRequest>,
    ) -> Result<GetChannelRecoveryInfoResponse, CallError> {
        let vchannel = asked.message.vchannel.clone();
        let read = move |view: &View<'_>| {
            let collection_id = collection_of(&vchannel)
                .ok_or_else(|| Rejection::invalid(format!("invalid vchannel name: {}", vchannel.escape_debug())))?;
            let gone = || Rejection::ChannelNotAvailable { channel: vchannel.clone() };
            let collection = view.collection_by_id(collection_id)?;
            let collection = collection.filter(|row| !row.has_retired(&vchannel)).ok_or_else(gone)?;
            if view.segments().checkpoint(&vchannel)?.is_some_and(|position| is_dropped(&position)) {
                return Err(gone().into());
            }
            let detail = format!("collection {collection_id} has no place in the log of {vchannel} yet");
            // An orphan never gets a place, and its node saves nothing of the whole WAL while it waits for one.
            let missing =
                if collection.vchannels.contains(&vchannel) { Rejection::NotReady { detail } } else { gone() };
            Ok(channel_recovery(view, &collection, &vchannel)?.ok_or(missing)?)
        };
        self.metastore.list(&asked.call, read).await
    }

    pub(crate) async fn get_recovery_info_v2(
        &self,
        asked: &CallContext<GetRecoveryInfoRequestV2>,
    ) -> Result<GetRecoveryInfoResponseV2, CallError> {
        let (collection_id, partitions) = (asked.message.collection_id, asked.message.partition_i_ds.clone());
        let read = move |view: &View<'_>| {
            let Recovery { channels, segments } = recovery(view, collection_id, &partitions)?;
            Ok(GetRecoveryInfoResponseV2 { status: Some(common::Status::default()), channels, segments })
        };
        self.metastore.list(&asked.call, read).await
    }

    /// Serves nodes older than 2.3, which expect all files in one answer.
    pub(crate) async fn get_recovery_info(
        &self,
        asked: &CallContext<GetRecoveryInfoRequest>,
    ) -> Result<GetRecoveryInfoResponse, CallError> {
        let GetRecoveryInfoRequest { collection_id, partition_id, .. } = asked.message;
        let root = self.storage.root().to_owned();
        let read = move |view: &View<'_>| {
            let partitions = (partition_id > 0).then_some(partition_id);
            let Recovery { channels, segments } = recovery(view, collection_id, partitions.as_slice())?;
            let mut binlogs = Vec::with_capacity(segments.len());
            for segment in segments {
                let mut files = view.segments().files(segment.id)?;
                files.deltalogs.extend(later_deletes(view, segment.id, &root)?);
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
        self.metastore.list(&asked.call, read).await
    }
}
