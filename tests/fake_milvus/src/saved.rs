//! Rows on their way from a log into a segment's files, and the call that records them.

use tonic::Status;

use super::flusher::Ending;
use super::flusher_calls::call_datacoord;
use super::manifest;
use super::node::Node;
use super::store::Row;
use roost_core::objects::files::{Kind, Place};
use roost_core::pb::common::MsgBase;
use roost_core::pb::data::{
    CheckPoint, FieldBinlog, SaveBinlogPathsRequest, SegmentInfo, SegmentLevel, SegmentStartPosition,
};
use roost_core::pb::msg::MsgPosition;
use roost_core::pb::schema::CollectionSchema;

const STORAGE_VERSION: i64 = 2;

/// Returns the format in which a node starts segments.
pub fn storage_version(node: &Node) -> i64 {
    if node.knobs().storage_v3 && node.is_3() { manifest::V3 } else { STORAGE_VERSION }
}

/// One growing segment.
pub struct Buffer {
    pub partition_id: i64,
    rows: Vec<Row>,
    start: Option<MsgPosition>,
    first: Option<MsgPosition>,
    /// Rows up to here are in the files.
    saved_up_to: u64,
    /// Of what was saved before.
    logs: Vec<FieldBinlog>,
    stats: Vec<FieldBinlog>,
    pub storage_version: i64,
    manifest: String,
}

impl Buffer {
    /// Returns the time tick of the first row that is not saved.
    pub fn unsaved_since(&self) -> u64 {
        self.rows.first().map_or(0, |row| row.time_tick)
    }

    pub fn new(partition_id: i64, storage_version: i64) -> Self {
        let (rows, logs, stats, manifest) = (Vec::new(), Vec::new(), Vec::new(), String::new());
        Buffer { partition_id, rows, start: None, first: None, saved_up_to: 0, logs, stats, storage_version, manifest }
    }

    /// Whether Milvus' node could go on writing a segment that the coordinator describes so.
    pub fn can_recover(segment: &SegmentInfo) -> bool {
        let has_formats = segment.binlogs.iter().all(|group| group.format == manifest::FORMAT);
        segment.storage_version != manifest::V3 || (has_formats && !segment.manifest_path.is_empty())
    }

    /// As the coordinator has it.
    pub fn recovered(segment: SegmentInfo) -> Self {
        Buffer {
            saved_up_to: segment.dml_position.map_or(0, |position| position.timestamp),
            logs: segment.binlogs,
            stats: segment.statslogs,
            manifest: segment.manifest_path,
            ..Buffer::new(segment.partition_id, segment.storage_version)
        }
    }

    pub fn add(&mut self, place: &MsgPosition, rows: Vec<Row>) {
        if place.timestamp > self.saved_up_to {
            self.start.get_or_insert_with(|| place.clone());
            self.first.get_or_insert_with(|| place.clone());
            self.rows.extend(rows);
        }
    }

    pub fn unsaved(&self) -> usize {
        self.rows.len()
    }

    pub fn first_unsaved(&self) -> Option<&MsgPosition> {
        self.first.as_ref()
    }
}

/// Saves for one virtual channel.
pub struct Saver<'a> {
    pub node: &'a Node,
    pub server_id: i64,
    pub vchannel: String,
    pub collection_id: i64,
}

impl Saver<'_> {
    /// Writes what is in memory and records all files.
    pub async fn save(
        &self,
        segment_id: i64,
        buffer: &mut Buffer,
        schema: &CollectionSchema,
        at: &MsgPosition,
        ending: Ending,
    ) -> Result<(), Status> {
        let rows = std::mem::take(&mut buffer.rows);
        if !rows.is_empty() {
            let mut ids = Vec::new();
            // One for each group of columns, and one for the statistics.
            for _ in 0..schema.fields.len() + 2 {
                ids.push(self.node.world.id().await?);
            }
            let place = Place { collection_id: self.collection_id, partition_id: buffer.partition_id, segment_id };
            let written = self.node.world.store.write(place, schema, &rows, || ids.pop().unwrap_or_default());
            add(&mut buffer.logs, written.inserts);
            if buffer.storage_version == manifest::V3 {
                buffer.logs.iter_mut().for_each(|group| manifest::FORMAT.clone_into(&mut group.format));
                buffer.manifest = manifest::commit(&self.node.world.store, place, &buffer.manifest);
            } else {
                add(&mut buffer.stats, written.stats);
            }
        }
        let start_position = buffer.start.take();
        let start_positions =
            start_position.map(|start| SegmentStartPosition { start_position: Some(start), segment_id });
        let num_of_rows = buffer.logs.first().map_or(0, |log| log.binlogs.iter().map(|log| log.entries_num).sum());
        let request = SaveBinlogPathsRequest {
            segment_id,
            partition_id: buffer.partition_id,
            field2_binlog_paths: buffer.logs.clone(),
            field2_statslog_paths: buffer.stats.clone(),
            check_points: vec![CheckPoint { segment_id, position: Some(at.clone()), num_of_rows }],
            start_positions: start_positions.into_iter().collect(),
            flushed: ending == Ending::Flushed,
            dropped: ending == Ending::Dropped,
            seg_level: SegmentLevel::L1.into(),
            storage_version: buffer.storage_version,
            manifest_path: buffer.manifest.clone(),
            ..self.request()
        };
        self.ask(request).await?;
        (buffer.first, buffer.saved_up_to) = (None, at.timestamp);
        Ok(())
    }

    /// Deletes are a segment of their own.
    pub async fn save_deletes(&self, deletes: Vec<Row>, first: MsgPosition, last: &MsgPosition) -> Result<(), Status> {
        let (segment_id, log_id) = (self.node.world.id().await?, self.node.world.id().await?);
        let place = Place { collection_id: self.collection_id, partition_id: -1, segment_id };
        let deltalogs = vec![self.node.world.store.write_log(Kind::Deltas, place, 100, log_id, &deletes)];
        let request = SaveBinlogPathsRequest {
            segment_id,
            partition_id: place.partition_id,
            deltalogs,
            check_points: vec![CheckPoint { segment_id, position: Some(last.clone()), num_of_rows: 0 }],
            start_positions: vec![SegmentStartPosition { start_position: Some(first), segment_id }],
            flushed: true,
            seg_level: SegmentLevel::L0.into(),
            ..self.request()
        };
        self.ask(request).await
    }

    fn request(&self) -> SaveBinlogPathsRequest {
        SaveBinlogPathsRequest {
            base: Some(MsgBase { source_id: self.server_id, ..MsgBase::default() }),
            collection_id: self.collection_id,
            channel: self.vchannel.clone(),
            with_full_binlogs: true,
            ..SaveBinlogPathsRequest::default()
        }
    }

    async fn ask(&self, request: SaveBinlogPathsRequest) -> Result<(), Status> {
        call_datacoord!(self.node, SaveBinlogPaths, save_binlog_paths, request).await.map(drop)
    }
}

/// Puts the logs of each group of columns behind the earlier ones.
fn add(all: &mut Vec<FieldBinlog>, new: Vec<FieldBinlog>) {
    for entry in new {
        match all.iter_mut().find(|known| known.field_id == entry.field_id) {
            Some(known) => known.binlogs.extend(entry.binlogs),
            None => all.push(entry),
        }
    }
}
