//! The part of a streaming node that reads its own log and saves what is in it: segments to the object store, their
//! records, its progress and the dropped channels to the coordinator.

use std::collections::BTreeMap;
use std::sync::Arc;

use tokio::time::{MissedTickBehavior, interval};
use tonic::Status;

use super::channels::Open;
use super::coordinator::ask;
use super::flusher_calls::call_datacoord;
use super::message;
use super::node::Node;
use super::replay::report_drop;
use super::saved::{Buffer, Saver, storage_version};
use super::store::Row;
use super::wal::Record;
use crate::limits;
use roost_core::pb::common::MsgBase;
use roost_core::pb::data::data_coord_client::DataCoordClient;
use roost_core::pb::data::{
    AllocSegmentRequest, GetChannelRecoveryInfoRequest, GetSegmentInfoRequest, HandleCommitVchannelRequest,
    SegmentInfo, UpdateChannelCheckpointRequest,
};
use roost_core::pb::messages::{
    CommitImportMessageHeader, DropPartitionMessageHeader, FlushMessageHeader, InsertMessageHeader, MessageType,
};
use roost_core::pb::msg::MsgPosition;
use std::time::Duration;

/// How often a node says how far its logs are saved.
const CHECKPOINT_INTERVAL: Duration = Duration::from_millis(500);
/// A log with more vchannels than this reports as seldom as Milvus does. Else the reports would be all of the load.
const QUICK_VCHANNELS_MAX: usize = 100;
const MILVUS_CHECKPOINT_INTERVAL: Duration = Duration::from_secs(60);
/// Unchanged checkpoints are repeated ever more seldom, and in the end about as often as by Milvus.
const IDLE_TICKS_MAX: u32 = 128;

/// Records that are taken in between two looks at the clock.
const TURN: usize = 64;
/// How many records the checkpoint of an idle channel stays behind. A real one follows the time ticks. Without that,
/// each new owner would read the log, and acknowledge its broadcasts, from the oldest idle collection on.
const IDLE_LAG: u64 = 256;

/// Saves the rows and deletes of one pchannel while its node owns it.
pub struct Flusher {
    node: Arc<Node>,
    open: Arc<Open>,
    channels: BTreeMap<String, Channel>,
    /// The end of the WAL when it was opened. Older vchannels are recovered, or are gone.
    opened_at: u64,
    /// The checkpoints at the last tick, and for how many ticks they have been so.
    unchanged: (Vec<MsgPosition>, u32),
}

/// One virtual channel.
struct Channel {
    collection_id: i64,
    /// Everything up to here was saved before.
    from: MsgPosition,
    segments: BTreeMap<i64, Buffer>,
    /// Deletes that no segment has yet, and where the first of them is.
    deletes: Vec<Row>,
    first_delete: Option<MsgPosition>,
    last: MsgPosition,
}

impl Flusher {
    /// Until the pchannel is taken away.
    pub async fn run(node: Arc<Node>, open: Arc<Open>) {
        let mut flusher =
            Flusher { node, open: open.clone(), channels: BTreeMap::new(), opened_at: 0, unchanged: (Vec::new(), 0) };
        tokio::select! {
            () = open.closed() => {}
            Err(status) = flusher.work() => tracing::warn!(pchannel = open.wal.name(), %status, "nothing is flushed"),
        }
    }

    async fn work(&mut self) -> Result<(), Status> {
        let known: Vec<(String, i64)> = {
            let shards = self.open.wal.shards();
            self.opened_at = *self.open.wal.end().borrow();
            shards.all().map(|(vchannel, shard)| (vchannel.clone(), shard.collection_id)).collect()
        };
        let mut next = self.opened_at.min(self.open.wal.checkpoint().offset());
        for (vchannel, collection_id) in known {
            let Some(channel) = self.recover(&vchannel, collection_id).await? else { continue };
            next = next.min(message::offset_of(&channel.from).unwrap_or_default());
            self.channels.insert(vchannel, channel);
        }
        let mut end = self.open.wal.end();
        let mut report = interval(CHECKPOINT_INTERVAL);
        report.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            end.mark_unchanged();
            loop {
                self.node.awake().await;
                let read = self.open.wal.read(next, TURN);
                let Some(last) = read.last() else { break };
                next = last.offset + 1;
                for record in &read {
                    self.take(record).await?;
                    self.open.wal.checkpoint().pass(record.offset);
                }
                self.advance(last, IDLE_LAG);
            }
            tokio::select! {
                _ = end.changed() => {}
                _ = report.tick() => {
                    self.report().await?;
                    if self.channels.len() > QUICK_VCHANNELS_MAX {
                        report.reset_after(MILVUS_CHECKPOINT_INTERVAL);
                    }
                }
            }
        }
    }

    /// Where a channel goes on, and what it had; nothing if it is gone.
    async fn recover(&self, vchannel: &str, collection_id: i64) -> Result<Option<Channel>, Status> {
        let request = GetChannelRecoveryInfoRequest { base: None, vchannel: vchannel.to_owned() };
        let reply = call_datacoord!(&self.node, GetChannelRecoveryInfo, get_channel_recovery_info, request).await?;
        let Some(info) = reply.and_then(|reply| reply.info) else { return Ok(None) };
        let Some(from) = info.seek_position.filter(|position| position.timestamp < u64::MAX) else { return Ok(None) };
        if message::offset_of(&from).is_none() {
            self.node.dies(&format!("{vchannel} is to go on from an id that is none: {:?}", from.msg_id));
            return Ok(None);
        }
        let mut segments = BTreeMap::new();
        for ids in [info.unflushed_segment_ids, info.flushed_segment_ids] {
            for segment in self.segments(ids).await? {
                if !Buffer::can_recover(&segment) {
                    self.node.dies("a growing segment of storage V3 lacks its manifest or its formats");
                }
                segments.insert(segment.id, Buffer::recovered(segment));
            }
        }
        let last = from.clone();
        let (deletes, first_delete) = (Vec::new(), None);
        Ok(Some(Channel { collection_id, from, segments, deletes, first_delete, last }))
    }

    async fn segments(&self, ids: Vec<i64>) -> Result<Vec<SegmentInfo>, Status> {
        if ids.is_empty() {
            return Ok(Vec::new());
        }
        let request = GetSegmentInfoRequest { base: self.base(), segment_i_ds: ids, include_un_healthy: true };
        let reply = call_datacoord!(&self.node, GetSegmentInfo, get_segment_info, request).await?;
        Ok(reply.unwrap_or_default().infos)
    }

    /// Nothing else is read from the log until the coordinator has accepted the commit.
    async fn tell_commit(&self, vchannel: &str, record: &Record) -> Result<(), Status> {
        if !self.node.is_3() {
            self.node.dies("a node of Milvus 2.6 has read the commit of an import");
        }
        let CommitImportMessageHeader { job_id, .. } = message::header(&record.message.properties);
        let (base, vchannel, commit_timestamp) = (self.base(), vchannel.to_owned(), record.time_tick);
        let request = HandleCommitVchannelRequest { base, job_id, vchannel, commit_timestamp };
        call_datacoord!(&self.node, HandleCommitVchannel, handle_commit_vchannel, request).await.map(drop)
    }

    fn base(&self) -> Option<MsgBase> {
        Some(MsgBase { source_id: self.open.server_id, ..MsgBase::default() })
    }

    async fn take(&mut self, record: &Record) -> Result<(), Status> {
        let properties = &record.message.properties;
        if message::broadcast(properties).is_some() {
            self.node.unmuted().await;
            self.node.world.acks.acknowledge(&record.message).await;
        }
        let Some(kind) = message::kind(properties).filter(|_| !message::is_control(properties)) else { return Ok(()) };
        let vchannel = message::vchannel(properties).unwrap_or_default().to_owned();
        if kind == MessageType::CreateCollection {
            self.begin(&vchannel, record);
            return Ok(());
        }
        if kind == MessageType::DropCollection {
            return self.end(&vchannel, record).await;
        }
        if kind == MessageType::CommitImport {
            return self.tell_commit(&vchannel, record).await;
        }
        if kind == MessageType::FlushAll {
            self.advance(record, 0);
            for vchannel in self.channels.keys().cloned().collect::<Vec<_>>() {
                self.save_deletes(&vchannel).await?;
            }
            return self.report().await;
        }
        let format = storage_version(&self.node);
        let Some(channel) = self.channels.get_mut(&vchannel) else { return Ok(()) };
        if record.time_tick <= channel.from.timestamp {
            return Ok(());
        }
        let place = message::position(&vchannel, record.offset, record.time_tick);
        match kind {
            MessageType::CreateSegment => {
                let FlushMessageHeader { collection_id, partition_id, segment_id } = message::header(properties);
                let buffer = channel.segments.entry(segment_id).or_insert_with(|| Buffer::new(partition_id, format));
                let request = AllocSegmentRequest {
                    collection_id,
                    partition_id,
                    segment_id,
                    vchannel,
                    storage_version: buffer.storage_version,
                    is_created_by_streaming: true,
                    ..AllocSegmentRequest::default()
                };
                call_datacoord!(&self.node, AllocSegment, alloc_segment, request).await?;
            }
            MessageType::Insert => {
                let header: InsertMessageHeader = message::header(properties);
                for partition in header.partitions {
                    let segment_id = partition.segment_assignment.unwrap_or_default().segment_id;
                    let buffer = channel.segments.entry(segment_id);
                    let buffer = buffer.or_insert_with(|| Buffer::new(partition.partition_id, format));
                    buffer.add(&place, message::rows(record));
                }
                channel.last = place;
                self.save_full(&vchannel).await?;
            }
            MessageType::Delete => {
                channel.first_delete.get_or_insert_with(|| place.clone());
                channel.deletes.extend(message::rows(record));
                channel.last = place;
            }
            MessageType::Flush => {
                let FlushMessageHeader { segment_id, .. } = message::header(properties);
                self.save(&vchannel, segment_id, &place, Ending::Flushed).await?;
            }
            MessageType::DropPartition => {
                let DropPartitionMessageHeader { partition_id, .. } = message::header(properties);
                let of = |(id, buffer): (&i64, &Buffer)| (buffer.partition_id == partition_id).then_some(*id);
                for segment_id in channel.segments.iter().filter_map(of).collect::<Vec<_>>() {
                    self.save(&vchannel, segment_id, &place, Ending::Dropped).await?;
                }
            }
            MessageType::ManualFlush
            | MessageType::AlterCollection
            | MessageType::SchemaChange
            | MessageType::TruncateCollection => {
                channel.last = place;
                self.save_deletes(&vchannel).await?;
                self.report().await?;
            }
            _ => {}
        }
        Ok(())
    }

    /// Moves the channels that are at least `lag` records behind to a record that has been taken.
    fn advance(&mut self, record: &Record, lag: u64) {
        for (vchannel, channel) in &mut self.channels {
            let behind = record.offset.saturating_sub(message::offset_of(&channel.last).unwrap_or_default());
            if behind >= lag && record.time_tick > channel.last.timestamp {
                channel.last = message::position(vchannel, record.offset, record.time_tick);
            }
        }
    }

    fn begin(&mut self, vchannel: &str, record: &Record) {
        let collection_id = self.open.wal.shards().get(vchannel).map(|shard| shard.collection_id);
        let Some(collection_id) = collection_id.filter(|_| record.offset >= self.opened_at) else { return };
        self.node.world.fields.keep(collection_id);
        let from = message::position(vchannel, record.offset, record.time_tick);
        self.channels.entry(vchannel.to_owned()).or_insert_with(|| Channel {
            collection_id,
            last: from.clone(),
            from,
            segments: BTreeMap::new(),
            deletes: Vec::new(),
            first_delete: None,
        });
    }

    async fn end(&mut self, vchannel: &str, record: &Record) -> Result<(), Status> {
        if let Some(channel) = self.channels.get(vchannel) {
            let place = message::position(vchannel, record.offset, record.time_tick);
            let buffered = channel.segments.iter().filter(|(_, buffer)| buffer.unsaved() > 0);
            self.node.world.fields.forget(channel.collection_id);
            for segment_id in buffered.map(|(id, _)| *id).collect::<Vec<_>>() {
                self.save(vchannel, segment_id, &place, Ending::Dropped).await?;
            }
        }
        if self.channels.remove(vchannel).is_some() || record.offset >= self.opened_at {
            report_drop(&self.node, &self.open.wal, vchannel).await?;
        }
        Ok(())
    }

    /// Saves segments whose buffers are full; they go on growing.
    async fn save_full(&mut self, vchannel: &str) -> Result<(), Status> {
        let Some(channel) = self.channels.get(vchannel) else { return Ok(()) };
        let last = channel.last.clone();
        let full = channel.segments.iter().filter(|(_, buffer)| buffer.unsaved() >= limits::BUFFER_ROWS);
        for segment_id in full.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.save(vchannel, segment_id, &last, Ending::Growing).await?;
        }
        Ok(())
    }

    fn saver(&self, vchannel: &str, collection_id: i64) -> Saver<'_> {
        Saver { node: &self.node, server_id: self.open.server_id, vchannel: vchannel.to_owned(), collection_id }
    }

    async fn save(&mut self, vchannel: &str, id: i64, at: &MsgPosition, ending: Ending) -> Result<(), Status> {
        let Some(channel) = self.channels.get_mut(vchannel) else { return Ok(()) };
        let collection_id = channel.collection_id;
        // One that is not here was flushed before.
        let Some(mut buffer) = channel.segments.remove(&id) else { return Ok(()) };
        let since = buffer.unsaved_since();
        let schema =
            self.open.wal.shards().get(vchannel).map(|shard| shard.schema_at(since).clone()).unwrap_or_default();
        self.saver(vchannel, collection_id).save(id, &mut buffer, &schema, at, ending).await?;
        if ending == Ending::Growing
            && let Some(channel) = self.channels.get_mut(vchannel)
        {
            channel.segments.insert(id, buffer);
        }
        Ok(())
    }

    async fn save_deletes(&mut self, vchannel: &str) -> Result<(), Status> {
        let Some(channel) = self.channels.get_mut(vchannel) else { return Ok(()) };
        let (collection_id, last) = (channel.collection_id, channel.last.clone());
        let deletes = std::mem::take(&mut channel.deletes);
        let first = channel.first_delete.take();
        if let Some(first) = first.filter(|_| !deletes.is_empty()) {
            self.saver(vchannel, collection_id).save_deletes(deletes, first, &last).await?;
        }
        Ok(())
    }

    /// Says how far everything is saved.
    async fn report(&mut self) -> Result<(), Status> {
        let places = self.channels.values().map(Channel::saved_up_to).collect::<Vec<_>>();
        let ticks = if places == self.unchanged.0 { self.unchanged.1 + 1 } else { 1 };
        self.unchanged = (places.clone(), ticks);
        if places.is_empty() || !(ticks.is_power_of_two() || ticks.is_multiple_of(IDLE_TICKS_MAX)) {
            return Ok(());
        }
        let request = UpdateChannelCheckpointRequest {
            base: self.base(),
            channel_checkpoints: places,
            ..UpdateChannelCheckpointRequest::default()
        };
        // The next report says the same, if this one is refused.
        ask!(self.node.world.coordinator, DataCoordClient, update_channel_checkpoint, request).await.map(drop)
    }
}

/// What becomes of a segment that is saved.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ending {
    Growing,
    Flushed,
    Dropped,
}

impl Channel {
    /// Before the first row and the first delete that are only in memory.
    fn saved_up_to(&self) -> MsgPosition {
        let waiting = self.segments.values().filter_map(Buffer::first_unsaved).chain(&self.first_delete);
        match waiting.min_by_key(|place| place.timestamp) {
            Some(first) => MsgPosition { timestamp: first.timestamp - 1, ..first.clone() },
            None => self.last.clone(),
        }
    }
}
