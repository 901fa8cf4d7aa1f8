//! A step before the cut: copies the families of segments that no unfinished work concerns.

use std::collections::BTreeSet;

use roost_state_machine::pb::migration::data_record::Kind;
use roost_state_machine::pb::migration::record::Subject;
use roost_state_machine::pb::migration::{CopiedSegments, DataRecord, Segments};
use roost_state_machine::state::cluster::worker::Feature;

use super::batches;
use super::mirror::{Mirror, Translation};
use super::shape::Shape;
use crate::{ReportLines, Result, data};

pub struct CopyStep {
    /// Must be applied in order. If that fails, pass `copied` to [`Mirror::mark_pending`].
    pub batches: Vec<Vec<u8>>,
    pub copied: Vec<i64>,
    /// What would refuse an import. Nothing is copied then.
    pub refusals: ReportLines,
    /// The id with which the next step begins, or `None` at the end of a round.
    pub next: Option<i64>,
}

impl Mirror {
    /// Translates the pending segments from the id `from` on, about `limit` of them.
    pub fn copy(&mut self, from: i64, limit: usize) -> Result<CopyStep> {
        let mut ids = BTreeSet::new();
        let mut families = Vec::new();
        let mut pending = self.index.pending.range(from..).copied();
        while ids.len() < limit
            && let Some(id) = pending.next()
        {
            families.push(self.index.lineage.family(id, &mut ids));
        }
        let next = pending.next();
        self.index.pending.extend(&ids);
        let Translation { records, report } = self.translate(&ids)?;
        if !report.refusals.is_empty() {
            return Ok(CopyStep { batches: Vec::new(), copied: Vec::new(), refusals: report.refusals, next: None });
        }
        let open = self.open_segments(&records)?;
        families.retain(|family| family.iter().all(|id| !open.contains(id)));
        let settled: BTreeSet<i64> = families.into_iter().flatten().collect();
        for id in &settled {
            self.index.pending.remove(id);
        }
        let records = records.into_iter().flat_map(|record| self.to_copies(record, &settled)).collect();
        let copied = Vec::from_iter(settled);
        let batches = if copied.is_empty() { Vec::new() } else { batches::pack(&copied, records) };
        Ok(CopyStep { batches, copied, refusals: report.refusals, next })
    }

    /// Returns the segments that need a task, or that one of Milvus' tasks works on.
    fn open_segments(&self, records: &[Subject]) -> Result<BTreeSet<i64>> {
        let mut open = BTreeSet::from_iter(data::segments_of_tasks(&self.meta())?);
        let dropped = Shape::default();
        for record in records {
            let Subject::Data(DataRecord { kind: Some(Kind::Segments(record)) }) = record else { continue };
            let shape = self.shapes.0.get(&record.collection_id).unwrap_or(&dropped);
            let incomplete = record.segments.iter().filter(|segment| !shape.is_complete(segment));
            open.extend(incomplete.filter_map(|segment| segment.row.as_ref()).map(|row| row.id));
        }
        Ok(open)
    }

    /// Keeps what the last step would not know without the `settled` segments.
    fn to_copies(&self, record: Subject, settled: &BTreeSet<i64>) -> Vec<Subject> {
        let Segments { collection_id, mut segments } = match record {
            Subject::FirstUse(_) => return vec![record],
            Subject::Data(DataRecord { kind: Some(Kind::Segments(record)) }) => record,
            _ => return Vec::new(),
        };
        segments.retain(|segment| segment.row.as_ref().is_some_and(|row| settled.contains(&row.id)));
        let dropped = Shape::default();
        let Shape { schema, indexes, .. } = self.shapes.0.get(&collection_id).unwrap_or(&dropped);
        let lacks_output = segments.iter().any(|segment| segment.predates_function(schema));
        let first_use = lacks_output.then(|| Subject::FirstUse(Feature::AddFunction.name().to_owned()));
        let copies = CopiedSegments { segments, index_ids: indexes.iter().copied().collect() };
        first_use.into_iter().chain([Subject::CopiedSegments(copies)]).collect()
    }
}
