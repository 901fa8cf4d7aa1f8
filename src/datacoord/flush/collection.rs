//! Per-collection flush RPCs from proxies. The proxy appends the flush message to the WAL, then polls the state here.

use roost_cluster::call_error::CallError;
use roost_cluster::rpc::handler::CallContext;
use roost_state_machine::error::Rejection;
use roost_state_machine::pb::common;
use roost_state_machine::pb::data::{FlushRequest, FlushResponse, GetFlushStateRequest};
use roost_state_machine::pb::milvus::GetFlushStateResponse;
use roost_state_machine::state::View;

use super::{are_flushed, read_flush_status, unix_seconds};
use crate::DataCoord;

impl DataCoord {
    pub(crate) async fn flush_collection(
        &self,
        request: &CallContext<FlushRequest>,
    ) -> Result<FlushResponse, CallError> {
        let FlushRequest { db_id, collection_id, .. } = request.message;
        let read = move |view: &View<'_>| {
            let row = view.collection_by_id(collection_id)?;
            let row = row.ok_or(Rejection::CollectionIdNotFound { id: collection_id })?;
            Ok(read_flush_status(view, &row)?)
        };
        let flush_status = self.metastore.list(&request.call, read).await?;
        let flush_ts = self.metastore.timestamp(&request.call).await?;
        Ok(FlushResponse {
            status: Some(common::Status::default()),
            db_id,
            collection_id,
            // Streaming nodes seal segments, and have sent the proxy their ids.
            segment_i_ds: Vec::new(),
            flush_segment_i_ds: flush_status.flushed,
            time_of_seal: unix_seconds(flush_ts),
            flush_ts,
            channel_cps: flush_status.checkpoints,
        })
    }

    pub(crate) async fn get_flush_state(
        &self,
        request: &CallContext<GetFlushStateRequest>,
    ) -> Result<GetFlushStateResponse, CallError> {
        let GetFlushStateRequest { segment_i_ds, flush_ts, collection_id, .. } = &request.message;
        let view = self.metastore.view(&request.call).await?;
        let vchannels = view.collection_by_id(*collection_id)?.unwrap_or_default().vchannels;
        let flushed = are_flushed(&view, &vchannels, segment_i_ds, *flush_ts)?;
        Ok(GetFlushStateResponse { status: Some(common::Status::default()), flushed })
    }
}
