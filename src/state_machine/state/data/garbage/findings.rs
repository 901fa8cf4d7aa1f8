//! Records a run's comparison of the records with the object store. Missing or foreign files make deleting unsafe, so
//! they put garbage collection on hold.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::progress::{push_bounded, truncate};
use super::{GarbageReply, OWNERSHIP, RUNS, ownership, status};
use crate::pb::store::{self, GarbageRunState};
use crate::state::engine::registry::outcomes;
use crate::state::{Apply, ApplyError, CommandContext, Flags};

/// Maximum number of collection names, and of foreign file names, listed in the findings.
const MAX_NAMES: usize = 20;
const HOLD_FOREIGN_FILES: &str = "the object store has files that another cluster has written";

/// The result of a comparison of the records with the object store. `store::GarbageFindings` describes the fields.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScanFindings {
    pub run: i64,
    pub missing_files: u64,
    pub incomplete_collections: Vec<String>,
    pub foreign_files: u64,
    pub foreign_bytes: u64,
    pub foreign_examples: Vec<String>,
    pub foreign_written_ms: u64,
    pub foreign_active: bool,
    pub listed_until_ms: u64,
}

outcomes! {
    pub enum FindingsOutcome of GarbageReply {
        Proceed,
        Stop,
    }
}

impl Apply for ScanFindings {
    const NAME: &'static str = "report_garbage_findings";
    type Reply = FindingsOutcome;

    fn flags(&self) -> Flags {
        Flags::FREES_SPACE
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<FindingsOutcome, ApplyError> {
        let is_running = |run: &store::GarbageRun| run.state() == GarbageRunState::Running;
        let Some(mut run) = RUNS.get(ctx.txn, &self.run)?.filter(is_running) else { return Ok(FindingsOutcome::Stop) };
        let mut row = status::load(ctx)?;
        let mut ownership = OWNERSHIP.get_or_default(ctx.txn, &())?;
        let is_new = self.foreign_files > 0 && self.foreign_written_ms > ownership.seen_until_ms;
        let findings = self.to_proto();
        let reason = ownership::format_missing(&findings).or_else(|| is_new.then(|| HOLD_FOREIGN_FILES.to_owned()));
        if let Some(reason) = reason.filter(|_| row.held.is_empty()) {
            // Date the hold from the run's start, so that a dry run that triggers the hold also counts as its review.
            status::set_hold(&mut row, &reason, run.started_ms);
        }
        // The operator cannot have reviewed these findings until the run ends.
        row.reviewed = false;
        run.findings = Some(findings.clone());
        ownership.findings = Some(findings);
        RUNS.put(ctx.txn, &run.id, &run);
        OWNERSHIP.put(ctx.txn, &(), &ownership);
        status::save(ctx, &row);
        Ok(if row.held.is_empty() { FindingsOutcome::Proceed } else { FindingsOutcome::Stop })
    }
}

impl fmt::Display for ScanFindings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "garbage run {} found missing={} foreign={}", self.run, self.missing_files, self.foreign_files)
    }
}

impl ScanFindings {
    pub fn add_missing(&mut self, collection: &str, files: u64) {
        self.missing_files = self.missing_files.saturating_add(files);
        push_bounded(&mut self.incomplete_collections, MAX_NAMES, collection);
    }

    pub fn add_foreign(&mut self, file: &str, bytes: u64, written_ms: u64) {
        self.foreign_files = self.foreign_files.saturating_add(1);
        self.foreign_bytes = self.foreign_bytes.saturating_add(bytes);
        self.foreign_written_ms = self.foreign_written_ms.max(written_ms);
        push_bounded(&mut self.foreign_examples, MAX_NAMES, file);
    }

    fn to_proto(&self) -> store::GarbageFindings {
        let bounded = |texts: &[String]| texts.iter().take(MAX_NAMES).map(|text| truncate(text)).collect();
        store::GarbageFindings {
            run: self.run,
            missing_files: self.missing_files,
            incomplete_collections: bounded(&self.incomplete_collections),
            foreign_files: self.foreign_files,
            foreign_bytes: self.foreign_bytes,
            foreign_examples: bounded(&self.foreign_examples),
            foreign_written_ms: self.foreign_written_ms,
            foreign_active: self.foreign_active,
            listed_until_ms: self.listed_until_ms,
        }
    }
}
