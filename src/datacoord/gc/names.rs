//! The files of records, and the ids in names of files.

use roost_core::objects::files::{INDEX_FOLDER as INDEXES, Kind, Place, TEXT_FOLDER, path};
use roost_core::pb::common::IndexState;
use roost_core::pb::store;

/// The folders of text indexes, and of statistics of JSON fields in their current and their older format.
pub(super) const TEXTS: &str = TEXT_FOLDER;
pub(super) const JSON: &str = "json_stats";
pub(super) const OLD_JSON: &str = "json_key_index_log";

/// An import numbers its files like its generated keys, whose three bits after the sign are `common.clusterID`.
const ID_MASK: i64 = i64::MAX >> 3;

/// The files of a record, below the store's root path.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Files {
    /// Names with sizes.
    pub named: Vec<(String, u64)>,
    /// Folders that belong to the record with everything in them.
    pub folders: Vec<String>,
}

/// Returns the files of a segment and of its indexes.
pub(super) fn of_segment(row: &store::DiscardedSegment) -> Files {
    let (Some(segment), Some(files)) = (&row.segment, &row.files) else { return Files::default() };
    let place =
        Place { collection_id: segment.collection_id, partition_id: segment.partition_id, segment_id: segment.id };
    let lists = [
        (Kind::Insert, &files.binlogs),
        (Kind::Stats, &files.statslogs),
        (Kind::Deltas, &files.deltalogs),
        (Kind::Bm25, &files.bm25_logs),
    ];
    let mut found = Files::default();
    for (kind, groups) in lists {
        for group in groups {
            let name = |log_id| path("", kind, place, group.field_id, log_id);
            let named =
                |log: &roost_core::pb::data::Binlog| (name(log.log_id), u64::try_from(log.log_size).unwrap_or(0));
            found.named.extend(group.binlogs.iter().map(named));
        }
    }
    // The manifest names further files in the same folder.
    if !segment.manifest_path.is_empty() {
        found.folders.push(format!("insert_log/{place}"));
    }
    let texts = files.text_stats.values().map(|text| format!("{TEXTS}/{}/{}/{place}", text.build_id, text.version));
    found.folders.extend(texts);
    for json in files.json_stats.values() {
        let (build, version) = (json.build_id, json.version);
        found.folders.push(match json.json_key_stats_data_format {
            0 => format!("{OLD_JSON}/{build}/{version}/{place}"),
            format => format!("{JSON}/{format}/{build}/{version}/{place}"),
        });
    }
    found.folders.extend(row.indexes.iter().filter_map(folder_of_index));
    found.folders.sort();
    found.folders.dedup();
    found
}

/// Returns the files of an index of one segment.
pub(super) fn of_index(row: &store::DiscardedIndex) -> Files {
    Files { named: Vec::new(), folders: row.index.iter().filter_map(folder_of_index).collect() }
}

/// Returns the folder of an index, or `None` if no node had to build it. A scan finds the files of other attempts.
fn folder_of_index(built: &store::SegmentIndex) -> Option<String> {
    let needs_no_files = built.state() == IndexState::Finished && built.version == 0;
    (!needs_no_files && built.build_id != 0).then(|| format!("{INDEXES}/{}", built.build_id))
}

/// Returns the highest id in the name of a file, which is from the cluster that has written it; 0: there is none.
pub(super) fn highest_id(name: &str) -> i64 {
    let (folders, file) = name.rsplit_once('/').unwrap_or_default();
    // Libraries choose the last part of these names.
    let is_free = [INDEXES, TEXTS, JSON, OLD_JSON].iter().any(|folder| name.starts_with(folder));
    let log = file.parse().ok().filter(|_| !is_free).map(id_of_log);
    folders.split('/').filter_map(|part| part.parse().ok()).chain(log).max().unwrap_or(0)
}

/// Returns the id that was allocated for the file with this number.
pub(super) fn id_of_log(number: i64) -> i64 {
    number.max(0) & ID_MASK
}
