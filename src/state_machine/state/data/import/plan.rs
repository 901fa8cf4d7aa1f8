//! Plans the write tasks of an import job: groups its files into tasks, and allots segments to each task.

use std::collections::BTreeMap;

use crate::pb::store::{ImportPlace, ImportedFile};

/// The segment size for a job that has not set one.
pub(super) const DEFAULT_SEGMENT_BYTES: i64 = 1 << 30;

/// The files of one write task. `places` has one (vchannel, partition) pair for each segment that the task writes.
#[derive(Debug, Default, PartialEq)]
pub(super) struct TaskPlan {
    pub(super) files: Vec<ImportedFile>,
    pub(super) places: Vec<ImportPlace>,
}

/// Groups files so that a task's segments are neither too small nor above their maximum size. `shards` is the number of
/// vchannels times the number of partitions. A file larger than `task_bytes` gets its own task.
pub(super) fn plan_tasks(
    mut files: Vec<ImportedFile>,
    shards: usize,
    segment_bytes: i64,
    task_bytes: i64,
) -> Vec<TaskPlan> {
    let shards = i64::try_from(shards).unwrap_or(i64::MAX);
    let max_bytes = segment_bytes.saturating_mul(shards).min(task_bytes);
    files.sort_by_key(|file| (file.memory_bytes, file.position));
    let mut groups: Vec<(i64, Vec<ImportedFile>)> = Vec::new();
    for file in files {
        match groups.last_mut() {
            Some((bytes, group)) if bytes.saturating_add(file.memory_bytes) <= max_bytes => {
                *bytes = bytes.saturating_add(file.memory_bytes);
                group.push(file);
            }
            _ => groups.push((file.memory_bytes, vec![file])),
        }
    }
    groups.into_iter().map(|(_, files)| plan_task(files, segment_bytes)).collect()
}

fn plan_task(mut files: Vec<ImportedFile>, segment_bytes: i64) -> TaskPlan {
    let mut sizes: BTreeMap<(u32, u32), i64> = BTreeMap::new();
    for shard in files.iter_mut().flat_map(|file| std::mem::take(&mut file.places)) {
        let size = sizes.entry((shard.vchannel, shard.partition)).or_default();
        *size = size.saturating_add(shard.bytes.max(0));
    }
    let mut places = Vec::with_capacity(sizes.len());
    for ((vchannel, partition), bytes) in sizes {
        // The data node spreads the rows of a (vchannel, partition) pair over all segments of that pair.
        let segments = usize::try_from(bytes / segment_bytes).unwrap_or(usize::MAX).saturating_add(1);
        let segments = segments.min(super::MAX_IMPORT_SEGMENTS);
        places.extend(std::iter::repeat_n(ImportPlace { vchannel, partition, bytes: 0 }, segments));
    }
    TaskPlan { files, places }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TASK_BYTES: i64 = 16 << 30;

    fn file(position: u32, mib: i64, places: &[(u32, u32)]) -> ImportedFile {
        let bytes = mib << 20;
        let share = bytes / i64::try_from(places.len()).unwrap().max(1);
        let shard = |&(vchannel, partition): &(u32, u32)| ImportPlace { vchannel, partition, bytes: share };
        let places = places.iter().map(shard).collect();
        ImportedFile { position, memory_bytes: bytes, rows: 1, places, ..ImportedFile::default() }
    }

    fn positions(groups: &[TaskPlan]) -> Vec<Vec<u32>> {
        groups.iter().map(|group| group.files.iter().map(|file| file.position).collect()).collect()
    }

    #[test]
    fn small_files_share_a_task() {
        let files = vec![file(0, 900, &[(0, 0)]), file(1, 100, &[(1, 0)]), file(2, 700, &[(0, 0)])];
        let plans = plan_tasks(files.clone(), 1, DEFAULT_SEGMENT_BYTES, TASK_BYTES);
        assert_eq!(positions(&plans), [vec![1, 2], vec![0]]);
        assert_eq!(plans[0].places.iter().map(|shard| shard.vchannel).collect::<Vec<_>>(), [0, 1]);
        assert!(plans.iter().flat_map(|group| &group.files).all(|file| file.places.is_empty()));
        assert_eq!(positions(&plan_tasks(files, 2, DEFAULT_SEGMENT_BYTES, TASK_BYTES)), [vec![1, 2, 0]]);
        let large = (0..3).map(|position| file(position, 10_000, &[(0, 0)])).collect();
        assert_eq!(positions(&plan_tasks(large, 100, DEFAULT_SEGMENT_BYTES, TASK_BYTES)), [vec![0], vec![1], vec![2]]);
    }

    #[test]
    fn a_large_file_fills_several_segments() {
        let plans = plan_tasks(vec![file(0, 5000, &[(0, 0), (0, 1)])], 2, DEFAULT_SEGMENT_BYTES, TASK_BYTES);
        assert_eq!(plans[0].places.iter().map(|shard| shard.partition).collect::<Vec<_>>(), [0, 0, 0, 1, 1, 1]);
    }
}
