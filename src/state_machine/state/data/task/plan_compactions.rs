//! Queues automatic compactions, or further tasks of a manual one.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::compaction::{self, CompactionSpec};
use super::{Planned, manual};
use crate::state::{Apply, ApplyError, CommandContext, Flags};

/// Queues compactions that the leader planned.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlanCompactions {
    pub plans: Vec<CompactionSpec>,
}

impl Apply for PlanCompactions {
    const NAME: &'static str = "order_compactions";
    type Reply = Planned;

    fn flags(&self) -> Flags {
        Flags::LONG_RUNNING
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<Planned, ApplyError> {
        compaction::check(&self.plans)?;
        let mut tasks = Vec::with_capacity(self.plans.len());
        for spec in &self.plans {
            let task = compaction::try_enqueue(ctx, spec, spec.request)?;
            if let Some(task) = &task {
                manual::add_plan(ctx.txn, task)?;
            }
            tasks.push(task.map_or(0, |task| task.id));
        }
        Ok(Planned { tasks })
    }
}

impl fmt::Display for PlanCompactions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        compaction::fmt_specs(f, &self.plans)
    }
}
