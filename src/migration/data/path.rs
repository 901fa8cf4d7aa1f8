//! The etcd key prefixes of DataCoord, relative to `<root path>/meta/`. Each comment shows the rest of the key.

use crate::kinds::{Action, KeyKind};

/// `<collection>/<partition>/<segment>`.
pub(crate) const SEGMENTS: &str = "datacoord-meta/s/";
/// `<collection>/<partition>/<segment>/<field>`, like the next three.
pub(crate) const BINLOGS: &str = "datacoord-meta/binlog/";
pub(crate) const STATSLOGS: &str = "datacoord-meta/statslog/";
pub(crate) const DELTALOGS: &str = "datacoord-meta/deltalog/";
pub(crate) const BM25_LOGS: &str = "datacoord-meta/bm25log/";
/// `<collection>/<partition>/<segment>/<build>`.
pub(crate) const SEGMENT_INDEXES: &str = "segment-index/";
/// `<vchannel>`, like the next one.
pub(crate) const CHECKPOINTS: &str = "datacoord-meta/channel-cp/";
pub(crate) const REMOVAL_MARKS: &str = "datacoord-meta/channel-removal/";
/// `<collection>/<partition>/<vchannel>/<version>`.
pub(crate) const PARTITION_STATS: &str = "datacoord-meta/partition-stats/";
/// `<collection>/<partition>/<vchannel>`. The value is a version in decimal digits.
pub(crate) const CURRENT_STATS: &str = "datacoord-meta/current-partition-stats-version/";
/// `<type>/<trigger>/<plan>`.
pub(crate) const COMPACTIONS: &str = "datacoord-meta/compaction-task/";
/// `<id>`, like the next three.
pub(crate) const STATS_TASKS: &str = "datacoord-meta/stats-task/";
pub(crate) const IMPORT_JOBS: &str = "datacoord-meta/import-job/";
pub(crate) const IMPORT_TASKS: &str = "datacoord-meta/import-task/";
pub(crate) const FILE_RESOURCES: &str = "datacoord-meta/file_resource/";

const DECODE_BINLOG: Action = Action::Decode("milvus.proto.data.FieldBinlog");
const SKIP_OBSOLETE: Action = Action::Skip("keys about segments and vchannels that Milvus 2.6 no longer reads");

pub(crate) const KINDS: &[KeyKind] = &[
    KeyKind { prefix: SEGMENTS, action: Action::Decode("milvus.proto.data.SegmentInfo") },
    KeyKind { prefix: BINLOGS, action: DECODE_BINLOG },
    KeyKind { prefix: STATSLOGS, action: DECODE_BINLOG },
    KeyKind { prefix: DELTALOGS, action: DECODE_BINLOG },
    KeyKind { prefix: BM25_LOGS, action: DECODE_BINLOG },
    KeyKind { prefix: SEGMENT_INDEXES, action: Action::Decode("milvus.proto.index.SegmentIndex") },
    KeyKind { prefix: CHECKPOINTS, action: Action::Decode("milvus.proto.msg.MsgPosition") },
    KeyKind { prefix: REMOVAL_MARKS, action: Action::Skip("marks of vchannels, which follow from their collections") },
    KeyKind { prefix: PARTITION_STATS, action: Action::Decode("milvus.proto.data.PartitionStatsInfo") },
    KeyKind { prefix: CURRENT_STATS, action: Action::Read },
    KeyKind { prefix: COMPACTIONS, action: Action::Decode("milvus.proto.data.CompactionTask") },
    KeyKind { prefix: STATS_TASKS, action: Action::Decode("milvus.proto.index.StatsTask") },
    KeyKind { prefix: IMPORT_JOBS, action: Action::Decode("milvus.proto.data.ImportJob") },
    KeyKind { prefix: IMPORT_TASKS, action: Action::Decode("milvus.proto.data.ImportTaskV2") },
    KeyKind { prefix: FILE_RESOURCES, action: Action::Decode("milvus.proto.data.FileResourceInfo") },
    KeyKind {
        prefix: "datacoord-meta/preimport-task/",
        action: Action::Skip("row counts of bulk imports, which an unfinished job takes again"),
    },
    KeyKind {
        prefix: "datacoord-meta/analyze-task/",
        action: Action::Skip("analyses of vectors, which only their clustering needs"),
    },
    KeyKind { prefix: "channelwatch/", action: SKIP_OBSOLETE },
    KeyKind { prefix: "flushed-segment/", action: SKIP_OBSOLETE },
    KeyKind { prefix: "segmentRefer/", action: SKIP_OBSOLETE },
];
