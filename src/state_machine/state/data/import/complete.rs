//! Makes a job's rows visible in a single Raft entry, or lets a two-phase job wait for its commit.

use std::fmt;
use std::io;

use roost_machine::kv::Read;
use serde::{Deserialize, Serialize};

use super::segments::ImportSegments;
use super::tables::IMPORT_JOBS;
use super::two_phase::set_uncommitted;
use super::{ImportReply, end};
use crate::pb::messages::MessageType;
use crate::pb::store::{self, ImportStage};
use crate::state::data::history;
use crate::state::data::segment;
use crate::state::engine::registry::outcomes;
use crate::state::engine::tables::{COLLECTIONS, TRUNCATIONS};
use crate::state::streaming::broadcast::BroadcastView;
use crate::state::{Apply, ApplyError, CommandContext, Event, Flags};

/// Makes the imported rows visible, once the job's segments are ready.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CompleteImport {
    pub job: i64,
}

outcomes! {
    pub enum CompleteOutcome of ImportReply {
        Done,
        Gone,
        NotReady,
    }
}

impl Apply for CompleteImport {
    const NAME: &'static str = "import_complete";
    type Reply = CompleteOutcome;

    fn flags(&self) -> Flags {
        Flags::LONG_RUNNING
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<CompleteOutcome, ApplyError> {
        let is_building = |job: &store::ImportJob| job.stage() == ImportStage::Building;
        let Some(job) = IMPORT_JOBS.get(ctx.txn, &self.job)?.filter(is_building) else {
            return Ok(CompleteOutcome::Gone);
        };
        if end::fail_if_dropped(ctx, &job)? {
            return Ok(CompleteOutcome::Gone);
        }
        let segments = ImportSegments::read(ctx.txn, &job)?;
        if segments.lost_data {
            end::set_failed(ctx, job, end::SEGMENTS_LOST)?;
            return Ok(CompleteOutcome::Gone);
        }
        if !segments.is_ready() {
            return Ok(CompleteOutcome::NotReady);
        }
        if ctx.rules.pending_truncations_fail_imports() && is_being_truncated(ctx.txn, job.collection_id)? {
            let reason = format!("collection {} is still being truncated; import again afterwards", job.collection_id);
            end::set_failed(ctx, job, &reason)?;
            return Ok(CompleteOutcome::Gone);
        }
        if job.has_two_phases {
            set_uncommitted(ctx, job)?;
            return Ok(CompleteOutcome::Done);
        }
        for row in segments.live.into_iter().chain(segments.replaced) {
            let row = history::joined(ctx, row);
            segment::write(ctx.txn, &store::Segment { importing: false, ..row })?;
        }
        ctx.events.push(Event::SegmentsChanged { collection_id: job.collection_id });
        end::set_completed(ctx, job)?;
        Ok(CompleteOutcome::Done)
    }
}

impl fmt::Display for CompleteImport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "import complete {}", self.job)
    }
}

/// Whether a truncation is pending. It would also drop rows imported from a backup, which keep their old timestamps.
fn is_being_truncated(read: &dyn Read, collection_id: i64) -> io::Result<bool> {
    for vchannel in &COLLECTIONS.get_or_default(read, &collection_id)?.vchannels {
        if TRUNCATIONS.get(read, vchannel)?.is_some() {
            return Ok(true);
        }
    }
    let undelivered = BroadcastView::new(read).undelivered(collection_id)?;
    Ok(undelivered.iter().any(|task| task.kind() == MessageType::TruncateCollection))
}
