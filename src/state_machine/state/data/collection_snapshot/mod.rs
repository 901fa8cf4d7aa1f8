//! Collection snapshots, as in Milvus 3.0. They are unrelated to Raft snapshots.
//!
//! A snapshot copies only metadata: the collection's definition, and its segments with their file lists and indexes. It
//! places a hold on each segment id and build id in its file paths, and garbage collection skips held files. A restore
//! creates a new collection, and data nodes or the leader copy the files into hidden segments of that collection. A
//! *bundle* is a copy of a snapshot and its files outside the cluster. A restore of a *moment* takes a hidden snapshot
//! from the collection's `history`, and data nodes *trim* the segments that were being written then.
//!
//! All commands are long-running, because they are rare and most of them touch a batch of segments.

mod advance;
mod assign_copy;
mod assign_trim;
mod begin;
mod bundle_address;
mod capture;
mod claim_copy;
mod copy;
mod create;
mod cut;
mod drop;
mod export;
mod export_job;
mod fail;
mod finish_copy;
mod finish_trim;
mod ingest;
mod lifecycle;
mod moment;
mod pin;
mod report_export;
mod restore;
mod restore_bundle;
mod restore_job;
mod restore_moment;
mod rows;
mod validate;
mod view;

use crate::pb::store;
use crate::state::engine::registry::{commands, outcomes, replies};
use crate::state::engine::table::Table;

pub use advance::AdvanceSnapshot;
pub use assign_copy::AssignCopy;
pub use assign_trim::AssignTrim;
pub use begin::BeginSnapshot;
pub use bundle_address::BundleAddress;
pub use capture::JSON_FORMAT_MIN;
pub(crate) use capture::before_segment_write;
pub use claim_copy::ClaimCopy;
pub use copy::LEADER_NODE;
pub use create::CreateSnapshot;
pub use cut::CutSnapshot;
pub(crate) use cut::on_rows_changed;
pub use drop::DropSnapshot;
pub(crate) use drop::on_collection_dropped;
pub use export::ExportSnapshot;
pub use fail::FailSnapshotJob;
pub use finish_copy::FinishCopy;
pub use finish_trim::FinishTrim;
pub use ingest::IngestBatch;
pub(crate) use ingest::insert_migrated;
pub use moment::MomentSource;
pub use pin::{PinSnapshot, UnpinSnapshot};
pub use report_export::ExportProgress;
pub use restore::RestoreSnapshot;
pub use restore_bundle::RestoreBundle;
pub(crate) use restore_job::on_target_truncated;
pub use restore_moment::RestoreMoment;
pub use view::{CompactionProtection, SnapshotView};

commands! {
    pub enum SnapshotCommand in Command {
        0 => Create(CreateSnapshot),
        1 => Drop(DropSnapshot),
        2 => Pin(PinSnapshot),
        3 => Unpin(UnpinSnapshot),
        4 => Restore(RestoreSnapshot),
        5 => Advance(AdvanceSnapshot),
        6 => Assign(AssignCopy),
        7 => Finish(FinishCopy),
        8 => Fail(FailSnapshotJob),
        9 => Claim(ClaimCopy),
        10 => RestoreBundle(Box<RestoreBundle>),
        11 => Ingest(IngestBatch),
        12 => Export(ExportSnapshot),
        13 => ReportExport(ExportProgress),
        14 => Begin(BeginSnapshot),
        15 => Cut(CutSnapshot),
        16 => RestoreMoment(Box<RestoreMoment>),
        17 => AssignTrim(AssignTrim),
        18 => FinishTrim(FinishTrim),
    }
}

replies! {
    pub enum SnapshotReply in Reply::CollectionSnapshot {
        0 => Done,
        1 => Gone,
        2 => Created {
            /// The id of the new snapshot, pin or export. A large snapshot is not ready yet.
            id: i64,
        },
    }
}

outcomes! {
    /// The reply to a command about a snapshot, pin or job that exists already.
    pub enum SnapshotOutcome of SnapshotReply {
        Done,
        /// The command changed nothing, because its target does not exist or has already moved to a later state.
        Gone,
    }
}

/// Migrated snapshots whose segments are not all known yet, so that garbage collection must spare their whole
/// collection. Keyed by collection, snapshot.
pub(crate) const UNREAD: Table<(i64, i64), store::Present> = Table::new(0x43, "unread snapshot");
/// Keyed by id.
pub(crate) const SNAPSHOTS: Table<i64, store::CollectionSnapshot> = Table::new(0x44, "collection snapshot");
/// Keyed by collection, name.
pub(crate) const NAMES: Table<(i64, String), store::Reference> = Table::new(0x45, "collection snapshot name");
/// Keyed by snapshot.
pub(crate) const DEFINITIONS: Table<i64, store::SnapshotDefinition> = Table::new(0x46, "snapshot's definition");
/// Keyed by snapshot, group, segment. The groups are [`L0_GROUP`], [`DATA_GROUP`] and [`EXCLUDED_GROUP`].
pub(crate) const SNAPSHOT_SEGMENTS: Table<(i64, u8, i64), store::SnapshotSegment> =
    Table::new(0x47, "snapshot's segment");
/// The ids whose files garbage collection must keep. Keyed by segment id or index build id, snapshot.
pub(crate) const HOLDS: Table<(i64, i64), store::Present> = Table::new(0x48, "snapshot's hold");
/// The snapshots that wait for their flush. Keyed by collection, snapshot.
pub(crate) const FLUSHING: Table<(i64, i64), store::SnapshotFlush> = Table::new(0x3e, "flushing snapshot");
/// The progress of snapshots that are being created. Keyed by collection.
pub(crate) const IN_PROGRESS: Table<i64, store::SnapshotProgress> = Table::new(0x49, "snapshot's progress");
/// The snapshots that protect their segments from compaction. Keyed by collection, snapshot.
pub(crate) const PROTECTING: Table<(i64, i64), store::Present> = Table::new(0x4a, "protecting snapshot");
/// Maps the id of a client's pin to its snapshot.
pub(crate) const PINS: Table<i64, store::Reference> = Table::new(0x4b, "snapshot's pin");
/// Keyed by job id, which equals the id of the new collection.
pub(crate) const JOBS: Table<i64, store::RestoreJob> = Table::new(0x4c, "restore job");
/// Keyed by job, task number.
pub(crate) const TASKS: Table<(i64, u64), store::RestoreTask> = Table::new(0x4d, "restore task");
/// The leader's schedule. Keyed by the time of the next step (0 for at once), snapshot id or job id.
pub(crate) const DUE: Table<(u64, i64), store::Present> = Table::new(0x4e, "due snapshot or restore");
/// Keyed by job id.
pub(crate) const EXPORTS: Table<i64, store::ExportJob> = Table::new(0x4f, "export job");

/// L0 segments. They sort first, so that a restore never exposes a row before the deletes that apply to it.
const L0_GROUP: u8 = 0;
const DATA_GROUP: u8 = 1;
/// Markers for segments that changed during snapshot creation, and did not qualify for the snapshot when it began.
pub(crate) const EXCLUDED_GROUP: u8 = 2;

/// Maximum number of segments that one Raft entry copies, plans or purges.
const BATCH_SIZE: usize = 256;
