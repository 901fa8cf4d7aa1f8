//! A client that acts like a streaming node: it allocates a segment, saves binlogs several times, and flushes it.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use roost_state_machine::pb::common::{MsgBase, SegmentLevel};
use roost_state_machine::pb::data::data_coord_client::DataCoordClient;
use roost_state_machine::pb::data::{AllocSegmentRequest, CheckPoint, SaveBinlogPathsRequest, SegmentStartPosition};
use tonic::Status;
use tonic::transport::Channel;

use super::fixture::{CollectionMeta, SAVES, files, position, segment_id};
use crate::load::Client;
use crate::milvus::check_status;

/// A prime, so that consecutive segments belong to distant collections.
const STRIDE: usize = 7919;

/// State shared by all writers: the cluster's collections and the next segment number.
pub struct WriterContext {
    pub collections: Vec<CollectionMeta>,
    /// The server id of the streaming node that owns all channels.
    pub owner: i64,
    pub next: AtomicUsize,
}

pub struct Writer {
    client: DataCoordClient<Channel>,
    ctx: Arc<WriterContext>,
    segment: AllocSegmentRequest,
    saves: i64,
}

impl Writer {
    pub fn new(channel: Channel, ctx: Arc<WriterContext>) -> Self {
        Writer { client: DataCoordClient::new(channel), ctx, segment: Default::default(), saves: SAVES }
    }

    pub async fn alloc_segment(&mut self) -> Result<(), Status> {
        let number = self.ctx.next.fetch_add(1, Ordering::Relaxed);
        let collection = &self.ctx.collections[number * STRIDE % self.ctx.collections.len()];
        self.segment = AllocSegmentRequest {
            segment_id: segment_id(number),
            collection_id: collection.collection_id,
            partition_id: collection.partition_id,
            vchannel: collection.vchannels[number % collection.vchannels.len()].clone(),
            storage_version: 2,
            is_created_by_streaming: true,
            schema_version: 0,
        };
        self.saves = 0;
        check_status(&self.client.alloc_segment(self.segment.clone()).await?.into_inner().status.unwrap_or_default())
    }

    /// Sends save number `saves`, which lists all binlogs of the segment so far. The last save flushes the segment.
    pub async fn save(&mut self, saves: i64) -> Result<(), Status> {
        let AllocSegmentRequest { segment_id, collection_id, partition_id, ref vchannel, .. } = self.segment;
        let files = files(segment_id, saves);
        let start = SegmentStartPosition { segment_id, start_position: Some(position(vchannel, segment_id)) };
        let checkpoint =
            CheckPoint { segment_id, position: Some(position(vchannel, segment_id + saves)), num_of_rows: 0 };
        let request = SaveBinlogPathsRequest {
            base: Some(MsgBase { source_id: self.ctx.owner, ..Default::default() }),
            segment_id,
            collection_id,
            partition_id,
            channel: vchannel.clone(),
            field2_binlog_paths: files.binlogs,
            field2_statslog_paths: files.statslogs,
            check_points: vec![checkpoint],
            start_positions: if self.saves == 0 { vec![start] } else { Vec::new() },
            flushed: saves == SAVES,
            seg_level: SegmentLevel::L1.into(),
            storage_version: 2,
            with_full_binlogs: true,
            ..Default::default()
        };
        self.saves = saves;
        check_status(&self.client.save_binlog_paths(request).await?.into_inner())
    }
}

/// Only SaveBinlogPaths counts as a call. The latency of a segment's first save includes AllocSegment.
impl Client for Writer {
    async fn call(&mut self) -> Result<(), Status> {
        if self.saves == SAVES {
            self.alloc_segment().await?;
        }
        self.save(self.saves + 1).await
    }
}
