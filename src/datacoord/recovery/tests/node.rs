//! What data nodes make of segments, with the rows of the model.

use prost::Message;
use roost_core::pb::store::{self, WorkKind};
use roost_core::state::task::{BuiltIndex, CompactedSegment, SortedSegment, WorkOutput, WrittenDeletes};

use super::{Cluster, ROWS, Row, is_deleted};

impl Cluster {
    /// Does the work as a data node.
    pub(super) fn execute(&mut self, work: &store::Work) -> WorkOutput {
        let mut logs = work.first_log..work.first_log + work.logs;
        let mut inputs = work.inputs.clone();
        inputs.extend(Some(work.segment_id).filter(|id| *id != 0));
        let files: Vec<_> = inputs.iter().map(|id| self.files(*id)).collect();
        if work.kind() == WorkKind::Deletes {
            let deletes: Vec<Row> = files.iter().flat_map(|files| self.read_logs(&files.deltalogs)).collect();
            let mut made = Vec::new();
            for segment_id in work.targets.clone() {
                let rows = self.read_logs(&self.files(segment_id).binlogs);
                let has_key = |delete: &&Row| rows.iter().any(|row| row.0 == delete.0);
                let own: Vec<Row> = deletes.iter().filter(has_key).copied().collect();
                if !own.is_empty() {
                    let deltalogs = vec![self.write_log(logs.next().unwrap(), own)];
                    let files = store::SegmentFiles { deltalogs, ..store::SegmentFiles::default() }.encode_to_vec();
                    made.push(WrittenDeletes { segment_id, files });
                }
            }
            return WorkOutput::Deletes(made);
        }
        if work.kind() == WorkKind::Index {
            let files = vec!["part_0".to_owned()];
            let (disk_bytes, memory_bytes) = (5, 6);
            return WorkOutput::Index(BuiltIndex {
                files,
                disk_bytes,
                memory_bytes,
                engine_version: 8,
                scalar_engine_version: 3,
            });
        }
        let mut left = Vec::new();
        for files in files {
            let deletes = self.read_logs(&files.deltalogs);
            left.extend(self.read_logs(&files.binlogs).into_iter().filter(|row| !is_deleted(row, &deletes)));
        }
        left.sort_unstable();
        let mut content = |rows: Vec<Row>| {
            let count = i64::try_from(rows.len()).unwrap() * ROWS;
            let binlogs = if rows.is_empty() { vec![] } else { vec![self.write_log(logs.next().unwrap(), rows)] };
            let files = store::SegmentFiles { binlogs, ..store::SegmentFiles::default() }.encode_to_vec();
            SortedSegment { rows: count, storage_version: 2, manifest_path: String::new(), files }
        };
        if work.kind() == WorkKind::Sort {
            return WorkOutput::Sorted(content(left));
        }
        let second = left.split_off(left.len() / 2);
        let is_sorted = work.kind() == WorkKind::Merge;
        let made = [left, second].into_iter().zip(work.first_segment..);
        WorkOutput::Compacted(
            made.map(|(rows, id)| CompactedSegment { id, is_sorted, content: content(rows) }).collect(),
        )
    }
}
