//! The flusher of a streaming node. It reads the node's WAL, writes segments to the object store, and reports binlog
//! paths, channel checkpoints and dropped vchannels to the coordinator.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use roost_platform::process::backoff::Backoff;
use roost_state_machine::pb::common::MsgBase;
use roost_state_machine::pb::data::data_coord_client::DataCoordClient;
use roost_state_machine::pb::data::{
    AllocSegmentRequest, GetChannelRecoveryInfoRequest, GetSegmentInfoRequest, HandleCommitVchannelRequest,
    SegmentInfo, UpdateChannelCheckpointRequest,
};
use roost_state_machine::pb::messages::{
    CommitImportMessageHeader, DropPartitionMessageHeader, FlushMessageHeader, InsertMessageHeader, MessageType,
};
use roost_state_machine::pb::msg::MsgPosition;
use tokio::time::{Instant, sleep_until};
use tonic::Status;

use super::channels::OpenChannel;
use super::flusher_calls::call_datacoord;
use super::message;
use super::node::Node;
use super::replay::report_drop;
use super::segment_writer::{SaveMode, SegmentWriter, VChannelState, WriteBuffer};
use super::wal::WalRecord;
use crate::limits;

/// How soon a node reports a changed channel checkpoint.
const CHECKPOINT_INTERVAL: Duration = Duration::from_millis(500);
/// The deadline that Milvus sends with a report of checkpoints.
const CHECKPOINT_TIMEOUT: Duration = Duration::from_secs(20);
/// A WAL with more vchannels than this reports at Milvus' slower interval, or the reports would dominate the load.
const FAST_REPORT_VCHANNELS_MAX: usize = 100;
const MILVUS_CHECKPOINT_INTERVAL: Duration = Duration::from_secs(60);

/// The number of records read from the WAL at a time.
const READ_BATCH_SIZE: usize = 64;
/// How many records the checkpoint of an idle vchannel may lag; in Milvus it follows the time ticks. If it never
/// advanced, each new owner would reread the WAL and acknowledge its broadcasts from the oldest idle collection on.
const IDLE_LAG: u64 = 256;

/// Saves the rows and deletes of one pchannel while its node owns it.
pub struct Flusher {
    node: Arc<Node>,
    pchannel: Arc<OpenChannel>,
    channels: BTreeMap<String, VChannelState>,
    /// The end offset of the WAL when it was opened. Vchannels created before it were either recovered or dropped.
    opened_at: u64,
    /// The last report. It is resent with exponential backoff, up to Milvus' interval.
    reported: Vec<MsgPosition>,
    resend_backoff: Backoff,
    resend_at: Instant,
}

impl Flusher {
    /// Runs until the pchannel is closed.
    pub async fn run(node: Arc<Node>, pchannel: Arc<OpenChannel>) {
        let mut flusher = Flusher {
            node: node.clone(),
            pchannel: pchannel.clone(),
            channels: BTreeMap::new(),
            opened_at: 0,
            reported: Vec::new(),
            resend_backoff: Backoff::new(CHECKPOINT_INTERVAL, MILVUS_CHECKPOINT_INTERVAL),
            resend_at: Instant::now(),
        };
        tokio::select! {
            biased;
            () = pchannel.closed() => {}
            Err(status) = flusher.flush_loop() => node.exit(&format!("nothing is flushed: {status}")),
        }
    }

    async fn flush_loop(&mut self) -> Result<(), Status> {
        let vchannels: Vec<(String, i64)> = {
            let shards = self.pchannel.wal.shards();
            self.opened_at = *self.pchannel.wal.end_offset().borrow();
            shards.iter().map(|(vchannel, shard)| (vchannel.clone(), shard.collection_id)).collect()
        };
        let mut next = self.opened_at.min(self.pchannel.wal.checkpoint().offset());
        for (vchannel, collection_id) in vchannels {
            let Some(channel) = self.recover(&vchannel, collection_id).await? else { continue };
            next = next.min(message::offset_of(&channel.start).unwrap_or_default());
            self.channels.insert(vchannel, channel);
        }
        let mut end = self.pchannel.wal.end_offset();
        let mut synced_at = Instant::now();
        let mut wake_at = Instant::now();
        let mut interval = CHECKPOINT_INTERVAL;
        let mut is_idle = false;
        let sync_period = self.node.world.sync_period.unwrap_or(Duration::MAX);
        loop {
            end.mark_unchanged();
            loop {
                self.node.inject_delay().await;
                let records = self.pchannel.wal.records_in(self.pchannel.kind, next, READ_BATCH_SIZE);
                let Some(last) = records.last() else { break };
                next = last.offset + 1;
                for record in &records {
                    self.process(record).await?;
                    self.pchannel.wal.checkpoint().advance_past(record);
                }
                self.advance(last, IDLE_LAG);
                (wake_at, is_idle) = (wake_at.min(Instant::now() + interval), false);
            }
            tokio::select! {
                _ = end.changed() => continue,
                () = sleep_until(wake_at) => {}
            }
            if std::mem::replace(&mut is_idle, true) {
                self.node.wait_unpaused().await;
            }
            if synced_at.elapsed() >= sync_period {
                synced_at = Instant::now();
                self.pchannel.append_time_tick().await;
            }
            self.report_checkpoints().await;
            let is_large = self.channels.len() > FAST_REPORT_VCHANNELS_MAX;
            interval = if is_large { MILVUS_CHECKPOINT_INTERVAL } else { CHECKPOINT_INTERVAL };
            // Only a record changes a checkpoint, so sleep until the next resend or sync.
            let now = Instant::now();
            let until_sync = sync_period.saturating_sub(synced_at.elapsed());
            wake_at = now + self.resend_at.saturating_duration_since(now).min(until_sync).max(interval);
        }
    }

    /// Fetches a vchannel's seek position and segments from the coordinator. Returns `None` if it was dropped.
    async fn recover(&self, vchannel: &str, collection_id: i64) -> Result<Option<VChannelState>, Status> {
        let request = GetChannelRecoveryInfoRequest { base: None, vchannel: vchannel.to_owned() };
        let reply = call_datacoord!(&self.node, GetChannelRecoveryInfo, get_channel_recovery_info, request).await?;
        let Some(info) = reply.and_then(|reply| reply.info) else { return Ok(None) };
        let Some(start) = info.seek_position.filter(|position| position.timestamp < u64::MAX) else { return Ok(None) };
        if message::offset_of(&start).is_none() || start.wal_name() != self.pchannel.kind {
            self.node.crash(&format!("{vchannel} is to go on from an id that is none: {:?}", start.msg_id));
            return Ok(None);
        }
        let mut segments = BTreeMap::new();
        for ids in [info.unflushed_segment_ids, info.flushed_segment_ids] {
            for segment in self.fetch_segments(ids).await? {
                if !WriteBuffer::can_recover(&segment) {
                    self.node.crash("a growing segment of storage V3 lacks its manifest, formats or totals");
                }
                segments.insert(segment.id, WriteBuffer::recover(segment));
            }
        }
        Ok(Some(VChannelState { collection_id, last: start.clone(), start, segments, ..VChannelState::default() }))
    }

    async fn fetch_segments(&self, ids: Vec<i64>) -> Result<Vec<SegmentInfo>, Status> {
        if ids.is_empty() {
            return Ok(Vec::new());
        }
        let request = GetSegmentInfoRequest { base: self.base(), segment_i_ds: ids, include_un_healthy: true };
        let reply = call_datacoord!(&self.node, GetSegmentInfo, get_segment_info, request).await?;
        Ok(reply.unwrap_or_default().infos)
    }

    /// Reports an import commit. The flusher reads no further until the coordinator has accepted it.
    async fn report_commit(&self, vchannel: &str, record: &WalRecord) -> Result<(), Status> {
        if !self.node.is_v3() {
            self.node.crash("a node of Milvus 2.6 has read the commit of an import");
        }
        let CommitImportMessageHeader { job_id, .. } = message::header(&record.message.properties);
        let base = self.base();
        let vchannel = vchannel.to_owned();
        let commit_timestamp = record.time_tick;
        let request = HandleCommitVchannelRequest { base, job_id, vchannel, commit_timestamp };
        call_datacoord!(&self.node, HandleCommitVchannel, handle_commit_vchannel, request).await.map(drop)
    }

    fn base(&self) -> Option<MsgBase> {
        Some(MsgBase { source_id: self.pchannel.server_id, ..MsgBase::default() })
    }

    async fn process(&mut self, record: &WalRecord) -> Result<(), Status> {
        let properties = &record.message.properties;
        if message::broadcast(properties).is_none() {
            return self.execute(record).await;
        }
        self.node.wait_unmuted().await;
        // Milvus acknowledges a drop when it has saved the vchannel's buffers.
        if message::kind(properties) == Some(MessageType::DropCollection) {
            self.execute(record).await?;
            self.node.world.acknowledge(&record.message).await;
            return Ok(());
        }
        self.node.world.acknowledge(&record.message).await;
        self.execute(record).await
    }

    async fn execute(&mut self, record: &WalRecord) -> Result<(), Status> {
        let properties = &record.message.properties;
        let Some(kind) = message::kind(properties).filter(|_| !message::is_control(properties)) else { return Ok(()) };
        let vchannel = message::vchannel(properties).unwrap_or_default().to_owned();
        if kind == MessageType::CreateCollection {
            self.create_vchannel(&vchannel, record);
            return Ok(());
        }
        if kind == MessageType::DropCollection {
            return self.drop_vchannel(&vchannel, record).await;
        }
        if kind == MessageType::CommitImport {
            return self.report_commit(&vchannel, record).await;
        }
        if matches!(kind, MessageType::FlushAll | MessageType::TimeTick) {
            self.advance(record, 0);
            for vchannel in self.channels.keys().cloned().collect::<Vec<_>>() {
                self.save_buffers(&vchannel, 1).await?;
                self.save_deletes(&vchannel, SaveMode::Flushed).await?;
            }
            self.report_checkpoints().await;
            return Ok(());
        }
        let prefers_v3 = self.node.knobs().storage_v3 && self.node.is_v3();
        let format = |id| self.pchannel.wal.shards().storage_version(&vchannel, id, record.time_tick, prefers_v3);
        let Some(channel) = self.channels.get_mut(&vchannel) else { return Ok(()) };
        if record.time_tick <= channel.start.timestamp {
            return Ok(());
        }
        let position = message::position(&vchannel, record);
        match kind {
            MessageType::CreateSegment => {
                let FlushMessageHeader { collection_id, partition_id, segment_id } = message::header(properties);
                let buffer = channel.segments.entry(segment_id);
                let buffer = buffer.or_insert_with(|| WriteBuffer::new(partition_id, format(segment_id)));
                let schema_version = self.pchannel.wal.shards().schema_version(&vchannel, record.time_tick);
                let request = AllocSegmentRequest {
                    schema_version: if self.node.is_v3() { schema_version } else { 0 },
                    collection_id,
                    partition_id,
                    segment_id,
                    vchannel,
                    storage_version: buffer.storage_version,
                    is_created_by_streaming: true,
                };
                call_datacoord!(&self.node, AllocSegment, alloc_segment, request).await?;
            }
            MessageType::Insert => {
                let header: InsertMessageHeader = message::header(properties);
                for partition in header.partitions {
                    let segment_id = partition.segment_assignment.unwrap_or_default().segment_id;
                    let buffer = channel.segments.entry(segment_id);
                    let buffer = buffer.or_insert_with(|| WriteBuffer::new(partition.partition_id, format(segment_id)));
                    buffer.add(&position, message::rows(record));
                }
                channel.last = position;
                self.save_buffers(&vchannel, limits::BUFFER_ROWS).await?;
            }
            MessageType::Delete => {
                channel.first_delete.get_or_insert_with(|| position.clone());
                channel.deletes.extend(message::rows(record));
                channel.last = position;
            }
            MessageType::Flush => {
                let FlushMessageHeader { segment_id, .. } = message::header(properties);
                self.save(&vchannel, segment_id, &position, SaveMode::Flushed).await?;
            }
            MessageType::DropPartition => {
                let DropPartitionMessageHeader { partition_id, .. } = message::header(properties);
                let in_partition =
                    |(id, buffer): (&i64, &WriteBuffer)| (buffer.partition_id == partition_id).then_some(*id);
                for segment_id in channel.segments.iter().filter_map(in_partition).collect::<Vec<_>>() {
                    self.save(&vchannel, segment_id, &position, SaveMode::Dropped).await?;
                }
            }
            MessageType::ManualFlush
            | MessageType::AlterCollection
            | MessageType::SchemaChange
            | MessageType::TruncateCollection => {
                channel.last = position;
                self.save_deletes(&vchannel, SaveMode::Flushed).await?;
                let checkpoint = self.channels.get(&vchannel).map(VChannelState::checkpoint);
                self.send_checkpoints(checkpoint.into_iter().collect()).await;
            }
            _ => {}
        }
        Ok(())
    }

    /// Advances every vchannel that is at least `lag` records behind to `record`, which has been processed.
    fn advance(&mut self, record: &WalRecord, lag: u64) {
        for (vchannel, channel) in &mut self.channels {
            let behind = record.offset.saturating_sub(message::offset_of(&channel.last).unwrap_or_default());
            if behind >= lag && record.time_tick > channel.last.timestamp {
                channel.last = message::position(vchannel, record);
            }
        }
    }

    fn create_vchannel(&mut self, vchannel: &str, record: &WalRecord) {
        let collection_id = self.pchannel.wal.shards().get(vchannel).map(|shard| shard.collection_id);
        let Some(collection_id) = collection_id.filter(|_| record.offset >= self.opened_at) else { return };
        self.node.world.fields.unmark_dropped(collection_id);
        let start = message::position(vchannel, record);
        let channel = VChannelState { collection_id, last: start.clone(), start, ..VChannelState::default() };
        self.channels.entry(vchannel.to_owned()).or_insert(channel);
    }

    async fn drop_vchannel(&mut self, vchannel: &str, record: &WalRecord) -> Result<(), Status> {
        if let Some(channel) = self.channels.get_mut(vchannel) {
            let position = message::position(vchannel, record);
            channel.last = position.clone();
            let buffered = channel.segments.iter().filter(|(_, buffer)| buffer.unsaved_rows() > 0);
            self.node.world.fields.mark_dropped(channel.collection_id);
            for segment_id in buffered.map(|(id, _)| *id).collect::<Vec<_>>() {
                self.save(vchannel, segment_id, &position, SaveMode::Dropped).await?;
            }
            self.save_deletes(vchannel, SaveMode::Dropped).await?;
        }
        if self.channels.remove(vchannel).is_some() || record.offset >= self.opened_at {
            report_drop(&self.node, &self.pchannel.wal, vchannel).await?;
        }
        Ok(())
    }

    /// Saves the segments that buffer at least `rows_min` rows, without sealing them.
    async fn save_buffers(&mut self, vchannel: &str, rows_min: usize) -> Result<(), Status> {
        let Some(channel) = self.channels.get(vchannel) else { return Ok(()) };
        let last = channel.last.clone();
        let full = channel.segments.iter().filter(|(_, buffer)| buffer.unsaved_rows() >= rows_min);
        for segment_id in full.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.save(vchannel, segment_id, &last, SaveMode::Growing).await?;
        }
        Ok(())
    }

    fn writer(&self, vchannel: &str, collection_id: i64) -> SegmentWriter<'_> {
        SegmentWriter {
            node: &self.node,
            server_id: self.pchannel.server_id,
            vchannel: vchannel.to_owned(),
            collection_id,
        }
    }

    async fn save(&mut self, vchannel: &str, id: i64, position: &MsgPosition, mode: SaveMode) -> Result<(), Status> {
        let Some(channel) = self.channels.get_mut(vchannel) else { return Ok(()) };
        let collection_id = channel.collection_id;
        // A segment without a buffer was already flushed.
        let Some(mut buffer) = channel.segments.remove(&id) else { return Ok(()) };
        let since = buffer.unsaved_since();
        let schema =
            self.pchannel.wal.shards().get(vchannel).map(|shard| shard.schema_at(since).clone()).unwrap_or_default();
        self.writer(vchannel, collection_id).save(id, &mut buffer, &schema, position, mode).await?;
        if mode == SaveMode::Growing
            && let Some(channel) = self.channels.get_mut(vchannel)
        {
            channel.segments.insert(id, buffer);
        }
        Ok(())
    }

    async fn save_deletes(&mut self, vchannel: &str, mode: SaveMode) -> Result<(), Status> {
        let Some(channel) = self.channels.get_mut(vchannel) else { return Ok(()) };
        let collection_id = channel.collection_id;
        let last = channel.last.clone();
        let deletes = std::mem::take(&mut channel.deletes);
        let first = channel.first_delete.take();
        if let Some(first) = first.filter(|_| !deletes.is_empty()) {
            self.writer(vchannel, collection_id).save_deletes(deletes, first, &last, mode).await?;
        }
        Ok(())
    }

    async fn report_checkpoints(&mut self) {
        let checkpoints = self.channels.values().map(VChannelState::checkpoint).collect::<Vec<_>>();
        if checkpoints != self.reported {
            self.reported.clone_from(&checkpoints);
            self.resend_backoff.reset();
        } else if Instant::now() < self.resend_at {
            return;
        }
        self.resend_at = Instant::now() + self.resend_backoff.next_delay();
        self.send_checkpoints(checkpoints).await;
    }

    async fn send_checkpoints(&self, checkpoints: Vec<MsgPosition>) {
        if checkpoints.is_empty() {
            return;
        }
        let request = UpdateChannelCheckpointRequest {
            base: self.base(),
            channel_checkpoints: checkpoints,
            ..UpdateChannelCheckpointRequest::default()
        };
        // An error is ignored, because the next report carries the checkpoints again.
        let report = self.node.world.coordinator.call(move |link| {
            let mut request = tonic::Request::new(request.clone());
            request.set_timeout(CHECKPOINT_TIMEOUT);
            async move { DataCoordClient::new(link).update_channel_checkpoint(request).await }
        });
        if let Err(status) = report.await {
            tracing::debug!(%status, "checkpoints are not reported");
        }
    }
}
