//! Garbage collection (GC) of unused files and records: its runs, pauses and results.
//!
//! A record is first moved to a table of discarded records, which only GC reads, so no other reader can find it while
//! its files are being deleted. The leader purges the discarded record after the files. A crash can therefore leave
//! records without files, but never orphan files.
//!
//! All commands are accepted while the disks are full: GC keeps running then, so operators must be able to control it.

mod adopt;
mod begin;
mod damaged_manifests;
mod discard;
mod end;
mod findings;
mod hold;
mod ownership;
mod pause;
mod progress;
mod purge;
mod release;
mod request;
mod run;
mod skipped_keys;
mod status;
mod step;
#[cfg(test)]
mod tests;
mod unused;
mod view;

use crate::pb::store;
use crate::state::engine::registry::{commands, replies};
use crate::state::engine::table::Table;

pub use adopt::AdoptFiles;
pub use begin::GcSchedule;
pub use damaged_manifests::RecordDamagedManifests;
pub(crate) use discard::reset_discard_time;
pub use discard::{DiscardRecords, INDEX_BATCH_SIZE, SEGMENT_BATCH_SIZE};
pub use end::EndGc;
pub use findings::{FindingsOutcome, ScanFindings};
pub use hold::HoldGc;
pub(crate) use ownership::first_id;
pub use ownership::{FileOrigin, FileOwnership, set_first_id};
pub use pause::{ActivePause, PauseGc, ResumeGc};
pub use progress::GcProgress;
pub use purge::PurgeRecords;
pub use release::ReleaseGc;
pub use request::RequestGc;
pub use skipped_keys::{RecordSkippedKeys, SkippedKeysOutcome};
pub use status::{HOLD_CLONED, HOLD_RESTORED, hold_after_restore};
pub(crate) use status::{claim_migrated_files, replace_hold, rewind};
pub use step::{GcStep, StepPermission};
pub use view::GarbageView;

commands! {
    pub enum GarbageCommand in Command {
        0 => Resume(ResumeGc),
        1 => Pause(PauseGc),
        2 => Request(RequestGc),
        3 => Hold(HoldGc),
        4 => Release(ReleaseGc),
        5 => Begin(GcSchedule),
        6 => Step(GcStep),
        7 => End(EndGc),
        8 => Discard(DiscardRecords),
        9 => Purge(PurgeRecords),
        10 => RecordFindings(ScanFindings),
        11 => Adopt(AdoptFiles),
        12 => Skipped(RecordSkippedKeys),
        13 => DamagedManifests(RecordDamagedManifests),
    }
}

replies! {
    pub enum GarbageReply in Reply::Garbage {
        0 => Done,
        1 => Requested {
            run: i64,
        },
        2 => Begun {
            /// `None` if no run is due.
            run: Option<i64>,
        },
        /// The leader may delete the files of this step.
        3 => Proceed,
        /// A collection of this step is paused.
        4 => Paused,
        /// The leader must stop the run.
        5 => Stop,
        /// Numbers of records that were discarded.
        6 => Discarded {
            segments: u32,
            indexes: u32,
        },
    }
}

pub(crate) const GARBAGE: Table<(), store::Garbage> = Table::new(0xf0, "garbage");
/// Keyed by run id. Contains only the latest runs.
pub(crate) const RUNS: Table<i64, store::GarbageRun> = Table::new(0xf1, "garbage run");
/// Keyed by collection (0 for all collections), ticket.
pub(crate) const PAUSES: Table<(i64, String), store::GarbagePause> = Table::new(0xf2, "garbage pause");
/// Keyed by segment.
pub(crate) const DISCARDED_SEGMENTS: Table<i64, store::DiscardedSegment> = Table::new(0xf3, "discarded segment");
/// Keyed by collection, partition, segment.
pub(crate) const COLLECTION_DISCARDED: Table<(i64, i64, i64), store::Present> =
    Table::new(0xf4, "collection's discarded segment");
/// Keyed by segment, index. Contains only indexes that were discarded separately from their segment.
pub(crate) const DISCARDED_INDEXES: Table<(i64, i64), store::DiscardedIndex> = Table::new(0xf5, "discarded index");
pub(crate) const OWNERSHIP: Table<(), store::GarbageOwnership> = Table::new(0xf6, "garbage ownership");
