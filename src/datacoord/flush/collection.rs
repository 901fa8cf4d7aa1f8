//! Flushes that a proxy has written to the logs. The proxy then requests their state.

use roost_core::cluster::call_error::CallError;
use roost_core::error::Rejection;
use roost_core::pb::common;
use roost_core::pb::data::{FlushRequest, FlushResponse, GetFlushStateRequest};
use roost_core::pb::milvus::GetFlushStateResponse;
use roost_core::rpc::handler::CallContext;
use roost_core::state::View;

use super::{is_flushed, seconds, standing};
use crate::DataCoord;

impl DataCoord {
    pub(crate) async fn flush_collection(&self, asked: &CallContext<FlushRequest>) -> Result<FlushResponse, CallError> {
        let FlushRequest { db_id, collection_id, .. } = asked.message;
        let read = move |view: &View<'_>| {
            let row = view.collection_by_id(collection_id)?;
            let row = row.ok_or(Rejection::CollectionIdNotFound { id: collection_id })?;
            Ok(standing(view, &row)?)
        };
        let standing = self.metastore.list(&asked.call, read).await?;
        let flush_ts = self.metastore.timestamp(&asked.call).await?;
        Ok(FlushResponse {
            status: Some(common::Status::default()),
            db_id,
            collection_id,
            // Streaming nodes seal segments, and have sent the proxy their ids.
            segment_i_ds: Vec::new(),
            flush_segment_i_ds: standing.flushed,
            time_of_seal: seconds(flush_ts),
            flush_ts,
            channel_cps: standing.checkpoints,
        })
    }

    pub(crate) async fn get_flush_state(
        &self,
        asked: &CallContext<GetFlushStateRequest>,
    ) -> Result<GetFlushStateResponse, CallError> {
        let GetFlushStateRequest { segment_i_ds, flush_ts, collection_id, .. } = &asked.message;
        let view = self.metastore.view(&asked.call).await?;
        let collection = view.collection_by_id(*collection_id)?;
        let flushed = is_flushed(&view, collection.as_ref(), segment_i_ds, *flush_ts)?;
        Ok(GetFlushStateResponse { status: Some(common::Status::default()), flushed })
    }
}
