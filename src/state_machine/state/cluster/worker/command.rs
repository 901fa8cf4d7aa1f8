//! The commands that register, drain and remove workers (Milvus nodes and proxies), and their replies.

use std::collections::BTreeSet;
use std::fmt;

use serde::{Deserialize, Serialize};

use super::by_server_id;
use super::register::{RegisterWorker, to_apply_error};
use super::rows::{RegistryWriter, must_drain};
use super::version::VersionRange;
use crate::error::Rejection;
use crate::pb::store;
use crate::state::engine::context::{ApplyError, CommandContext, CommandResult};
use crate::state::engine::limits::{MAX_NAME_BYTES, MAX_WORKERS, test_scaled};
use crate::state::engine::reply::Reply;
use crate::state::keyspace;

/// The Raft log stores variants by index: only append variants, never reorder, change or remove them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum WorkerCommand {
    /// Proposed by the leader: sets Milvus' root path, and registers the sessions that already exist under it.
    SetPrefix {
        root: String,
    },
    Register(RegisterWorker),
    /// Starts or stops moving all work off a server. Applies to all roles of the server id.
    Drain {
        id: i64,
        draining: bool,
    },
    /// Freezes or unfreezes all of the workers, or none. A frozen streaming node gets no further pchannels.
    Freeze {
        ids: Vec<i64>,
        frozen: bool,
    },
    /// Ends the sessions of a server id. Succeeds if there are no sessions.
    Leave {
        id: i64,
    },
    /// Proposed by the leader: like `SetPrefix`, but also drains current and future workers of unsupported versions.
    Configure {
        root: String,
        /// The supported Milvus versions. `None` allows all versions.
        served: Option<VersionRange>,
    },
}

/// Variants are stored by index: only append them, never reorder, change or remove them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum WorkerReply {
    /// The reply to `SetPrefix` and `Configure`: whether the root path changed.
    Founded {
        changed: bool,
    },
    Registered {
        server_id: i64,
        lease: i64,
        ttl_s: i64,
        revision: u64,
        /// Whether an earlier request with the same id registered the worker.
        existed: bool,
    },
    /// The reply to `Drain` and `Freeze`.
    Altered {
        revision: u64,
        changed: bool,
    },
    Left {
        existed: bool,
    },
}

impl WorkerCommand {
    /// Returns the name for metrics and traces.
    pub fn name(&self) -> &'static str {
        match self {
            WorkerCommand::SetPrefix { .. } => "found_workers",
            WorkerCommand::Register(_) => "register_worker",
            WorkerCommand::Drain { .. } => "drain_worker",
            WorkerCommand::Freeze { .. } => "freeze_workers",
            WorkerCommand::Leave { .. } => "leave_worker",
            WorkerCommand::Configure { .. } => "configure_workers",
        }
    }

    pub(crate) fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> CommandResult {
        match self {
            WorkerCommand::SetPrefix { root } => set_prefix(ctx, root),
            WorkerCommand::Register(command) => command.apply(ctx),
            WorkerCommand::Drain { id, draining } => {
                let drain = |worker: &mut store::Worker| {
                    worker.drain_ordered = *draining;
                    worker.draining = must_drain(worker);
                };
                alter(ctx, &[*id], drain)
            }
            WorkerCommand::Freeze { ids, frozen } => alter(ctx, ids, |worker| worker.frozen = *frozen),
            WorkerCommand::Leave { id } => leave(ctx, *id),
            WorkerCommand::Configure { root, served } => {
                let reply = set_prefix(ctx, root)?;
                RegistryWriter::set_supported(ctx.txn, ctx.events, ctx.now_ms, *served)?;
                Ok(reply)
            }
        }
    }
}

fn set_prefix(ctx: &mut CommandContext<'_, '_>, root: &str) -> CommandResult {
    if root.is_empty() || root.len() > MAX_NAME_BYTES {
        return Err(Rejection::invalid(format!("the root path has {} bytes", root.len())).into());
    }
    let changed = RegistryWriter::set_prefix(ctx.txn, ctx.events, ctx.now_ms, root)?;
    Ok(Reply::Worker(WorkerReply::Founded { changed }))
}

/// Applies `edit` to every role of the given servers.
fn alter(ctx: &mut CommandContext<'_, '_>, ids: &[i64], edit: impl Fn(&mut store::Worker)) -> CommandResult {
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
    Ok(Reply::Worker(WorkerReply::Altered { revision: registry.finish(), changed }))
}

fn leave(ctx: &mut CommandContext<'_, '_>, id: i64) -> CommandResult {
    let leases: BTreeSet<i64> = by_server_id(ctx.txn, id)?.into_iter().map(|worker| worker.lease).collect();
    for lease in &leases {
        keyspace::revoke(ctx.txn, ctx.events, ctx.now_ms, *lease).map_err(to_apply_error)?;
    }
    Ok(Reply::Worker(WorkerReply::Left { existed: !leases.is_empty() }))
}

impl fmt::Display for WorkerCommand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            WorkerCommand::SetPrefix { root } => write!(f, "workers under={}", root.escape_debug()),
            WorkerCommand::Register(command) => {
                write!(f, "register worker role={} address={}", command.role, command.address.escape_debug())
            }
            WorkerCommand::Drain { id, draining } => write!(f, "drain worker={id} draining={draining}"),
            WorkerCommand::Freeze { ids, frozen } => write!(f, "freeze workers={ids:?} frozen={frozen}"),
            WorkerCommand::Leave { id } => write!(f, "worker leaves id={id}"),
            WorkerCommand::Configure { root, served } => {
                let versions = served.map_or("all".to_owned(), |served| served.to_string());
                write!(f, "workers under={} versions={versions}", root.escape_debug())
            }
        }
    }
}
