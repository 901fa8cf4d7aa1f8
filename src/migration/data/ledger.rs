//! Accounts for every row that a record promises. Milvus shows only the rows of complete chains of records. The others
//! become garbage with the move, so the dry run is the last moment to save them.

use std::collections::BTreeMap;

use roost_core::pb::common::{SegmentLevel, SegmentState};
use roost_core::pb::store;

use super::repairs::rows_in;
use crate::Report;
use crate::catalogue::Catalogue;
use crate::keys::Entry;

const MOVED: &str = "are moved";
const DROPPED: &str = "are in segments that Milvus has dropped or replaced";
const UNFINISHED: &str = "are in segments of unfinished work, which are dropped";
const STRAY: &str = "have no collection, partition or segment, and become garbage";
const FILELESS: &str = "are in flushed segments that name no files";
pub(super) const OVERCOUNTED: &str = "are counted by their segments, but are in none of their files";
/// Segments that a line names.
const NAMED_SEGMENTS: usize = 5;

/// The record that rows lack.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Gap {
    Collection,
    Partition(i64),
    Segment,
    Files,
}

#[derive(Default)]
struct Loss {
    first_ids: Vec<String>,
    segments: u64,
    rows: u64,
}

#[derive(Default)]
pub(super) struct Ledger {
    rows: BTreeMap<&'static str, u64>,
    /// By collection.
    losses: BTreeMap<(i64, Gap), Loss>,
    /// The rows in lists of files without a segment, by collection and segment.
    unlisted: BTreeMap<(i64, i64), i64>,
}

impl Ledger {
    /// Enters a segment as it is after the import. `was_live`: Milvus had not dropped it.
    pub fn segment(
        &mut self,
        row: &store::Segment,
        files: &store::SegmentFiles,
        was_live: bool,
        catalogue: &Catalogue,
    ) {
        if row.level() == SegmentLevel::L0 {
            return;
        }
        let rows = files.binlogs.iter().map(rows_in).max().filter(|rows| *rows > 0).unwrap_or(row.rows);
        let gap = match (row.state(), catalogue.collections.get(&row.collection_id)) {
            (SegmentState::Dropped, _) if !was_live => return self.count(DROPPED, rows),
            (_, None) => Gap::Collection,
            (SegmentState::Dropped, Some(known)) if !known.partitions.contains(&row.partition_id) => {
                Gap::Partition(row.partition_id)
            }
            (SegmentState::Dropped, _) => return self.count(UNFINISHED, rows),
            (SegmentState::Flushed, _) if files.binlogs.is_empty() && row.manifest_path.is_empty() => Gap::Files,
            _ => return self.count(MOVED, rows),
        };
        self.lose(row.collection_id, gap, row.id, rows);
    }

    /// Enters a list of insert logs that belongs to no segment. One that cannot be read promises nothing.
    pub fn orphan(&mut self, entry: &Entry) {
        if let (Ok([collection_id, _, segment_id]), Ok(group)) = (entry.ids(), entry.decode()) {
            let rows = self.unlisted.entry((collection_id, segment_id)).or_default();
            *rows = rows_in(&group).max(*rows);
        }
    }

    pub fn count(&mut self, fate: &'static str, rows: i64) {
        if rows > 0 {
            let sum = self.rows.entry(fate).or_default();
            *sum = sum.saturating_add_signed(rows);
        }
    }

    fn lose(&mut self, collection_id: i64, gap: Gap, segment_id: i64, rows: i64) {
        self.count(if gap == Gap::Files { FILELESS } else { STRAY }, rows);
        let loss = self.losses.entry((collection_id, gap)).or_default();
        loss.segments += 1;
        loss.rows = loss.rows.saturating_add_signed(rows);
        if loss.first_ids.len() < NAMED_SEGMENTS {
            loss.first_ids.push(segment_id.to_string());
        }
    }

    pub fn report(mut self, catalogue: &Catalogue, report: &mut Report) {
        for ((collection_id, segment_id), rows) in std::mem::take(&mut self.unlisted) {
            self.lose(collection_id, Gap::Segment, segment_id, rows);
        }
        report.rows = self.rows;
        report.changed.add_first(self.losses.iter().map(|((id, gap), loss)| line(catalogue, *id, *gap, loss)));
    }
}

fn line(catalogue: &Catalogue, id: i64, gap: Gap, loss: &Loss) -> String {
    const GARBAGE: &str = "Milvus does not show them either, and `roostctl gc release` deletes their files. Unless \
                           they were dropped on purpose, put the lost key back before the move.";
    let Loss { first_ids, segments, rows } = loss;
    let found = format!("{segments} segments with {rows} rows (such as {})", first_ids.join(", "));
    let name =
        catalogue.collections.get(&id).map_or_else(|| id.to_string(), |known| format!("{} (id {id})", known.row.name));
    match gap {
        Gap::Collection => format!("The collection {name} does not exist, but has {found}. {GARBAGE}"),
        Gap::Partition(id) => {
            format!("The partition {id} of collection {name} does not exist, but has {found}. {GARBAGE}")
        }
        Gap::Segment => format!("The collection {name} has only the lists of files of {found}. {GARBAGE}"),
        Gap::Files => format!("The collection {name} has {found} that name no files, so no node can read them."),
    }
}
