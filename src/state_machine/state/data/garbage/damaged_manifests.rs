//! Records the Storage V3 manifests that are damaged, for operators.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::progress::truncate;
use super::{Done, status};
use crate::pb::store;
use crate::state::{Apply, ApplyError, CommandContext, Flags};

/// Replaces the list of segments whose manifests a scan could not decode. Each has the reason.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordDamagedManifests {
    pub segments: Vec<(i64, String)>,
}

impl Apply for RecordDamagedManifests {
    const NAME: &'static str = "report_damaged_manifests";
    type Reply = Done;

    fn flags(&self) -> Flags {
        Flags::FREES_SPACE
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<Done, ApplyError> {
        let damaged_manifests = self.segments.iter().map(|(id, reason)| (*id, truncate(reason))).collect();
        let row = store::Garbage { damaged_manifests, ..status::load(ctx)? };
        status::save(ctx, &row);
        Ok(Done)
    }
}

impl fmt::Display for RecordDamagedManifests {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "report damaged manifests={}", self.segments.len())
    }
}
