//! Compares the files in the object store with those that Roost's records name.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use roost::client::data::Filter;
use roost::pb::common::SegmentState;
use roost::pb::data::{GetSegmentInfoRequest, SegmentInfo};
use roost::pb::index::GetIndexInfoRequest;

use super::leader::{Answer, Leader};
use super::life::Life;
use crate::support::client::{Refusal, answered};

/// The segments that are not dropped, and the files of them and their indexes.
#[derive(Default)]
pub struct Records {
    pub segments: Vec<SegmentInfo>,
    pub files: BTreeSet<PathBuf>,
}

impl Records {
    /// Fails if garbage collection removes a record between the calls.
    async fn read(mut leader: Leader, root: &Path, collection_id: i64) -> Result<Self, Refusal> {
        let page = answered(leader.operator.list_segments(Filter { limit: 1000, ..Filter::default() })).await?;
        assert_eq!(page.next, "", "one page has all segments");
        let ids: Vec<i64> = page.segments.iter().filter(|row| row.state != "dropped").map(|row| row.id).collect();
        if ids.is_empty() {
            return Ok(Records::default());
        }
        let request = GetSegmentInfoRequest { base: None, segment_i_ds: ids.clone(), include_un_healthy: false };
        let segments = answered(leader.datacoord.get_segment_info(request)).await?.successful()?.infos;
        let mut files: BTreeSet<PathBuf> = segments.iter().flat_map(logs).map(|name| root.join(name)).collect();
        let request = GetIndexInfoRequest { collection_id, segment_i_ds: ids, index_name: String::new() };
        let indexed = answered(leader.datacoord.get_index_infos(request)).await?.successful()?.segment_info;
        let indexes = indexed.into_values().flat_map(|segment| segment.index_infos);
        files.extend(indexes.flat_map(|index| index.index_file_paths).map(PathBuf::from));
        Ok(Records { segments, files })
    }

    pub fn state(&self, segment_id: i64) -> Option<SegmentState> {
        self.segments.iter().find(|segment| segment.id == segment_id).map(SegmentInfo::state)
    }
}

fn place(segment: &SegmentInfo) -> String {
    format!("{}/{}/{}", segment.collection_id, segment.partition_id, segment.id)
}

/// Returns the names of a segment's logs below the root path.
fn logs(segment: &SegmentInfo) -> Vec<String> {
    let (place, mut names) = (place(segment), Vec::new());
    for (folder, groups) in [("insert_log", &segment.binlogs), ("stats_log", &segment.statslogs)] {
        for group in groups {
            names.extend(group.binlogs.iter().map(|log| format!("{folder}/{place}/{}/{}", group.field_id, log.log_id)));
        }
    }
    let deletes = segment.deltalogs.iter().flat_map(|group| &group.binlogs);
    names.extend(deletes.map(|log| format!("delta_log/{place}/{}", log.log_id)));
    names
}

/// Returns all files in a folder and its subfolders, except the markers of clusters.
pub fn files_in(folder: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
    let paths = paths.filter(|path| !path.ends_with("roost_clusters"));
    paths.flat_map(|path| if path.is_dir() { files_in(&path) } else { vec![path] }).collect()
}

impl Life {
    pub async fn records(&mut self) -> Records {
        let (root, collection_id) = (self.store.path(), self.collection_id);
        let read = async |leader| Records::read(leader, root, collection_id).await;
        self.leader.insist(&mut self.cluster, "the records are read", read).await
    }

    /// Asserts that every file of a live record exists, and returns these files.
    pub async fn check_files(&mut self, when: &str) -> BTreeSet<PathBuf> {
        let named = self.records().await.files;
        let mut missing: Vec<&PathBuf> = named.iter().filter(|file| !file.exists()).collect();
        if !missing.is_empty() {
            // A segment may have been replaced and collected since its record was read.
            let still_named = self.records().await.files;
            missing.retain(|file| still_named.contains(*file));
        }
        assert!(missing.is_empty(), "{when}: records name files that do not exist: {missing:?}");
        named
    }

    /// Returns the files that no live record needs. As in Milvus, insert logs that a lost worker wrote into the folder
    /// of a segment stay as long as the segment.
    pub async fn garbage(&mut self) -> Vec<PathBuf> {
        let mut files = files_in(self.store.path());
        let records = self.records().await;
        let inserts = self.store.path().join("insert_log");
        let folders: Vec<PathBuf> = records.segments.iter().map(|segment| inserts.join(place(segment))).collect();
        files.retain(|file| !records.files.contains(file) && !folders.iter().any(|folder| file.starts_with(folder)));
        files
    }
}
