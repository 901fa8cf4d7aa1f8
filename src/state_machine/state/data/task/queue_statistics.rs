//! Queues statistics tasks for segments that predate a field, or whose statistics task has failed.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::Done;
use super::trigger::enqueue_next;
use crate::error::Rejection;
use crate::state::engine::tables::SEGMENTS;
use crate::state::{Apply, ApplyError, CommandContext, Flags};

/// Maximum number of segments whose statistics one command queues.
pub const STATISTICS_BATCH_SIZE: usize = 256;

/// Queues tasks for the text and JSON statistics that these segments lack.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueueStatistics {
    pub segments: Vec<i64>,
}

impl Apply for QueueStatistics {
    const NAME: &'static str = "order_statistics";
    type Reply = Done;

    fn flags(&self) -> Flags {
        Flags::LONG_RUNNING
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<Done, ApplyError> {
        if self.segments.len() > STATISTICS_BATCH_SIZE {
            let detail = format!("{} segments, at most {STATISTICS_BATCH_SIZE} at once", self.segments.len());
            return Err(Rejection::ParameterTooLarge { detail }.into());
        }
        for id in &self.segments {
            if let Some(segment) = SEGMENTS.get(ctx.txn, id)? {
                enqueue_next(ctx, &segment)?;
            }
        }
        Ok(Done)
    }
}

impl fmt::Display for QueueStatistics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "order statistics ids={:?}", self.segments)
    }
}
