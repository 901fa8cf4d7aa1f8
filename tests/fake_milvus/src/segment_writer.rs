//! Buffers the rows of growing segments, writes them to binlogs, and reports the binlogs with SaveBinlogPaths.

use std::collections::{BTreeMap, BTreeSet};

use roost_platform::objects::files::{BinlogKind, SegmentPath};
use roost_state_machine::pb::common::MsgBase;
use roost_state_machine::pb::data::{
    CheckPoint, FieldBinlog, SaveBinlogPathsRequest, SegmentInfo, SegmentLevel, SegmentStartPosition,
};
use roost_state_machine::pb::msg::MsgPosition;
use roost_state_machine::pb::schema::CollectionSchema;
use tonic::Status;

use super::flusher_calls::call_datacoord;
use super::limits;
use super::node::Node;
use super::store::Row;
use super::v3::{FORMAT, TextSource, V3, V3Segment};

/// The write buffer of one growing segment.
pub struct WriteBuffer {
    pub partition_id: i64,
    rows: Vec<Row>,
    start: Option<MsgPosition>,
    first_unsaved: Option<MsgPosition>,
    /// Rows up to this time tick are saved in binlogs.
    saved_up_to: u64,
    /// The binlogs saved so far.
    binlogs: Vec<FieldBinlog>,
    statslogs: Vec<FieldBinlog>,
    pub storage_version: i64,
    manifest: String,
}

impl WriteBuffer {
    /// Returns the time tick of the first row that is not saved.
    pub fn unsaved_since(&self) -> u64 {
        self.rows.first().map_or(0, |row| row.time_tick)
    }

    pub fn new(partition_id: i64, storage_version: i64) -> Self {
        let rows = Vec::new();
        let binlogs = Vec::new();
        let statslogs = Vec::new();
        let manifest = String::new();
        WriteBuffer {
            partition_id,
            rows,
            start: None,
            first_unsaved: None,
            saved_up_to: 0,
            binlogs,
            statslogs,
            storage_version,
            manifest,
        }
    }

    /// Whether a real node could resume writing the segment from this description.
    pub fn can_recover(segment: &SegmentInfo) -> bool {
        let has_formats = segment.binlogs.iter().all(|group| group.format == FORMAT);
        segment.storage_version != V3
            || (has_formats && !segment.manifest_path.is_empty() && has_column_groups(segment))
    }

    /// Restores the buffer from the coordinator's segment info.
    pub fn recover(segment: SegmentInfo) -> Self {
        WriteBuffer {
            saved_up_to: segment.dml_position.map_or(0, |position| position.timestamp),
            binlogs: segment.binlogs,
            statslogs: segment.statslogs,
            manifest: segment.manifest_path,
            ..WriteBuffer::new(segment.partition_id, segment.storage_version)
        }
    }

    pub fn add(&mut self, position: &MsgPosition, rows: Vec<Row>) {
        if position.timestamp > self.saved_up_to {
            self.start.get_or_insert_with(|| position.clone());
            self.first_unsaved.get_or_insert_with(|| position.clone());
            self.rows.extend(rows);
        }
    }

    pub fn unsaved_rows(&self) -> usize {
        self.rows.len()
    }

    pub fn first_unsaved(&self) -> Option<&MsgPosition> {
        self.first_unsaved.as_ref()
    }
}

/// What a flusher buffers for one vchannel.
#[derive(Default)]
pub struct VChannelState {
    pub collection_id: i64,
    /// The seek position. Everything up to it is already saved.
    pub start: MsgPosition,
    pub segments: BTreeMap<i64, WriteBuffer>,
    /// Deletes not yet saved in an L0 segment. `first_delete` is the position of the earliest.
    pub deletes: Vec<Row>,
    pub first_delete: Option<MsgPosition>,
    pub last: MsgPosition,
}

impl VChannelState {
    /// Returns the position just before the earliest unsaved row or delete.
    pub fn checkpoint(&self) -> MsgPosition {
        let unsaved = self.segments.values().filter_map(WriteBuffer::first_unsaved).chain(&self.first_delete);
        match unsaved.min_by_key(|position| position.timestamp) {
            Some(first) => MsgPosition { timestamp: first.timestamp - 1, ..first.clone() },
            None => self.last.clone(),
        }
    }
}

/// The state of a segment after it is saved.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SaveMode {
    Growing,
    Flushed,
    Dropped,
}

/// Saves the segments of one vchannel.
pub struct SegmentWriter<'a> {
    pub node: &'a Node,
    pub server_id: i64,
    pub vchannel: String,
    pub collection_id: i64,
}

impl SegmentWriter<'_> {
    /// Writes the buffered rows, and reports all binlogs of the segment to the coordinator.
    pub async fn save(
        &self,
        segment_id: i64,
        buffer: &mut WriteBuffer,
        schema: &CollectionSchema,
        position: &MsgPosition,
        mode: SaveMode,
    ) -> Result<(), Status> {
        let store = &self.node.world.store;
        let location = SegmentPath { collection_id: self.collection_id, partition_id: buffer.partition_id, segment_id };
        if buffer.storage_version == V3 && buffer.manifest.is_empty() {
            buffer.manifest = V3Segment::new(store, store.root(), location).manifest_path();
        }
        let rows = std::mem::take(&mut buffer.rows);
        if !rows.is_empty() {
            let mut ids = Vec::new();
            // Allocate a log id for each column group, and one for the statistics.
            for _ in 0..schema.fields.len() + 2 {
                ids.push(self.node.world.alloc_id().await?);
            }
            let next_id = || ids.pop().unwrap_or_default();
            if buffer.storage_version != V3 {
                let written = store.write(location, schema, &rows, next_id);
                merge_binlogs(&mut buffer.binlogs, written.inserts);
                merge_binlogs(&mut buffer.statslogs, written.stats);
            } else if let Some(mut segment) = self.reopen(&buffer.manifest, mode).await {
                merge_binlogs(&mut buffer.binlogs, segment.append(schema, &rows, TextSource::Client, next_id));
                buffer.manifest = segment.commit().map_err(Status::internal)?;
            }
        }
        let start_position = buffer.start.take();
        let start_positions =
            start_position.map(|start| SegmentStartPosition { start_position: Some(start), segment_id });
        let num_of_rows = buffer.binlogs.first().map_or(0, |log| log.binlogs.iter().map(|log| log.entries_num).sum());
        let request = SaveBinlogPathsRequest {
            segment_id,
            partition_id: buffer.partition_id,
            field2_binlog_paths: buffer.binlogs.clone(),
            field2_statslog_paths: buffer.statslogs.clone(),
            check_points: vec![CheckPoint { segment_id, position: Some(position.clone()), num_of_rows }],
            start_positions: start_positions.into_iter().collect(),
            flushed: mode == SaveMode::Flushed,
            dropped: mode == SaveMode::Dropped,
            seg_level: SegmentLevel::L1.into(),
            storage_version: buffer.storage_version,
            manifest_path: buffer.manifest.clone(),
            ..self.base_request()
        };
        self.send(request).await?;
        (buffer.first_unsaved, buffer.saved_up_to) = (None, position.timestamp);
        Ok(())
    }

    /// Waits until the manifest can be read. Gives up for a dropped segment, whose files tests collect at once.
    async fn reopen(&self, manifest_path: &str, mode: SaveMode) -> Option<V3Segment<'_>> {
        loop {
            match V3Segment::open(&self.node.world.store, manifest_path) {
                Err(reason) if mode != SaveMode::Dropped => tracing::error!(reason, "nothing is flushed"),
                result => return result.ok().flatten(),
            }
            tokio::time::sleep(limits::RETRY_MAX).await;
        }
    }

    /// Saves deletes as a new L0 segment.
    pub async fn save_deletes(
        &self,
        deletes: Vec<Row>,
        first_unsaved: MsgPosition,
        last: &MsgPosition,
        mode: SaveMode,
    ) -> Result<(), Status> {
        let segment_id = self.node.world.alloc_id().await?;
        let log_id = self.node.world.alloc_id().await?;
        let location = SegmentPath { collection_id: self.collection_id, partition_id: -1, segment_id };
        let deltalogs = vec![self.node.world.store.write_binlog(BinlogKind::Deltas, location, 100, log_id, &deletes)];
        let request = SaveBinlogPathsRequest {
            segment_id,
            partition_id: location.partition_id,
            deltalogs,
            check_points: vec![CheckPoint { segment_id, position: Some(last.clone()), num_of_rows: 0 }],
            start_positions: vec![SegmentStartPosition { start_position: Some(first_unsaved), segment_id }],
            flushed: true,
            dropped: mode == SaveMode::Dropped,
            seg_level: SegmentLevel::L0.into(),
            ..self.base_request()
        };
        self.send(request).await
    }

    fn base_request(&self) -> SaveBinlogPathsRequest {
        SaveBinlogPathsRequest {
            base: Some(MsgBase { source_id: self.server_id, ..MsgBase::default() }),
            collection_id: self.collection_id,
            channel: self.vchannel.clone(),
            with_full_binlogs: true,
            ..SaveBinlogPathsRequest::default()
        }
    }

    async fn send(&self, request: SaveBinlogPathsRequest) -> Result<(), Status> {
        call_datacoord!(self.node, SaveBinlogPaths, save_binlog_paths, request).await.map(drop)
    }
}

/// Milvus 3.0.8 takes the ids of a segment's column groups from its totals, which must have the fields of each.
fn has_column_groups(segment: &SegmentInfo) -> bool {
    let fields = |ids: &Vec<i64>| BTreeSet::from_iter(ids.iter().copied());
    let totals = segment.stats.iter().flat_map(|stats| &stats.load_resource).flat_map(|load| &load.column_groups);
    let written = BTreeSet::from_iter(segment.binlogs.iter().map(|group| fields(&group.child_fields)));
    segment.num_of_rows == 0 || written == totals.map(|group| fields(&group.field_ids)).collect()
}

/// Appends new binlogs to those of the same column group.
fn merge_binlogs(groups: &mut Vec<FieldBinlog>, new: Vec<FieldBinlog>) {
    for entry in new {
        match groups.iter_mut().find(|group| group.field_id == entry.field_id) {
            Some(group) => group.binlogs.extend(entry.binlogs),
            None => groups.push(entry),
        }
    }
}
