//! Flushes collections, for clients and for the control API.

use roost_state_machine::error::ok_status;
use roost_state_machine::pb::data::data_coord_client::DataCoordClient;
use roost_state_machine::pb::internal::RateType;
use roost_state_machine::pb::messages::{ManualFlushMessageHeader, MessageType};
use roost_state_machine::pb::milvus::flush_response::SegmentsEntry;
use roost_state_machine::pb::schema::LongArray;
use roost_state_machine::pb::{common, data};
use tokio::time::Instant;
use tonic::Status;

use super::collection::{check_status, rpc_error};
use super::rows::{FlushRequest, FlushResponse, GetFlushStateRequest, GetFlushStateResponse};
use super::{Proxy, RETRY_TIMEOUT};
use crate::coordinator::call;
use crate::limits;
use crate::message::new_message;
use crate::reactions::{CallOutcome, Reaction, reaction_to};

/// A flush that has begun.
struct Sealed {
    segments: Vec<i64>,
    flush_ts: u64,
    response: data::FlushResponse,
}

impl Proxy {
    /// Seals the growing segments, and tells the coordinator.
    async fn seal(&self, collection_id: i64, channels: &[String]) -> Result<Sealed, Status> {
        let mut segments = Vec::new();
        let flush_ts = self.world.wals.tick();
        for vchannel in channels {
            let header = ManualFlushMessageHeader { collection_id, flush_ts, segment_ids: Vec::new() };
            let message = new_message(MessageType::ManualFlush, vchannel, &header, Vec::new());
            let (_, sealed) =
                self.write_to(vchannel, |pchannel, owner| pchannel.wal.produce(owner, message.clone())).await?;
            segments.extend(sealed);
        }
        let request = data::FlushRequest { collection_id, ..data::FlushRequest::default() };
        let response = call!(self.world.coordinator, DataCoordClient, flush, request).await?;
        Ok(Sealed { segments, flush_ts, response })
    }

    async fn ask_flushed(&self, id: i64, segments: &[i64], flush_ts: u64) -> Result<GetFlushStateResponse, Status> {
        let segment_i_ds = segments.to_vec();
        let request = data::GetFlushStateRequest { segment_i_ds, flush_ts, collection_id: id, ..Default::default() };
        call!(self.world.coordinator, DataCoordClient, get_flush_state, request).await
    }

    /// Seals the growing segments, and waits until the coordinator reports them as flushed.
    pub async fn flush(&self, collection_id: i64) -> Result<Vec<i64>, Status> {
        let sealed = self.seal(collection_id, &self.channels(collection_id)?).await?;
        if let Reaction::Fail(code) = reaction_to(CallOutcome::Reply(sealed.response.status.as_ref())) {
            return Err(Status::internal(format!("Flush: {code}")));
        }
        let start = Instant::now();
        loop {
            let response = self.ask_flushed(collection_id, &sealed.segments, sealed.flush_ts).await?;
            if response.flushed && check_status(response.status.as_ref()).is_ok() {
                return Ok(sealed.segments);
            }
            if start.elapsed() > RETRY_TIMEOUT {
                return Err(Status::deadline_exceeded(format!("not flushed: {:?}", response.status)));
            }
            tokio::time::sleep(limits::POLL_INTERVAL).await;
        }
    }

    /// Serves Flush. The client then waits with GetFlushState.
    pub(super) async fn start_flush(
        &self,
        database: &str,
        request: &FlushRequest,
    ) -> Result<FlushResponse, common::Status> {
        let db_name = request.db_name.clone();
        let mut reply = FlushResponse { status: Some(ok_status()), db_name, ..FlushResponse::default() };
        for name in &request.collection_names {
            let collection = self.collection(&request.db_name, database, name).await?;
            self.rates.admit(RateType::DdlFlush, &collection, 0, 1)?;
            let Sealed { mut segments, flush_ts, response } =
                self.seal(collection.id, &collection.channels).await.map_err(rpc_error)?;
            check_status(response.status.as_ref())?;
            segments.retain(|id| !response.flush_segment_i_ds.contains(id));
            let entry = |data| SegmentsEntry { key: name.clone(), value: Some(LongArray { data }) };
            reply.coll_seg_i_ds.push(entry(segments));
            reply.flush_coll_seg_i_ds.push(entry(response.flush_segment_i_ds));
            reply.coll_seal_times.insert(name.clone(), response.time_of_seal);
            reply.coll_flush_ts.insert(name.clone(), flush_ts);
        }
        Ok(reply)
    }

    pub(super) async fn flush_state(
        &self,
        database: &str,
        request: &GetFlushStateRequest,
    ) -> Result<GetFlushStateResponse, common::Status> {
        let collection = self.collection(&request.db_name, database, &request.collection_name).await?;
        self.ask_flushed(collection.id, &request.segment_i_ds, request.flush_ts).await.map_err(rpc_error)
    }
}
