//! Names of a segment's files in the object store. The state stores only numbers; readers build the names from them, as
//! Milvus' nodes do.

use std::fmt;

use crate::error::Rejection;
use crate::pb::common::IndexState;
use crate::pb::data::{Binlog, FieldBinlog, TextIndexStats};
use crate::pb::store;

/// The folder of all index files.
pub const INDEX_FOLDER: &str = "index_files";
/// The folder of all text indexes.
pub const TEXT_FOLDER: &str = "text_log";
/// Maximum number of rows or bytes of one file: far more than a node can write.
const MOST: i64 = 1 << 40;
/// The size of a file that the node did not find. With a local store, a streaming node of Milvus 2.6.20 looks for its
/// new files below the bucket's name, where they are not.
const UNKNOWN_SIZE: i64 = -1;

/// The content of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Rows, by column group.
    Insert,
    /// Statistics of the primary key.
    Stats,
    /// Deletes.
    Deltas,
    /// Word statistics of a text field.
    Bm25,
}

/// The segment that owns a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Place {
    pub collection_id: i64,
    /// -1 for deletes in any partition.
    pub partition_id: i64,
    pub segment_id: i64,
}

impl Kind {
    /// Returns the folder of all files of this kind.
    pub fn folder(self) -> &'static str {
        match self {
            Kind::Insert => "insert_log",
            Kind::Stats => "stats_log",
            Kind::Deltas => "delta_log",
            Kind::Bm25 => "bm25_stats",
        }
    }
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}/{}", self.collection_id, self.partition_id, self.segment_id)
    }
}

/// Puts the root path before a name. It is empty for the top of a bucket, where no name begins with a slash.
pub fn below(root: &str, name: &str) -> String {
    match root.trim_end_matches('/') {
        "" => name.to_owned(),
        root => format!("{root}/{name}"),
    }
}

/// Returns the name of a file below the nodes' root path in the object store. Files of deletes belong to no field.
pub fn path(root: &str, kind: Kind, place: Place, field_id: i64, log_id: i64) -> String {
    let folder = below(root, kind.folder());
    match kind {
        Kind::Deltas => format!("{folder}/{place}/{log_id}"),
        Kind::Insert | Kind::Stats | Kind::Bm25 => format!("{folder}/{place}/{field_id}/{log_id}"),
    }
}

/// Returns the folder of the files of a built index.
pub fn index_folder(root: &str, built: &store::SegmentIndex) -> String {
    let store::SegmentIndex { build_id, version, partition_id, segment_id, .. } = built;
    below(root, &format!("{INDEX_FOLDER}/{build_id}/{version}/{partition_id}/{segment_id}"))
}

/// Returns the names of a segment's logs and of the files of its finished indexes, below the root path.
pub fn recorded<'i>(
    segment: &store::Segment,
    files: &store::SegmentFiles,
    indexes: impl IntoIterator<Item = &'i store::SegmentIndex>,
) -> Vec<String> {
    let mut names = Vec::new();
    for built in indexes.into_iter().filter(|built| built.state() == IndexState::Finished) {
        let folder = index_folder("", built);
        names.extend(built.files.iter().map(|file| format!("{folder}/{file}")));
    }
    // Only the manifest knows the names of such a segment's logs.
    if !segment.manifest_path.is_empty() {
        return names;
    }
    let place =
        Place { collection_id: segment.collection_id, partition_id: segment.partition_id, segment_id: segment.id };
    let lists = [
        (Kind::Insert, &files.binlogs),
        (Kind::Stats, &files.statslogs),
        (Kind::Deltas, &files.deltalogs),
        (Kind::Bm25, &files.bm25_logs),
    ];
    for (kind, groups) in lists {
        for group in groups {
            names.extend(group.binlogs.iter().map(|log| path("", kind, place, group.field_id, log.log_id)));
        }
    }
    names
}

/// Returns the number of a file, which is the last part of its name.
pub fn log_id(path: &str) -> Option<i64> {
    path.rsplit('/').next()?.parse().ok()
}

/// Adds the names to the files.
pub fn with_paths(root: &str, kind: Kind, place: Place, groups: &[FieldBinlog]) -> Vec<FieldBinlog> {
    let mut groups = groups.to_vec();
    for group in &mut groups {
        for log in &mut group.binlogs {
            log.log_path = path(root, kind, place, group.field_id, log.log_id);
        }
    }
    groups
}

/// Completes the names of a text index's files. Nodes report whole names, but a segment from Milvus' own coordinator
/// has only their last parts.
pub fn add_text_paths(root: &str, place: Place, index: &mut TextIndexStats) {
    let TextIndexStats { build_id, version, field_id, files, .. } = index;
    for name in files.iter_mut().filter(|name| !name.contains('/')) {
        *name = below(root, &format!("{TEXT_FOLDER}/{build_id}/{version}/{place}/{field_id}/{name}"));
    }
}

/// Converts files to their stored form: numbers instead of names, and one group for each field.
pub fn without_paths(groups: &[FieldBinlog]) -> Result<Vec<FieldBinlog>, Rejection> {
    let mut merged: Vec<FieldBinlog> = Vec::with_capacity(groups.len());
    for group in groups {
        let binlogs = group.binlogs.iter().map(without_path).collect::<Result<Vec<_>, _>>()?;
        match merged.iter_mut().find(|earlier| earlier.field_id == group.field_id) {
            Some(earlier) => {
                earlier.binlogs.extend(binlogs);
                if earlier.format.is_empty() {
                    earlier.format.clone_from(&group.format);
                }
            }
            None => {
                let (child_fields, format) = (group.child_fields.clone(), group.format.clone());
                merged.push(FieldBinlog { field_id: group.field_id, binlogs, child_fields, format });
            }
        }
    }
    Ok(merged)
}

fn without_path(log: &Binlog) -> Result<Binlog, Rejection> {
    let log_size = if log.log_size == UNKNOWN_SIZE { 0 } else { log.log_size };
    // Bounded sizes keep sums over all segments of a cluster from overflowing.
    let sizes = [log.entries_num, log_size, log.memory_size];
    if let Some(size) = sizes.iter().find(|size| !(0..=MOST).contains(*size)) {
        return Err(Rejection::invalid(format!("log {} cannot have {size} rows or bytes", log.log_id)));
    }
    let log_id = match log.log_path.as_str() {
        "" => log.log_id,
        path => log_id(path).ok_or_else(|| Rejection::invalid(format!("invalid log path: {}", path.escape_debug())))?,
    };
    Ok(Binlog { log_id, log_size, log_path: String::new(), ..log.clone() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_made_of_numbers_and_back() {
        let place = Place { collection_id: 1, partition_id: -1, segment_id: 3 };
        assert_eq!(path("files", Kind::Insert, place, 100, 7), "files/insert_log/1/-1/3/100/7");
        assert_eq!(path("files/", Kind::Deltas, place, 100, 7), "files/delta_log/1/-1/3/7");
        assert_eq!(path("", Kind::Bm25, place, 104, 1), "bm25_stats/1/-1/3/104/1");
        let log = |log_id| Binlog { log_id, entries_num: 5, ..Binlog::default() };
        let group = |binlogs| FieldBinlog { field_id: 100, binlogs, ..FieldBinlog::default() };
        let named = with_paths("files", Kind::Stats, place, &[group(vec![log(7)]), group(vec![log(1)])]);
        assert_eq!(without_paths(&named).unwrap(), [group(vec![log(7), log(1)])]);
        let strange = Binlog { log_path: "files/x".into(), ..log(7) };
        assert!(without_paths(&[group(vec![strange])]).is_err());
        for wrong in [-1, i64::MAX] {
            assert!(without_paths(&[group(vec![Binlog { entries_num: wrong, ..log(7) }])]).is_err());
        }
    }

    #[test]
    fn only_bare_names_of_a_text_index_are_completed() {
        let place = Place { collection_id: 1, partition_id: 2, segment_id: 3 };
        let files = vec!["meta.json_0".to_owned(), "files/text_log/9/1/1/2/3/102/a".to_owned()];
        let mut index = TextIndexStats { field_id: 102, version: 1, build_id: 9, files, ..TextIndexStats::default() };
        add_text_paths("files", place, &mut index);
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
