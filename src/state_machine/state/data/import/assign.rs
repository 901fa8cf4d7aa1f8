//! Assigns an import task to a data node.

use std::fmt;

use prost::Message;
use serde::{Deserialize, Serialize};

use super::tables::{IMPORT_INPUTS, IMPORT_TASKS};
use super::task::active_task;
use super::{ImportReply, end};
use crate::error::Rejection;
use crate::pb::schema::CollectionSchema;
use crate::pb::store;
use crate::state::cluster::id;
use crate::state::data::task::TaskRules;
use crate::state::engine::registry::outcomes;
use crate::state::{Apply, ApplyError, CommandContext, Event, Flags};

/// The number of columns that Milvus adds to the user's columns when it reserves ids.
const ADDED_COLUMNS: usize = 4;
/// Maximum number of ids for one attempt. The clock that seeds the id counter gains this many in about an hour.
const MAX_ATTEMPT_IDS: i64 = 1 << 40;

/// Assigns a task to a node as a new attempt, with its own ids for rows and files.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AssignImport {
    pub job: i64,
    pub task: i64,
    pub node: i64,
    /// The etcd revision at which the node registered.
    pub node_revision: i64,
}

outcomes! {
    pub enum AssignOutcome of ImportReply {
        Assigned { attempt: i64 },
        Gone,
    }
}

impl Apply for AssignImport {
    const NAME: &'static str = "import_give";
    type Reply = AssignOutcome;

    fn flags(&self) -> Flags {
        Flags::LONG_RUNNING
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<AssignOutcome, ApplyError> {
        if self.node <= 0 {
            return Err(Rejection::invalid(format!("import task {} for node {}", self.task, self.node)).into());
        }
        let key = (self.job, self.task);
        let Some((job, mut task)) = active_task(ctx, key)? else { return Ok(AssignOutcome::Gone) };
        if end::fail_if_dropped(ctx, &job)? {
            return Ok(AssignOutcome::Gone);
        }
        task.attempt = task.attempt.saturating_add(1);
        task.node = self.node;
        task.node_revision = self.node_revision;
        task.rows = 0;
        if task.attempt > 1 && ctx.rules.import_attempts_have_own_ids() {
            task.attempt_id = id::alloc(ctx, 1)?;
        }
        if task.writes {
            task.ids = estimate_id_count(ctx, &task)?;
            task.first_id = alloc_many(ctx, task.ids)?;
        }
        IMPORT_TASKS.put(ctx.txn, &key, &task);
        ctx.events.push(Event::ImportsChanged { job: self.job });
        Ok(AssignOutcome::Assigned { attempt: task.attempt })
    }
}

impl fmt::Display for AssignImport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "import give {} task={} to node {}", self.job, self.task, self.node)
    }
}

/// Returns how many ids a node may need: one for each auto-generated primary key and for each binlog file.
fn estimate_id_count(ctx: &CommandContext<'_, '_>, task: &store::ImportTask) -> Result<i64, ApplyError> {
    let input = IMPORT_INPUTS.get_or_default(ctx.txn, &task.job_id)?;
    let schema = CollectionSchema::decode(input.schema.as_slice()).unwrap_or_default();
    let subfields: usize = schema.struct_array_fields.iter().map(|parent| parent.fields.len()).sum();
    let columns = i64::try_from(schema.fields.len() + subfields + ADDED_COLUMNS).unwrap_or(i64::MAX);
    let rows = task.files.iter().map(|file| file.rows).fold(1, i64::saturating_add);
    let ids_per_value = TaskRules::read(ctx.txn)?.ids_per_value;
    Ok(rows.saturating_mul(columns).saturating_mul(ids_per_value).clamp(1, MAX_ATTEMPT_IDS))
}

/// Allocates `count` consecutive ids, which may exceed the `u32` limit of a single allocation.
fn alloc_many(ctx: &mut CommandContext<'_, '_>, count: i64) -> Result<i64, ApplyError> {
    let chunk = |rest: i64| u32::try_from(rest).unwrap_or(u32::MAX);
    let first = id::alloc(ctx, chunk(count))?;
    let mut rest = count - i64::from(chunk(count));
    while rest > 0 {
        id::alloc(ctx, chunk(rest))?;
        rest -= i64::from(chunk(rest));
    }
    Ok(first)
}
