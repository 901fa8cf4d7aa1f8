//! Maps metadata records to object paths, and extracts ids from paths.

use roost_platform::objects::files::{BinlogKind, INDEX_PREFIX, SegmentPath, TEXT_LOG_PREFIX, binlog_path};
use roost_state_machine::pb::common::IndexState;
use roost_state_machine::pb::store;

/// The prefixes of text indexes, and of JSON field statistics in the current and the legacy format.
pub(super) const TEXT_LOG: &str = TEXT_LOG_PREFIX;
pub(super) const JSON_STATS: &str = "json_stats";
pub(super) const LEGACY_JSON: &str = "json_key_index_log";

/// An import's log ids, like its auto-generated keys, carry `common.clusterID` in the three bits after the sign.
const ID_MASK: i64 = i64::MAX >> 3;

/// The files of a record, below the store's root path.
#[derive(Debug, Default, PartialEq)]
pub(super) struct RecordFiles {
    /// Object names with their sizes in bytes.
    pub objects: Vec<(String, u64)>,
    /// Prefixes whose entire content belongs to the record.
    pub prefixes: Vec<String>,
    /// A segment whose manifest lists further files in its directory.
    pub with_manifest: Option<store::Segment>,
}

/// Returns the files of a segment and of its indexes.
pub(super) fn segment_files(row: &store::DiscardedSegment) -> RecordFiles {
    let (Some(segment), Some(files)) = (&row.segment, &row.files) else { return RecordFiles::default() };
    let location = SegmentPath::of(segment);
    let lists = [
        (BinlogKind::Insert, &files.binlogs),
        (BinlogKind::Stats, &files.statslogs),
        (BinlogKind::Deltas, &files.deltalogs),
        (BinlogKind::Bm25, &files.bm25_logs),
    ];
    let mut result = RecordFiles::default();
    // The binlog lists of a V3 segment are only summaries.
    for (kind, groups) in lists.into_iter().filter(|_| !segment.has_manifest()) {
        for group in groups {
            let name = |log_id| binlog_path("", kind, location, group.field_id, log_id);
            let entry = |binlog: &roost_state_machine::pb::data::Binlog| {
                (name(binlog.log_id), u64::try_from(binlog.log_size).unwrap_or(0))
            };
            result.objects.extend(group.binlogs.iter().map(entry));
        }
    }
    if !segment.manifest_path.is_empty() {
        result.with_manifest = Some(segment.clone());
    }
    let texts =
        files.text_stats.values().map(|text| format!("{TEXT_LOG}/{}/{}/{location}", text.build_id, text.version));
    result.prefixes.extend(texts);
    for json in files.json_stats.values() {
        let build = json.build_id;
        let version = json.version;
        result.prefixes.push(match json.json_key_stats_data_format {
            0 => format!("{LEGACY_JSON}/{build}/{version}/{location}"),
            format => format!("{JSON_STATS}/{format}/{build}/{version}/{location}"),
        });
    }
    result.prefixes.extend(row.indexes.iter().filter_map(index_prefix));
    result.prefixes.sort();
    result.prefixes.dedup();
    result
}

/// Returns the files of an index of one segment.
pub(super) fn index_files(row: &store::DiscardedIndex) -> RecordFiles {
    RecordFiles { prefixes: row.index.iter().filter_map(index_prefix).collect(), ..RecordFiles::default() }
}

/// Returns an index build's prefix, or `None` if nothing had to be built. The orphan scan covers other attempts.
fn index_prefix(index: &store::SegmentIndex) -> Option<String> {
    let needs_no_files = index.state() == IndexState::Finished && index.version == 0;
    (!needs_no_files && index.build_id != 0).then(|| format!("{INDEX_PREFIX}/{}", index.build_id))
}

/// Returns the highest id in a path, or 0 if there is none. The cluster that wrote the file allocated that id.
pub(super) fn highest_id(name: &str) -> i64 {
    // A restore copies the directory of a V3 segment as it is, so the ids inside it may be those of any cluster.
    if let Some((segment_dir, _)) = name.split_once("/_").filter(|_| name.starts_with(BinlogKind::Insert.prefix())) {
        return segment_dir.split('/').filter_map(|part| part.parse().ok()).max().unwrap_or(0);
    }
    let (dirs, file) = name.rsplit_once('/').unwrap_or_default();
    // Index libraries choose these file names, so a number there is not an id.
    let has_custom_name =
        [INDEX_PREFIX, TEXT_LOG, JSON_STATS, LEGACY_JSON].iter().any(|prefix| name.starts_with(prefix));
    let log_id = file.parse().ok().filter(|_| !has_custom_name).map(strip_cluster_id);
    dirs.split('/').filter_map(|part| part.parse().ok()).chain(log_id).max().unwrap_or(0)
}

pub(super) fn strip_cluster_id(log_id: i64) -> i64 {
    log_id.max(0) & ID_MASK
}
