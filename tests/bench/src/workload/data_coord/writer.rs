//! The calls of a streaming node: it creates a segment, and saves its files several times. The last save flushes it.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use roost_core::pb::common::{MsgBase, SegmentLevel};
use roost_core::pb::data::data_coord_client::DataCoordClient;
use roost_core::pb::data::{AllocSegmentRequest, CheckPoint, SaveBinlogPathsRequest, SegmentStartPosition};
use tonic::Status;
use tonic::transport::Channel;

use super::fixture::{Home, SAVES, files, position, segment_id};
use crate::load::Client;
use crate::milvus::accepted;

/// A prime, so that consecutive segments belong to distant collections.
const STRIDE: usize = 7919;

/// The collections of a cluster, and the number of its next segment.
pub struct Segments {
    pub homes: Vec<Home>,
    /// The server id of the streaming node that owns all channels.
    pub owner: i64,
    pub next: AtomicUsize,
}

pub struct Writer {
    client: DataCoordClient<Channel>,
    segments: Arc<Segments>,
    segment: AllocSegmentRequest,
    saves: i64,
}

impl Writer {
    pub fn new(channel: Channel, segments: Arc<Segments>) -> Self {
        Writer { client: DataCoordClient::new(channel), segments, segment: Default::default(), saves: SAVES }
    }

    pub async fn create(&mut self) -> Result<(), Status> {
        let number = self.segments.next.fetch_add(1, Ordering::Relaxed);
        let home = &self.segments.homes[number * STRIDE % self.segments.homes.len()];
        self.segment = AllocSegmentRequest {
            segment_id: segment_id(number),
            collection_id: home.collection_id,
            partition_id: home.partition_id,
            vchannel: home.vchannels[number % home.vchannels.len()].clone(),
            storage_version: 2,
            is_created_by_streaming: true,
            schema_version: 0,
        };
        self.saves = 0;
        accepted(&self.client.alloc_segment(self.segment.clone()).await?.into_inner().status.unwrap_or_default())
    }

    /// Saves all files that the segment has after this number of saves.
    pub async fn save(&mut self, saves: i64) -> Result<(), Status> {
        let AllocSegmentRequest { segment_id, collection_id, partition_id, ref vchannel, .. } = self.segment;
        let files = files(segment_id, saves);
        let start = SegmentStartPosition { segment_id, start_position: Some(position(vchannel, segment_id)) };
        let saved = CheckPoint { segment_id, position: Some(position(vchannel, segment_id + saves)), num_of_rows: 0 };
        let request = SaveBinlogPathsRequest {
            base: Some(MsgBase { source_id: self.segments.owner, ..Default::default() }),
            segment_id,
            collection_id,
            partition_id,
            channel: vchannel.clone(),
            field2_binlog_paths: files.binlogs,
            field2_statslog_paths: files.statslogs,
            check_points: vec![saved],
            start_positions: if self.saves == 0 { vec![start] } else { Vec::new() },
            flushed: saves == SAVES,
            seg_level: SegmentLevel::L1.into(),
            storage_version: 2,
            with_full_binlogs: true,
            ..Default::default()
        };
        self.saves = saves;
        accepted(&self.client.save_binlog_paths(request).await?.into_inner())
    }
}

/// Only saves count as calls. The first one of a segment includes its creation.
impl Client for Writer {
    async fn call(&mut self) -> Result<(), Status> {
        if self.saves == SAVES {
            self.create().await?;
        }
        self.save(self.saves + 1).await
    }
}
