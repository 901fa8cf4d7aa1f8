//! Records the object keys that a scan could not parse. Replaces an earlier count, since a new leader scans again.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::progress::{MAX_EXAMPLES, truncate};
use super::{GarbageReply, RUNS};
use crate::pb::store;
use crate::state::engine::registry::outcomes;
use crate::state::{Apply, ApplyError, CommandContext, Flags};

/// Reports how many object keys a run's scan skipped because they are not valid file names.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordSkippedKeys {
    pub run: i64,
    pub keys: u64,
    pub examples: Vec<String>,
}

outcomes! {
    pub enum SkippedKeysOutcome of GarbageReply {
        Done,
        Stop,
    }
}

impl Apply for RecordSkippedKeys {
    const NAME: &'static str = "report_odd_keys";
    type Reply = SkippedKeysOutcome;

    fn flags(&self) -> Flags {
        Flags::FREES_SPACE
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<SkippedKeysOutcome, ApplyError> {
        let run = RUNS.get(ctx.txn, &self.run)?.filter(|run| run.ended_ms == 0);
        let Some(run) = run else { return Ok(SkippedKeysOutcome::Stop) };
        let odd_examples = self.examples.iter().take(MAX_EXAMPLES).map(|key| truncate(key)).collect();
        RUNS.put(ctx.txn, &self.run, &store::GarbageRun { odd_keys: self.keys, odd_examples, ..run });
        Ok(SkippedKeysOutcome::Done)
    }
}

impl fmt::Display for RecordSkippedKeys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "garbage run {} skipped keys={}", self.run, self.keys)
    }
}
