//! A collection's past, within the *window* of its database. A *moment* is a millisecond of the leader's clock.
//!
//! Garbage collection keeps dropped segments for the window, and an undrop's tables keep dropped collections. So a
//! change records only what it overwrites. A moment has the segments that were live then, and the rows and deletes up
//! to its last timestamp in those that streaming nodes have written.
//!
//! - `timeline`: since when there is a history, and the timestamps of a moment; `record_lead`: its command;
//! - `versions`: old definitions; `prune`: deletes those outside the window; `definition`: that of a moment;
//! - `segments`: the segments of a moment; `view`: queries for services.
//!
//! `collection_snapshot::moment` restores a moment.

mod definition;
mod prune;
mod record_lead;
mod segments;
mod timeline;
mod versions;
mod view;

use crate::pb::store;
use crate::state::engine::registry::commands;
use crate::state::engine::table::Table;

pub use definition::PastCollection;
pub use prune::{PRUNE_BATCH_SIZE, PruneHistory};
pub use record_lead::RecordLead;
pub(crate) use segments::{before_deletes_added, joined, on_discarded};
pub use timeline::{LEAD_TIMESTAMPS_PER_MS, Moment, restart};
pub(crate) use timeline::{begin, on_rewind};
pub(crate) use versions::{on_collection_changing, on_index_changing, on_partition_dropped, on_undropped, purge_batch};
pub use view::HistoryView;
pub(crate) use view::format_ms;

commands! {
    pub enum HistoryCommand in Command {
        0 => RecordLead(RecordLead),
        1 => Prune(PruneHistory),
    }
}

pub(crate) const TIMELINE: Table<(), store::Timeline> = Table::new(0x54, "timeline");
/// Keyed by collection. One that has never changed has no row.
pub(crate) const HISTORIES: Table<i64, store::CollectionHistory> = Table::new(0x55, "collection's history");
/// Keyed by collection, and a number that follows the order of the changes.
pub(crate) const VERSIONS: Table<(i64, u64), store::CatalogVersion> = Table::new(0x56, "catalog version");
/// Keyed by segment. A row has one version for each of the segment's deltalogs at most.
pub(crate) const SEGMENT_VERSIONS: Table<i64, store::SegmentVersions> = Table::new(0x57, "segment's versions");
