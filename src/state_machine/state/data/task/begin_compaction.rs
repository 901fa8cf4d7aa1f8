//! Begins a manual compaction whose segments are ready.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::compaction::{self, CompactionSpec};
use super::{Begun, exclusion, manual};
use crate::error::Rejection;
use crate::pb::store;
use crate::state::cluster::id;
use crate::state::{Apply, ApplyError, CommandContext, Flags};

/// Milvus returns this id if there is nothing to compact.
const NO_COMPACTION_ID: i64 = -1;

/// Queues the tasks of a manual compaction, and records it so that the user can query its state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BeginCompaction {
    pub collection_id: i64,
    pub plans: Vec<CompactionSpec>,
}

impl Apply for BeginCompaction {
    const NAME: &'static str = "begin_compaction";
    type Reply = Begun;

    fn flags(&self) -> Flags {
        Flags::LONG_RUNNING
    }

    /// No record is written if there is nothing to wait for.
    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<Begun, ApplyError> {
        let collection_id = self.collection_id;
        compaction::check(&self.plans)?;
        if let Some(foreign) = self.plans.iter().find(|spec| spec.collection_id != collection_id) {
            let detail = format!("a compaction of collection {} for {collection_id}", foreign.collection_id);
            return Err(Rejection::invalid(detail).into());
        }
        let id = id::alloc(ctx, 1)?;
        let mut tasks = Vec::with_capacity(self.plans.len());
        let mut plans = Vec::new();
        for spec in &self.plans {
            let task = compaction::try_enqueue(ctx, spec, id)?;
            plans.extend(task.as_ref().map(manual::new_plan));
            tasks.push(task.map_or(0, |task| task.id));
        }
        let is_behind =
            ctx.rules.manual_compactions_await_earlier_ones() && exclusion::has_earlier(ctx.txn, collection_id, id)?;
        if plans.is_empty() && !is_behind {
            return Ok(Begun { id: NO_COMPACTION_ID, tasks });
        }
        manual::begin(ctx, store::Compaction { id, collection_id, started_ms: ctx.now_ms, plans, deferred: None })?;
        Ok(Begun { id, tasks })
    }
}

impl fmt::Display for BeginCompaction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "begin compaction collection={}: ", self.collection_id)?;
        compaction::fmt_specs(f, &self.plans)
    }
}
