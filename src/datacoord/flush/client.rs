//! Flush RPCs for clients that connect without a proxy: the coordinator appends the WAL messages that a proxy would. No
//! rows exist before the first streaming node joins, so until then every flush completes immediately.

use std::collections::BTreeSet;

use futures::future::try_join_all;
use roost_cluster::call::Call;
use roost_cluster::call_error::CallError;
use roost_cluster::lookup::require_collection;
use roost_cluster::rpc::handler::CallContext;
use roost_milvus::schema;
use roost_state_machine::error::Rejection;
use roost_state_machine::limits::COLLECTIONS_PER_FLUSH;
use roost_state_machine::pb::common::{self, SegmentState};
use roost_state_machine::pb::milvus::flush_all_response::MessageEntry;
use roost_state_machine::pb::milvus::flush_response::{CheckpointEntry, SegmentsEntry};
use roost_state_machine::pb::milvus::{
    FlushAllRequest, FlushAllResponse, FlushRequest, FlushResponse, GetFlushAllStateRequest, GetFlushAllStateResponse,
    GetFlushStateRequest, GetFlushStateResponse, GetPersistentSegmentInfoRequest, GetPersistentSegmentInfoResponse,
    PersistentSegmentInfo,
};
use roost_state_machine::pb::schema::LongArray;
use roost_state_machine::pb::store;
use roost_state_machine::state::View;

use super::{are_flushed, manual_flush, read_flush_status, sealed_segments, unix_seconds};
use crate::{DataCoord, recovery};

impl DataCoord {
    /// Flushes collections. Must run on the leader. All collections must exist.
    pub async fn flush(&self, request: &CallContext<FlushRequest>) -> Result<FlushResponse, CallError> {
        let FlushRequest { db_name, collection_names, .. } = &request.message;
        let names = collection_names.iter().collect::<BTreeSet<_>>();
        if names.len() > COLLECTIONS_PER_FLUSH {
            let detail = format!("{} collections, at most {COLLECTIONS_PER_FLUSH} can be flushed at once", names.len());
            return Err(Rejection::ParameterTooLarge { detail }.into());
        }
        let database = request.database(db_name).to_owned();
        let requested: Vec<String> = names.into_iter().cloned().collect();
        let read = move |view: &View<'_>| {
            // Keep only the id and vchannels: schemas are large, and many names may be aliases of one collection.
            let strip_schema =
                |store::Collection { id, vchannels, .. }| store::Collection { id, vchannels, ..Default::default() };
            let row = |name| require_collection(view, &database, name).map(strip_schema);
            let rows = requested.iter().map(|name| Ok((name.clone(), row(name)?)));
            let rows = rows.collect::<Result<Vec<_>, CallError>>()?;
            Ok((rows, view.streaming()?.ever_enabled))
        };
        let (rows, has_wal) = self.metastore.list(&request.call, read).await?;
        let ts = self.metastore.timestamp(&request.call).await?;
        let mut response = FlushResponse {
            status: Some(common::Status::default()),
            db_name: request.database(db_name).to_owned(),
            coll_seal_times: rows.iter().map(|(name, _)| (name.clone(), unix_seconds(ts))).collect(),
            coll_flush_ts: rows.iter().map(|(name, _)| (name.clone(), ts)).collect(),
            ..FlushResponse::default()
        };
        for (name, row) in rows {
            let sealed = if has_wal { self.append_flush(&request.call, &row, ts).await? } else { Vec::new() };
            let status = self.metastore.list(&request.call, move |view| Ok(read_flush_status(view, &row)?)).await?;
            response.coll_seg_i_ds.push(segments_entry(&name, sealed));
            response.flush_coll_seg_i_ds.push(segments_entry(&name, status.flushed));
            // Like Milvus, return only the last collection's checkpoints.
            let checkpoints = status.checkpoints.into_iter();
            response.channel_cps =
                checkpoints.map(|(key, position)| CheckpointEntry { key, value: Some(position) }).collect();
        }
        Ok(response)
    }

    /// Writes the flush message to all vchannels. Returns the segments that the streaming nodes have sealed.
    async fn append_flush(&self, call: &Call, row: &store::Collection, ts: u64) -> Result<Vec<i64>, CallError> {
        let append = |vchannel| self.wal.append(call, vchannel, manual_flush(row.id, vchannel, ts));
        let results = try_join_all(row.vchannels.iter().map(String::as_str).map(append)).await?;
        Ok(results.iter().flat_map(sealed_segments).collect())
    }

    /// Returns the state of a flush. Unknown segments count as flushed, as in Milvus.
    pub async fn flush_state(
        &self,
        request: &CallContext<GetFlushStateRequest>,
    ) -> Result<GetFlushStateResponse, CallError> {
        let GetFlushStateRequest { db_name, collection_name, segment_i_ds, flush_ts } = &request.message;
        let vchannels = if collection_name.is_empty() {
            Vec::new()
        } else {
            schema::check_collection(collection_name)?;
            self.collection(request, db_name, collection_name).await?.vchannels
        };
        let view = self.metastore.view(&request.call).await?;
        let flushed = !view.streaming()?.ever_enabled || are_flushed(&view, &vchannels, segment_i_ds, *flush_ts)?;
        Ok(GetFlushStateResponse { status: Some(common::Status::default()), flushed })
    }

    /// Flushes everything that was written before the returned timestamp. Must run on the leader.
    pub async fn flush_all(&self, request: &CallContext<FlushAllRequest>) -> Result<FlushAllResponse, CallError> {
        let status = Some(common::Status::default());
        if self.has_wal(request).await? {
            let result = self.broadcast_flush_all(request).await?;
            let flush_all_ts = result.max_ts;
            let cluster_info = Some(result.cluster_info());
            let entries = result.messages.into_iter().map(|(key, message)| MessageEntry { key, value: Some(message) });
            return Ok(FlushAllResponse { status, flush_all_ts, flush_all_msgs: entries.collect(), cluster_info });
        }
        let flush_all_ts = self.metastore.timestamp(&request.call).await?;
        Ok(FlushAllResponse { status, flush_all_ts, ..FlushAllResponse::default() })
    }

    pub async fn flush_all_state(
        &self,
        request: &CallContext<GetFlushAllStateRequest>,
    ) -> Result<GetFlushAllStateResponse, CallError> {
        if self.has_wal(request).await? {
            return self.get_flush_all_state(request).await;
        }
        let status = Some(common::Status::default());
        Ok(GetFlushAllStateResponse { status, flushed: true, ..GetFlushAllStateResponse::default() })
    }

    async fn has_wal<T>(&self, request: &CallContext<T>) -> Result<bool, CallError> {
        let view = self.metastore.view(&request.call).await?;
        Ok(view.streaming()?.ever_enabled)
    }

    /// Returns the saved segments of a collection, which must exist.
    pub async fn persistent_segments(
        &self,
        request: &CallContext<GetPersistentSegmentInfoRequest>,
    ) -> Result<GetPersistentSegmentInfoResponse, CallError> {
        let GetPersistentSegmentInfoRequest { db_name, collection_name, states, .. } = &request.message;
        let row = self.collection(request, db_name, collection_name).await?;
        let states: BTreeSet<i32> = if states.is_empty() {
            [SegmentState::Flushing, SegmentState::Flushed, SegmentState::Sealed].map(i32::from).into()
        } else {
            states.iter().copied().collect()
        };
        let read = move |view: &View<'_>| {
            let mut segments = recovery::visible_segments(view, row.id, None)?;
            if states.contains(&i32::from(SegmentState::Dropped)) {
                segments.retain(|row| row.state() != SegmentState::Dropped);
                for vchannel in &row.vchannels {
                    let all = view.segments().by_channel(vchannel)?;
                    segments.extend(all.into_iter().filter(|row| row.state() == SegmentState::Dropped));
                }
            }
            segments.retain(|row| states.contains(&row.state));
            Ok(segments.into_iter().map(to_persistent_info).collect())
        };
        let infos = self.metastore.list(&request.call, read).await?;
        Ok(GetPersistentSegmentInfoResponse { status: Some(common::Status::default()), infos })
    }
}

fn segments_entry(collection: &str, segments: Vec<i64>) -> SegmentsEntry {
    SegmentsEntry { key: collection.to_owned(), value: Some(LongArray { data: segments }) }
}

fn to_persistent_info(row: store::Segment) -> PersistentSegmentInfo {
    PersistentSegmentInfo {
        segment_id: row.id,
        collection_id: row.collection_id,
        partition_id: row.partition_id,
        num_rows: row.rows,
        state: row.state,
        level: row.level,
        is_sorted: row.sorted,
        storage_version: row.storage_version,
        insert_channel: row.vchannel,
        compaction_from: row.compaction_from,
    }
}
