//! Commits a two-phase import. The commit is a message in the collection's WALs. Its timestamp becomes the timestamp of
//! the imported rows, so only later deletes affect them, and their TTL starts then.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use super::segments::ImportSegments;
use super::tables::IMPORT_JOBS;
use super::two_phase::{enter_stage, find, invalid_state};
use super::{ImportOutcome, end};
use crate::pb::common::SegmentLevel;
use crate::pb::store::{self, ImportStage};
use crate::state::catalog::collection;
use crate::state::data::history;
use crate::state::data::{collection_snapshot, segment};
use crate::state::streaming::broadcast::outbox;
use crate::state::{Apply, ApplyError, CommandContext, Event, Flags};

/// Broadcasts the commit message. Succeeds if the commit has already started.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommitImport {
    pub job: i64,
}

impl Apply for CommitImport {
    const NAME: &'static str = "import_commit";
    type Reply = ImportOutcome;

    fn flags(&self) -> Flags {
        Flags::LONG_RUNNING
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<ImportOutcome, ApplyError> {
        let job = find(ctx, self.job)?;
        match job.stage() {
            ImportStage::Committing | ImportStage::Completed => return Ok(ImportOutcome::Done),
            ImportStage::Uncommitted => {}
            _ => {
                return Err(invalid_state(
                    &job,
                    &format!("in state {}, expected Uncommitted", job.state().as_str_name()),
                ));
            }
        }
        if end::fail_if_dropped(ctx, &job)? {
            return Ok(ImportOutcome::Gone);
        }
        let collection = collection::find_by_id(ctx.txn, job.collection_id)?;
        outbox::import_committed(ctx, &collection, self.job)?;
        enter_stage(ctx, job, ImportStage::Committing, "committed")?;
        Ok(ImportOutcome::Done)
    }
}

impl fmt::Display for CommitImport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "import commit {}", self.job)
    }
}

/// Makes the rows visible once every WAL has the commit message. `timestamps` holds its timestamp per vchannel.
pub(crate) fn on_commit_acked(
    ctx: &mut CommandContext<'_, '_>,
    id: i64,
    timestamps: &BTreeMap<&str, u64>,
) -> Result<(), ApplyError> {
    let is_committing = |job: &store::ImportJob| job.stage() == ImportStage::Committing;
    let Some(job) = IMPORT_JOBS.get(ctx.txn, &id)?.filter(is_committing) else { return Ok(()) };
    if end::fail_if_dropped(ctx, &job)? {
        return Ok(());
    }
    let segments = ImportSegments::read(ctx.txn, &job)?;
    if segments.lost_data {
        return end::set_failed(ctx, job, end::SEGMENTS_LOST);
    }
    if job.vchannels.iter().any(|vchannel| !timestamps.contains_key(vchannel.as_str())) {
        return end::set_failed(ctx, job, "the logs returned no time for the commit");
    }
    for row in segments.live {
        // Imported deletes keep their original timestamps.
        let ts = timestamps.get(row.vchannel.as_str()).filter(|_| row.level() != SegmentLevel::L0);
        let commit_ts = ts.map_or(0, |ts| job.data_ts.max(*ts));
        let row = history::joined(ctx, row);
        segment::write(ctx.txn, &store::Segment { importing: false, awaits_commit: false, commit_ts, ..row })?;
    }
    for row in segments.replaced {
        let row = history::joined(ctx, row);
        segment::write(ctx.txn, &store::Segment { importing: false, awaits_commit: false, ..row })?;
    }
    collection_snapshot::on_rows_changed(ctx.txn, job.collection_id, timestamps.values().max().copied())?;
    ctx.events.push(Event::SegmentsChanged { collection_id: job.collection_id });
    end::set_completed(ctx, job)
}
