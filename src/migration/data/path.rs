//! The folders of DataCoord's keys.

use crate::kinds::{Fate, Kind};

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

const LOGS: Fate = Fate::Message("milvus.proto.data.FieldBinlog");
const OF_OLD_VERSIONS: Fate = Fate::Left("keys about segments and vchannels that Milvus 2.6 no longer reads");

pub(crate) const KINDS: &[Kind] = &[
    Kind { prefix: SEGMENTS, fate: Fate::Message("milvus.proto.data.SegmentInfo") },
    Kind { prefix: BINLOGS, fate: LOGS },
    Kind { prefix: STATSLOGS, fate: LOGS },
    Kind { prefix: DELTALOGS, fate: LOGS },
    Kind { prefix: BM25_LOGS, fate: LOGS },
    Kind { prefix: SEGMENT_INDEXES, fate: Fate::Message("milvus.proto.index.SegmentIndex") },
    Kind { prefix: CHECKPOINTS, fate: Fate::Message("milvus.proto.msg.MsgPosition") },
    Kind { prefix: REMOVAL_MARKS, fate: Fate::Left("marks of vchannels, which follow from their collections") },
    Kind { prefix: PARTITION_STATS, fate: Fate::Message("milvus.proto.data.PartitionStatsInfo") },
    Kind { prefix: CURRENT_STATS, fate: Fate::Read },
    Kind { prefix: COMPACTIONS, fate: Fate::Message("milvus.proto.data.CompactionTask") },
    Kind { prefix: STATS_TASKS, fate: Fate::Message("milvus.proto.index.StatsTask") },
    Kind { prefix: IMPORT_JOBS, fate: Fate::Message("milvus.proto.data.ImportJob") },
    Kind { prefix: IMPORT_TASKS, fate: Fate::Message("milvus.proto.data.ImportTaskV2") },
    Kind { prefix: FILE_RESOURCES, fate: Fate::Message("milvus.proto.data.FileResourceInfo") },
    Kind {
        prefix: "datacoord-meta/preimport-task/",
        fate: Fate::Left("row counts of bulk imports, which an unfinished job takes again"),
    },
    Kind {
        prefix: "datacoord-meta/analyze-task/",
        fate: Fate::Left("analyses of vectors, which only their clustering needs"),
    },
    Kind { prefix: "channelwatch/", fate: OF_OLD_VERSIONS },
    Kind { prefix: "flushed-segment/", fate: OF_OLD_VERSIONS },
    Kind { prefix: "segmentRefer/", fate: OF_OLD_VERSIONS },
];
