//! The files that a segment needs, derived without Roost's code.

use std::fs;
use std::path::{Path, PathBuf};

use roost_sim::manifest::{Manifest, Pointer};
use roost_state_machine::pb::data::SegmentInfo;

/// Returns the binlogs, or the manifest with all that it lists. `root` is the directory of a local object store.
pub fn segment_files(root: &Path, segment: &SegmentInfo) -> Vec<PathBuf> {
    let ids = format!("{}/{}/{}", segment.collection_id, segment.partition_id, segment.id);
    let names = match segment.manifest_path.as_str() {
        "" => binlog_names(&ids, segment),
        path => manifest_names(root, &format!("insert_log/{ids}"), &Pointer::parse(path).unwrap()),
    };
    names.iter().map(|name| root.join(name)).collect()
}

fn binlog_names(ids: &str, segment: &SegmentInfo) -> Vec<String> {
    let mut names = Vec::new();
    for (dir, groups) in [("insert_log", &segment.binlogs), ("stats_log", &segment.statslogs)] {
        for group in groups {
            names.extend(group.binlogs.iter().map(|log| format!("{dir}/{ids}/{}/{}", group.field_id, log.log_id)));
        }
    }
    let deletes = segment.deltalogs.iter().flat_map(|group| &group.binlogs);
    names.extend(deletes.map(|log| format!("delta_log/{ids}/{}", log.log_id)));
    names
}

fn manifest_names(root: &Path, dir: &str, pointer: &Pointer) -> Vec<String> {
    if pointer.ver == 0 {
        return Vec::new();
    }
    let name = pointer.file(dir);
    // The caller notices a missing manifest.
    let listed = fs::read(root.join(&name)).map(|bytes| Manifest::decode(&bytes).expect(&name).files(dir));
    [listed.unwrap_or_default(), vec![name]].concat()
}
