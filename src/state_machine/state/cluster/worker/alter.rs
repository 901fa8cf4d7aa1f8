//! Changes the rows of workers on an operator's order.

use std::collections::BTreeSet;

use super::rows::RegistryWriter;
use super::{Altered, by_server_id};
use crate::error::Rejection;
use crate::pb::store;
use crate::state::engine::limits::{MAX_WORKERS, test_scaled};
use crate::state::{ApplyError, CommandContext};

/// Applies `edit` to every role of the given servers.
pub(super) fn alter(
    ctx: &mut CommandContext<'_, '_>,
    ids: &[i64],
    edit: impl Fn(&mut store::Worker),
) -> Result<Altered, ApplyError> {
    if ids.is_empty() || ids.len() > test_scaled(MAX_WORKERS) {
        let detail = format!("{} nodes are named, expected 1 to {MAX_WORKERS}", ids.len());
        return Err(Rejection::invalid(detail).into());
    }
    let mut workers = Vec::new();
    for id in ids.iter().copied().collect::<BTreeSet<i64>>() {
        let roles = by_server_id(ctx.txn, id)?;
        if roles.is_empty() {
            return Err(Rejection::NodeNotFound { node: id }.into());
        }
        workers.extend(roles);
    }
    let no_prefix =
        || ApplyError::from(Rejection::Internal { detail: "there are workers and no place of theirs".into() });
    let mut registry = RegistryWriter::open(ctx.txn, ctx.events, ctx.now_ms)?.ok_or_else(no_prefix)?;
    let mut changed = false;
    for worker in workers {
        let mut altered = worker.clone();
        edit(&mut altered);
        if altered != worker {
            changed = true;
            registry.put(altered);
        }
    }
    Ok(Altered { revision: registry.finish(), changed })
}
