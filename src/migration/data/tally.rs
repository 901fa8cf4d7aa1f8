//! Counts the data rows of all segments for the report. Milvus serves a row only if its collection, partition, segment
//! and binlog keys exist. Other rows become garbage after the import, so the dry run is the last chance to save them.

use std::collections::BTreeMap;

use roost_state_machine::pb::common::{SegmentLevel, SegmentState};
use roost_state_machine::pb::store;

use super::repairs::row_count;
use crate::MigrationReport;
use crate::catalog::Catalog;
use crate::keys::KvEntry;

const MOVED: &str = "are moved";
const DROPPED: &str = "are in segments that Milvus has dropped or replaced";
const UNFINISHED: &str = "are in segments of unfinished work, which are dropped";
const ORPHANED: &str = "have no collection, partition or segment, and become garbage";
const NO_FILES: &str = "are in flushed segments that name no files";
pub(super) const OVERCOUNTED: &str = "are counted by their segments, but are in none of their files";
/// The maximum number of segment ids in one report line.
const MAX_SAMPLE_IDS: usize = 5;

/// The metadata whose absence makes rows unreachable.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Missing {
    Collection,
    Partition(i64),
    Segment,
    Files,
}

#[derive(Default)]
struct Loss {
    sample_ids: Vec<String>,
    segments: u64,
    rows: u64,
}

#[derive(Default)]
pub(super) struct RowTally {
    rows: BTreeMap<&'static str, u64>,
    /// Keyed by collection id and the missing metadata.
    losses: BTreeMap<(i64, Missing), Loss>,
    /// The row counts of binlog lists that have no segment key, by collection id and segment id.
    orphans: BTreeMap<(i64, i64), i64>,
}

impl RowTally {
    /// Counts a segment in its state after the import. `was_live` is true if Milvus had not dropped it.
    pub fn add_segment(
        &mut self,
        row: &store::Segment,
        files: &store::SegmentFiles,
        was_live: bool,
        catalog: &Catalog,
    ) {
        if row.level() == SegmentLevel::L0 {
            return;
        }
        let rows = files.binlogs.iter().map(row_count).max().filter(|rows| *rows > 0).unwrap_or(row.rows);
        let missing = match (row.state(), catalog.collections.get(&row.collection_id)) {
            (SegmentState::Dropped, _) if !was_live => return self.count(DROPPED, rows),
            (_, None) => Missing::Collection,
            (SegmentState::Dropped, Some(owner)) if !owner.partitions.contains(&row.partition_id) => {
                Missing::Partition(row.partition_id)
            }
            (SegmentState::Dropped, _) => return self.count(UNFINISHED, rows),
            (SegmentState::Flushed, _) if files.binlogs.is_empty() && row.manifest_path.is_empty() => Missing::Files,
            _ => return self.count(MOVED, rows),
        };
        self.add_loss(row.collection_id, missing, row.id, rows);
    }

    /// Counts an insert binlog list that belongs to no segment. A list that cannot be decoded is ignored.
    pub fn add_orphan(&mut self, entry: &KvEntry) {
        if let (Ok([collection_id, _, segment_id]), Ok(group)) = (entry.ids(), entry.decode()) {
            let rows = self.orphans.entry((collection_id, segment_id)).or_default();
            *rows = row_count(&group).max(*rows);
        }
    }

    pub fn count(&mut self, outcome: &'static str, rows: i64) {
        if rows > 0 {
            let sum = self.rows.entry(outcome).or_default();
            *sum = sum.saturating_add_signed(rows);
        }
    }

    fn add_loss(&mut self, collection_id: i64, missing: Missing, segment_id: i64, rows: i64) {
        self.count(if missing == Missing::Files { NO_FILES } else { ORPHANED }, rows);
        let loss = self.losses.entry((collection_id, missing)).or_default();
        loss.segments += 1;
        loss.rows = loss.rows.saturating_add_signed(rows);
        if loss.sample_ids.len() < MAX_SAMPLE_IDS {
            loss.sample_ids.push(segment_id.to_string());
        }
    }

    pub fn report(mut self, catalog: &Catalog, report: &mut MigrationReport) {
        for ((collection_id, segment_id), rows) in std::mem::take(&mut self.orphans) {
            self.add_loss(collection_id, Missing::Segment, segment_id, rows);
        }
        report.rows = self.rows;
        report.changed.prepend(self.losses.iter().map(|((id, kind), loss)| format_loss(catalog, *id, *kind, loss)));
    }
}

fn format_loss(catalog: &Catalog, id: i64, missing: Missing, loss: &Loss) -> String {
    const GARBAGE: &str = "Milvus does not show them either, and `roostctl gc release` deletes their files. Unless \
                           they were dropped on purpose, put the lost key back before the move.";
    let Loss { sample_ids, segments, rows } = loss;
    let summary = format!("{segments} segments with {rows} rows (such as {})", sample_ids.join(", "));
    let name =
        catalog.collections.get(&id).map_or_else(|| id.to_string(), |owner| format!("{} (id {id})", owner.row.name));
    match missing {
        Missing::Collection => format!("The collection {name} does not exist, but has {summary}. {GARBAGE}"),
        Missing::Partition(id) => {
            format!("The partition {id} of collection {name} does not exist, but has {summary}. {GARBAGE}")
        }
        Missing::Segment => format!("The collection {name} has only the lists of files of {summary}. {GARBAGE}"),
        Missing::Files => format!("The collection {name} has {summary} that name no files, so no node can read them."),
    }
}
