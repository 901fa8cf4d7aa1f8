//! The results that data nodes report for tasks.

use prost::Message;
use serde::{Deserialize, Serialize};

use crate::error::Rejection;
use crate::pb::store;

/// The Raft log stores variants by index: only append variants, never reorder, change or remove them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TaskOutput {
    Sorted(SortedSegment),
    Index(BuiltIndex),
    /// An encoded [`store::SegmentFiles`] that contains only text or JSON statistics.
    Statistics(Vec<u8>),
    /// The new segments of a merge.
    Compacted(Vec<CompactedSegment>),
    /// The new deltalogs of an L0 compaction's target segments.
    Deletes(Vec<WrittenDeletes>),
}

/// The rows of a segment, sorted by primary key in a new segment.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SortedSegment {
    /// 0 if all rows were deleted.
    pub rows: i64,
    pub storage_version: i64,
    pub manifest_path: String,
    /// An encoded [`store::SegmentFiles`].
    pub files: Vec<u8>,
}

/// An output segment of a merge or clustering compaction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CompactedSegment {
    /// An id from the range that was preallocated for the task.
    pub id: i64,
    pub is_sorted: bool,
    pub content: SortedSegment,
}

/// The deltalogs that an L0 compaction wrote for one target segment.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WrittenDeletes {
    pub segment_id: i64,
    /// An encoded [`store::SegmentFiles`] that contains only deletes.
    pub files: Vec<u8>,
}

/// The names of an index's files, with the properties that query nodes need.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BuiltIndex {
    pub files: Vec<String>,
    pub disk_bytes: u64,
    pub memory_bytes: u64,
    pub engine_version: i32,
    pub scalar_engine_version: i32,
}

pub(super) fn decode(files: &[u8]) -> Result<store::SegmentFiles, Rejection> {
    store::SegmentFiles::decode(files).map_err(|error| Rejection::invalid(format!("files of a segment: {error}")))
}
