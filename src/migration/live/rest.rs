//! The last step of a live move: all that was not copied before, with the keys and leases of the running nodes.

use std::collections::BTreeSet;

use roost_state_machine::pb::etcd::kv::KeyValue;
use roost_state_machine::pb::migration::Key;
use roost_state_machine::pb::migration::record::Subject;
use roost_state_machine::state::engine::limits::MAX_CHANGED_KEYS;

use super::batches;
use super::mirror::{Mirror, Translation};
use crate::{MigrationReport, Result, data, fence};

pub struct Rest {
    /// Must not be applied if the report has refusals.
    pub batches: Vec<Vec<u8>>,
    /// The leases of the moved keys.
    pub leases: BTreeSet<i64>,
    /// Counts only the segments of this step.
    pub report: MigrationReport,
}

impl Mirror {
    /// The segments of this step stay pending, because the cut may fail.
    pub fn rest(&mut self) -> Result<Rest> {
        let (ids, Translation { records, mut report }) = self.translate_pending()?;
        let mut records: Vec<Subject> = records.into_iter().map(|record| self.with_revisions(record)).collect();
        let ending = self.coordinator_leases();
        let leased = self.keys.values().filter(|row| row.lease != 0 && !ending.contains(&row.lease));
        // A `mixcoord` that its supervisor starts again finds Roost as its etcd.
        let barrier = self.keys.get(&fence::barrier_key(&self.root_path));
        records.extend(leased.clone().chain(barrier).cloned().map(Subject::MovedKey));
        let keys = records.iter().filter(|record| matches!(record, Subject::MovedKey(_))).count();
        if keys > MAX_CHANGED_KEYS {
            report.refusals.add(format!("the nodes have {keys} keys, and a cut moves {MAX_CHANGED_KEYS} at most"));
        }
        let leases = leased.map(|row| row.lease).collect();
        Ok(Rest { batches: batches::pack(&Vec::from_iter(ids), records), leases, report })
    }

    /// Repeats the translation if that has shown more segments to be outdated.
    fn translate_pending(&mut self) -> Result<(BTreeSet<i64>, Translation)> {
        let of_tasks = data::segments_of_tasks(&self.meta())?;
        self.mark_pending(of_tasks);
        loop {
            let mut ids = BTreeSet::new();
            for id in &self.index.pending {
                self.index.lineage.family(*id, &mut ids);
            }
            self.index.pending.clone_from(&ids);
            let translation = self.translate(&ids)?;
            if self.index.pending.len() == ids.len() {
                return Ok((ids, translation));
            }
        }
    }

    /// Woodpecker compares the revisions that it remembers with those of its keys.
    fn with_revisions(&self, record: Subject) -> Subject {
        let Subject::Key(Key { key, value }) = record else { return record };
        let row = self.keys.get(&key).cloned().unwrap_or_default();
        Subject::MovedKey(KeyValue { key, value, ..row })
    }
}
