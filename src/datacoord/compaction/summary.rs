//! Compact summaries of collections and their segments: the input of the compaction policies. A segment takes a few
//! dozen bytes, so the leader can cache a million of them.

use roost_state_machine::pb::store::TaskKind;
use roost_state_machine::state::data::task::CompactionSpec;

/// A time or WAL timestamp later than any real one.
pub(super) const NEVER: u64 = u64::MAX;
/// The partition id of deletes that apply to all partitions.
pub(super) const ALL_PARTITIONS: i64 = -1;

/// A collection with the segments that may be compacted.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Collection {
    pub id: i64,
    /// Whether the leader may merge segments automatically. Does not affect L0 compaction.
    pub auto_compaction: bool,
    /// Whether every vector field has an index.
    pub indexed: bool,
    /// Whether any segment lacks the output of a function, also one that cannot be compacted now.
    pub has_backfill: bool,
    /// Whether an automatic merge can queue behind an L0 compaction. Until all members support that, it is discarded.
    pub can_queue_merges: bool,
    pub clustering_key: ClusteringKey,
    /// The configured maximum segment size. A segment of this size counts as full.
    pub max_bytes: u64,
    pub channels: Vec<Channel>,
}

/// The field by which clustering distributes rows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum ClusteringKey {
    #[default]
    None,
    Scalar,
    /// A vector key, which requires an analyze step first.
    Vector,
}

/// The segments of one vchannel. A compaction never spans vchannels.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Channel {
    pub name: String,
    /// A truncation is in progress. A merge would mix rows from before and after it.
    pub truncating: bool,
    /// The checkpoint is behind a flushed segment. The streaming node still buffers deletes, or other segments' rows.
    pub has_buffered_writes: bool,
    /// One group per partition, including [`ALL_PARTITIONS`].
    pub groups: Vec<Group>,
}

/// The segments of one partition on one vchannel, without those that are being compacted.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Group {
    pub partition_id: i64,
    pub segments: Vec<Segment>,
    pub l0: Vec<L0Segment>,
    /// Rows from this timestamp on may not be in flushed segments yet.
    pub unflushed_ts: u64,
    /// The number of queued or running L0 compactions.
    pub l0_tasks: usize,
    /// The number of other queued or running compactions.
    pub merge_tasks: usize,
    /// Time of the last clustering, or 0 if there was none.
    pub clustered_ms: u64,
}

/// A flushed and sorted segment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Segment {
    pub id: i64,
    pub bytes: u64,
    pub rows: u64,
    /// The number of deletes in the segment's deltalogs.
    pub deleted_rows: u64,
    pub delete_bytes: u64,
    pub deltalogs: u32,
    /// Whether all indexes are built. Always true if `compaction.only_indexed` is off.
    pub indexed: bool,
    /// The segment is a result of clustering (level 2).
    pub clustered: bool,
    /// The binlogs have another storage version than compactions write.
    pub has_old_format: bool,
    /// The files lack the output of a function that was added later.
    pub needs_backfill: bool,
    /// An index must be rebuilt because of its version, according to the settings.
    pub has_stale_index: bool,
    /// Time when enough rows have expired for a rewrite.
    pub expires_ms: u64,
}

/// A segment that contains only deletes (level 0).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct L0Segment {
    pub id: i64,
    /// The timestamp of the last delete.
    pub max_ts: u64,
    pub deleted_rows: u64,
    pub deltalogs: u64,
    pub bytes: u64,
}

impl Group {
    pub(super) fn new(partition_id: i64) -> Self {
        Group {
            partition_id,
            segments: Vec::new(),
            l0: Vec::new(),
            unflushed_ts: NEVER,
            l0_tasks: 0,
            merge_tasks: 0,
            clustered_ms: 0,
        }
    }

    /// Whether the group and `partition_id` cover a common partition.
    pub(super) fn overlaps(&self, partition_id: i64) -> bool {
        self.partition_id == partition_id || self.partition_id == ALL_PARTITIONS || partition_id == ALL_PARTITIONS
    }
}

impl Collection {
    /// Whether level 0 segments wait to be compacted.
    pub(super) fn has_deletes(&self) -> bool {
        self.groups().any(|group| !group.l0.is_empty())
    }

    /// Whether a new checkpoint or a flush can make a compaction due.
    pub(super) fn awaits_flushes(&self) -> bool {
        self.has_deletes() || self.channels.iter().any(|channel| channel.has_buffered_writes)
    }

    /// Removes segments that must not be compacted now.
    pub(super) fn retain(&mut self, mut keep: impl FnMut(i64) -> bool) {
        for group in self.channels.iter_mut().flat_map(|channel| &mut channel.groups) {
            group.segments.retain(|segment| keep(segment.id));
            group.l0.retain(|l0| keep(l0.id));
        }
    }

    pub(super) fn groups(&self) -> impl Iterator<Item = &Group> {
        self.channels.iter().flat_map(|channel| &channel.groups)
    }

    /// Builds the spec for compacting `inputs`, which belong to `group`.
    pub(super) fn build_spec(
        &self,
        channel: &Channel,
        group: &Group,
        kind: TaskKind,
        inputs: Vec<i64>,
        max_bytes: u64,
    ) -> CompactionSpec {
        CompactionSpec {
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
