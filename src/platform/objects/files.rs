//! The object storage paths of a segment's files. The state machine stores only ids; readers build the paths from them,
//! as Milvus nodes do.

use std::fmt;

use roost_state_machine::error::Rejection;
use roost_state_machine::pb::common::IndexState;
use roost_state_machine::pb::data::{Binlog, FieldBinlog, TextIndexStats};
use roost_state_machine::pb::store;

use super::manifest::ManifestFile;

pub const INDEX_PREFIX: &str = "index_files";
/// The prefix of all text index files.
pub const TEXT_LOG_PREFIX: &str = "text_log";
/// Maximum number of rows or bytes of one file: far more than a node can write.
const FILE_SIZE_MAX: i64 = 1 << 40;
/// The size that a node reports for a file that it cannot find. With local storage, a Milvus 2.6.20 streaming node
/// wrongly looks for its new files under the bucket name.
const UNKNOWN_SIZE: i64 = -1;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BinlogKind {
    /// Rows, by column group.
    Insert,
    /// Statistics of the primary key.
    Stats,
    /// Deletes.
    Deltas,
    /// Word statistics of a text field.
    Bm25,
}

/// The `collection/partition/segment` part of a file's path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SegmentPath {
    pub collection_id: i64,
    /// -1 for deletes that apply to all partitions.
    pub partition_id: i64,
    pub segment_id: i64,
}

impl BinlogKind {
    pub fn prefix(self) -> &'static str {
        match self {
            BinlogKind::Insert => "insert_log",
            BinlogKind::Stats => "stats_log",
            BinlogKind::Deltas => "delta_log",
            BinlogKind::Bm25 => "bm25_stats",
        }
    }
}

impl SegmentPath {
    pub fn of(segment: &store::Segment) -> Self {
        SegmentPath { collection_id: segment.collection_id, partition_id: segment.partition_id, segment_id: segment.id }
    }

    /// Returns the directory of the segment's rows. With Storage V3 it also has its deletes and statistics.
    pub fn insert_dir(self) -> String {
        format!("{}/{self}", BinlogKind::Insert.prefix())
    }
}

impl fmt::Display for SegmentPath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}/{}", self.collection_id, self.partition_id, self.segment_id)
    }
}

/// Prepends the root path to a name. An empty root means the top of the bucket, and adds no leading slash.
pub fn join_root(root: &str, name: &str) -> String {
    match root.trim_end_matches('/') {
        "" => name.to_owned(),
        root => format!("{root}/{name}"),
    }
}

/// Returns the path of a binlog under `root`. Deltalog paths have no field id.
pub fn binlog_path(root: &str, kind: BinlogKind, location: SegmentPath, field_id: i64, log_id: i64) -> String {
    let prefix = join_root(root, kind.prefix());
    match kind {
        BinlogKind::Deltas => format!("{prefix}/{location}/{log_id}"),
        BinlogKind::Insert | BinlogKind::Stats | BinlogKind::Bm25 => format!("{prefix}/{location}/{field_id}/{log_id}"),
    }
}

/// Returns the common prefix of a segment index's files.
pub fn index_prefix(root: &str, index: &store::SegmentIndex) -> String {
    let store::SegmentIndex { build_id, version, partition_id, segment_id, .. } = index;
    join_root(root, &format!("{INDEX_PREFIX}/{build_id}/{version}/{partition_id}/{segment_id}"))
}

/// Returns the paths of a segment's binlogs or manifest and of its finished index files, relative to the root path.
pub fn segment_file_paths<'i>(
    segment: &store::Segment,
    files: &store::SegmentFiles,
    indexes: impl IntoIterator<Item = &'i store::SegmentIndex>,
) -> Vec<String> {
    let mut names = Vec::new();
    for index in indexes.into_iter().filter(|index| index.state() == IndexState::Finished) {
        let prefix = index_prefix("", index);
        names.extend(index.files.iter().map(|file| format!("{prefix}/{file}")));
    }
    // If the segment has a manifest, its binlog paths are recorded only there.
    if !segment.manifest_path.is_empty() {
        let manifest = ManifestFile::of(segment).ok().filter(|manifest| segment.is_v3() && manifest.is_written());
        names.extend(manifest.map(|manifest| manifest.name()));
        return names;
    }
    let location = SegmentPath::of(segment);
    let lists = [
        (BinlogKind::Insert, &files.binlogs),
        (BinlogKind::Stats, &files.statslogs),
        (BinlogKind::Deltas, &files.deltalogs),
        (BinlogKind::Bm25, &files.bm25_logs),
    ];
    for (kind, groups) in lists {
        for group in groups {
            names.extend(
                group.binlogs.iter().map(|binlog| binlog_path("", kind, location, group.field_id, binlog.log_id)),
            );
        }
    }
    names
}

/// The log id is the last component of a binlog's path.
pub fn parse_log_id(path: &str) -> Option<i64> {
    path.rsplit('/').next()?.parse().ok()
}

/// Returns a copy of the binlogs with `log_path` filled in.
pub fn with_paths(root: &str, kind: BinlogKind, location: SegmentPath, groups: &[FieldBinlog]) -> Vec<FieldBinlog> {
    let mut groups = groups.to_vec();
    for group in &mut groups {
        for binlog in &mut group.binlogs {
            binlog.log_path = binlog_path(root, kind, location, group.field_id, binlog.log_id);
        }
    }
    groups
}

/// Expands the file names of a text index to full paths. Nodes report full paths, but segments imported from Milvus'
/// own coordinator have only base names.
pub fn add_text_paths(root: &str, location: SegmentPath, index: &mut TextIndexStats) {
    let TextIndexStats { build_id, version, field_id, files, .. } = index;
    for name in files.iter_mut().filter(|name| !name.contains('/')) {
        *name = join_root(root, &format!("{TEXT_LOG_PREFIX}/{build_id}/{version}/{location}/{field_id}/{name}"));
    }
}

/// Converts binlogs to their stored form: log ids instead of paths, and one group per field.
pub fn without_paths(groups: &[FieldBinlog]) -> Result<Vec<FieldBinlog>, Rejection> {
    let mut merged: Vec<FieldBinlog> = Vec::with_capacity(groups.len());
    for group in groups {
        let binlogs = group.binlogs.iter().map(without_path).collect::<Result<Vec<_>, _>>()?;
        match merged.iter_mut().find(|existing| existing.field_id == group.field_id) {
            Some(existing) => {
                existing.binlogs.extend(binlogs);
                if existing.format.is_empty() {
                    existing.format.clone_from(&group.format);
                }
            }
            None => {
                let child_fields = group.child_fields.clone();
                let format = group.format.clone();
                merged.push(FieldBinlog { field_id: group.field_id, binlogs, child_fields, format });
            }
        }
    }
    Ok(merged)
}

fn without_path(binlog: &Binlog) -> Result<Binlog, Rejection> {
    let log_size = if binlog.log_size == UNKNOWN_SIZE { 0 } else { binlog.log_size };
    // Bounded sizes keep sums over all segments of a cluster from overflowing.
    let sizes = [binlog.entries_num, log_size, binlog.memory_size];
    if let Some(size) = sizes.iter().find(|size| !(0..=FILE_SIZE_MAX).contains(*size)) {
        return Err(Rejection::invalid(format!("binlog {} cannot have {size} rows or bytes", binlog.log_id)));
    }
    let log_id = match binlog.log_path.as_str() {
        "" => binlog.log_id,
        path => parse_log_id(path)
            .ok_or_else(|| Rejection::invalid(format!("invalid log path: {}", path.escape_debug())))?,
    };
    Ok(Binlog { log_id, log_size, log_path: String::new(), ..binlog.clone() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_round_trip_through_ids() {
        let location = SegmentPath { collection_id: 1, partition_id: -1, segment_id: 3 };
        assert_eq!(binlog_path("files", BinlogKind::Insert, location, 100, 7), "files/insert_log/1/-1/3/100/7");
        assert_eq!(binlog_path("files/", BinlogKind::Deltas, location, 100, 7), "files/delta_log/1/-1/3/7");
        assert_eq!(binlog_path("", BinlogKind::Bm25, location, 104, 1), "bm25_stats/1/-1/3/104/1");
        let binlog = |log_id| Binlog { log_id, entries_num: 5, ..Binlog::default() };
        let group = |binlogs| FieldBinlog { field_id: 100, binlogs, ..FieldBinlog::default() };
        let groups =
            with_paths("files", BinlogKind::Stats, location, &[group(vec![binlog(7)]), group(vec![binlog(1)])]);
        assert_eq!(without_paths(&groups).unwrap(), [group(vec![binlog(7), binlog(1)])]);
        let malformed = Binlog { log_path: "files/x".into(), ..binlog(7) };
        assert!(without_paths(&[group(vec![malformed])]).is_err());
        for wrong in [-1, i64::MAX] {
            assert!(without_paths(&[group(vec![Binlog { entries_num: wrong, ..binlog(7) }])]).is_err());
        }
    }

    #[test]
    fn only_bare_names_of_a_text_index_are_completed() {
        let location = SegmentPath { collection_id: 1, partition_id: 2, segment_id: 3 };
        let files = vec!["meta.json_0".to_owned(), "files/text_log/9/1/1/2/3/102/a".to_owned()];
        let mut index = TextIndexStats { field_id: 102, version: 1, build_id: 9, files, ..TextIndexStats::default() };
        add_text_paths("files", location, &mut index);
        assert_eq!(index.files, ["files/text_log/9/1/1/2/3/102/meta.json_0", "files/text_log/9/1/1/2/3/102/a"]);
    }

    #[test]
    fn a_file_of_unknown_size_counts_no_bytes() {
        let group = |log_size| {
            let binlogs = vec![Binlog { log_id: 7, entries_num: 5, log_size, ..Binlog::default() }];
            [FieldBinlog { field_id: 100, binlogs, ..FieldBinlog::default() }]
        };
        assert_eq!(without_paths(&group(-1)).unwrap(), group(0));
        assert!(without_paths(&group(-2)).is_err());
    }
}
