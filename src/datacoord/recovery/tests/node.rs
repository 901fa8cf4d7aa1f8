//! A simulated data node that executes tasks on the model's rows.

use prost::Message;
use roost_state_machine::pb::store::{self, TaskKind};
use roost_state_machine::state::data::task::{BuiltIndex, CompactedSegment, SortedSegment, TaskOutput, WrittenDeletes};

use super::{Cluster, ROW_WEIGHT, Row, is_deleted};

impl Cluster {
    pub(super) fn execute(&mut self, task: &store::Task) -> TaskOutput {
        let mut logs = task.first_log..task.first_log + task.logs;
        let mut inputs = task.inputs.clone();
        inputs.extend(Some(task.segment_id).filter(|id| *id != 0));
        let files: Vec<_> = inputs.iter().map(|id| self.files(*id)).collect();
        if task.kind() == TaskKind::L0Compaction {
            let deletes: Vec<Row> = files.iter().flat_map(|files| self.read_binlogs(&files.deltalogs)).collect();
            let mut made = Vec::new();
            for segment_id in task.targets.clone() {
                let rows = self.read_binlogs(&self.files(segment_id).binlogs);
                let has_key = |delete: &&Row| rows.iter().any(|row| row.0 == delete.0);
                let own: Vec<Row> = deletes.iter().filter(has_key).copied().collect();
                if !own.is_empty() {
                    let deltalogs = vec![self.write_binlog(logs.next().unwrap(), own)];
                    let files = store::SegmentFiles { deltalogs, ..store::SegmentFiles::default() }.encode_to_vec();
                    made.push(WrittenDeletes { segment_id, files });
                }
            }
            return TaskOutput::Deletes(made);
        }
        if task.kind() == TaskKind::Index {
            let files = vec!["part_0".to_owned()];
            let disk_bytes = 5;
            let memory_bytes = 6;
            return TaskOutput::Index(BuiltIndex {
                files,
                disk_bytes,
                memory_bytes,
                engine_version: 8,
                scalar_engine_version: 3,
            });
        }
        let mut left = Vec::new();
        for files in files {
            let deletes = self.read_binlogs(&files.deltalogs);
            left.extend(self.read_binlogs(&files.binlogs).into_iter().filter(|row| !is_deleted(row, &deletes)));
        }
        left.sort_unstable();
        let mut content = |rows: Vec<Row>| {
            let count = i64::try_from(rows.len()).unwrap() * ROW_WEIGHT;
            let binlogs = if rows.is_empty() { vec![] } else { vec![self.write_binlog(logs.next().unwrap(), rows)] };
            let files = store::SegmentFiles { binlogs, ..store::SegmentFiles::default() }.encode_to_vec();
            SortedSegment { rows: count, storage_version: 2, manifest_path: String::new(), files }
        };
        if task.kind() == TaskKind::Sort {
            return TaskOutput::Sorted(content(left));
        }
        let second = left.split_off(left.len() / 2);
        let is_sorted = task.kind() == TaskKind::Merge;
        let made = [left, second].into_iter().zip(task.first_segment..);
        TaskOutput::Compacted(
            made.map(|(rows, id)| CompactedSegment { id, is_sorted, content: content(rows) }).collect(),
        )
    }
}
