//! What the policies know about a collection. A segment takes a few dozen bytes, so that the leader can remember a
//! million of them.

use roost_core::pb::store::TaskKind;
use roost_core::state::task::OrderCompaction;

/// A time that never comes, and a log position after all others.
pub(super) const NEVER: u64 = u64::MAX;
/// The partition of deletes for all partitions.
pub(super) const ALL_PARTITIONS: i64 = -1;

/// A collection with the segments that may be compacted.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Collection {
    pub id: i64,
    /// Whether the leader may merge segments without a request. This does not concern the compaction of deletes.
    pub automatic: bool,
    /// Whether every vector field has an index.
    pub indexed: bool,
    pub key: ClusteringKey,
    /// The size of a full segment.
    pub full_bytes: u64,
    pub channels: Vec<Channel>,
}

/// The field by which clustering distributes rows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum ClusteringKey {
    #[default]
    None,
    Scalar,
    /// Its values must be analyzed first.
    Vector,
}

/// The segments of one vchannel. Only these can be compacted together.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Channel {
    pub name: String,
    /// A truncation is in progress. A merge would mix rows from before and after it.
    pub truncating: bool,
    /// One for each partition. Partition -1 has the deletes for all of them.
    pub groups: Vec<Group>,
}

/// The segments of one partition on one vchannel, without those that are being compacted.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Group {
    pub partition_id: i64,
    pub segments: Vec<Segment>,
    pub deletes: Vec<Deletes>,
    /// The timestamp from which rows may be outside of flushed segments.
    pub unsaved_from: u64,
    /// The number of running or waiting compactions that write deletes into the files of segments.
    pub deleting: usize,
    /// The number of other running or waiting compactions.
    pub merging: usize,
    /// Time of the last clustering; 0: there was none.
    pub clustered_ms: u64,
}

/// A flushed and sorted segment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Segment {
    pub id: i64,
    pub bytes: u64,
    pub rows: u64,
    /// The deletes in its files.
    pub deleted_rows: u64,
    pub delete_bytes: u64,
    pub delete_logs: u32,
    /// All its indexes are built, or the settings do not wait for them.
    pub indexed: bool,
    /// The segment is a result of clustering (level 2).
    pub clustered: bool,
    /// The files have an older format.
    pub outdated: bool,
    /// An index has a version that the settings want to replace.
    pub has_stale_index: bool,
    /// Time when enough rows have expired for a rewrite.
    pub expires_ms: u64,
}

/// A segment that contains only deletes (level 0).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Deletes {
    pub id: i64,
    /// The timestamp of the last delete.
    pub until_ts: u64,
    pub logs: u64,
    pub bytes: u64,
}

impl Group {
    pub(super) fn new(partition_id: i64) -> Self {
        Group {
            partition_id,
            segments: Vec::new(),
            deletes: Vec::new(),
            unsaved_from: NEVER,
            deleting: 0,
            merging: 0,
            clustered_ms: 0,
        }
    }

    /// Whether both have segments of the same partition.
    pub(super) fn overlaps(&self, partition_id: i64) -> bool {
        self.partition_id == partition_id || self.partition_id == ALL_PARTITIONS || partition_id == ALL_PARTITIONS
    }
}

impl Collection {
    /// Whether level 0 segments wait to be compacted.
    pub(super) fn has_deletes(&self) -> bool {
        self.groups().any(|group| !group.deletes.is_empty())
    }

    /// Removes segments that must not be compacted now.
    pub(super) fn retain(&mut self, mut keep: impl FnMut(i64) -> bool) {
        for group in self.channels.iter_mut().flat_map(|channel| &mut channel.groups) {
            group.segments.retain(|segment| keep(segment.id));
            group.deletes.retain(|deletes| keep(deletes.id));
        }
    }

    pub(super) fn groups(&self) -> impl Iterator<Item = &Group> {
        self.channels.iter().flat_map(|channel| &channel.groups)
    }

    /// Returns a compaction of segments of one group.
    pub(super) fn order(
        &self,
        channel: &Channel,
        group: &Group,
        kind: TaskKind,
        inputs: Vec<i64>,
        max_bytes: u64,
    ) -> OrderCompaction {
        OrderCompaction {
            kind: kind.into(),
            collection_id: self.id,
            partition_id: group.partition_id,
            vchannel: channel.name.clone(),
            inputs,
            max_bytes: i64::try_from(max_bytes).unwrap_or(i64::MAX),
            request: 0,
        }
    }
}
