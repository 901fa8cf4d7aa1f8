//! Compares the files in the object store with those that Roost's metadata references.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use roost::client::data::Filter;
use roost::pb::data::{GetSegmentInfoRequest, SegmentInfo};
use roost::pb::index::GetIndexInfoRequest;

use super::leader::{HasStatus, Leader};
use super::life::TestEnv;
use crate::support::client::{ClientError, with_timeout};
use crate::support::files::segment_files;

/// The live segments, with their binlogs, manifests, LOB files and index files.
#[derive(Default)]
pub struct Records {
    pub segments: Vec<SegmentInfo>,
    pub files: BTreeSet<PathBuf>,
}

impl Records {
    /// Fails if garbage collection removes a record between the calls.
    async fn read(mut leader: Leader, root: &Path, collection_id: i64) -> Result<Self, ClientError> {
        let page = with_timeout(leader.operator.list_segments(Filter { limit: 1000, ..Filter::default() })).await?;
        assert_eq!(page.next, "", "one page has all segments");
        let ids: Vec<i64> = page.segments.iter().filter(|row| row.state != "dropped").map(|row| row.id).collect();
        if ids.is_empty() {
            return Ok(Records::default());
        }
        let request = GetSegmentInfoRequest { base: None, segment_i_ds: ids.clone(), include_un_healthy: false };
        let segments = with_timeout(leader.datacoord.get_segment_info(request)).await?.into_result()?.infos;
        let mut files: BTreeSet<PathBuf> = segments.iter().flat_map(|segment| segment_files(root, segment)).collect();
        let request = GetIndexInfoRequest { collection_id, segment_i_ds: ids, index_name: String::new() };
        let indexed = with_timeout(leader.datacoord.get_index_infos(request)).await?.into_result()?.segment_info;
        let indexes = indexed.into_values().flat_map(|segment| segment.index_infos);
        files.extend(indexes.flat_map(|index| index.index_file_paths).map(PathBuf::from));
        Ok(Records { segments, files })
    }
}

fn segment_dir(segment: &SegmentInfo) -> String {
    format!("{}/{}/{}", segment.collection_id, segment.partition_id, segment.id)
}

/// Returns all files under a directory, except cluster markers. A scan removes a directory that has none.
pub fn files_in(dir: &Path) -> Vec<PathBuf> {
    let entries = match fs::read_dir(dir) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Vec::new(),
        entries => entries.unwrap(),
    };
    let paths = entries.map(|entry| entry.unwrap().path());
    let paths = paths.filter(|path| !path.ends_with("roost_clusters"));
    paths.flat_map(|path| if path.is_dir() { files_in(&path) } else { vec![path] }).collect()
}

impl TestEnv {
    pub async fn records(&mut self) -> Records {
        let root = self.store.path();
        let collection_id = self.collection_id;
        let read = async |leader| Records::read(leader, root, collection_id).await;
        self.leader.retry(&mut self.cluster, "the records are read", read).await
    }

    /// Asserts that every file of a live record exists, and returns these files.
    pub async fn check_files(&mut self, when: &str) -> BTreeSet<PathBuf> {
        let referenced = self.records().await.files;
        let mut missing: Vec<&PathBuf> = referenced.iter().filter(|file| !file.exists()).collect();
        if !missing.is_empty() {
            // A segment may have been replaced and collected since its record was read.
            let still_referenced = self.records().await.files;
            missing.retain(|file| still_referenced.contains(*file));
        }
        assert!(missing.is_empty(), "{when}: records name files that do not exist: {missing:?}");
        referenced
    }

    /// Returns the files that no live record needs. As in Milvus, insert logs that a lost worker wrote into a segment's
    /// directory are kept as long as the segment exists.
    pub async fn garbage(&mut self) -> Vec<PathBuf> {
        let mut files = files_in(self.store.path());
        let records = self.records().await;
        let inserts = self.store.path().join("insert_log");
        let dirs: Vec<PathBuf> = records.segments.iter().map(|segment| inserts.join(segment_dir(segment))).collect();
        files.retain(|file| !records.files.contains(file) && !dirs.iter().any(|dir| file.starts_with(dir)));
        files
    }
}
