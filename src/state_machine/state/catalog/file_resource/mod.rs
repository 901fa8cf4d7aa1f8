//! File resources: files in the object store, such as dictionaries, that analyzers refer to. Every Milvus node keeps a
//! local copy of all resources. `usage` tracks which collections use them.

mod usage;

use std::fmt;
use std::io;

use roost_machine::kv::Read;
use serde::{Deserialize, Serialize};

use crate::error::Rejection;
use crate::pb::internal::{FileResourceInfo, SyncFileResourceRequest};
use crate::pb::store;
use crate::state::cluster::worker::{self, Feature};
use crate::state::cluster::{id, journal};
use crate::state::engine::context::{ApplyError, CommandContext, CommandResult};
use crate::state::engine::limits::MAX_NAME_BYTES;
use crate::state::engine::table::Table;
use crate::state::{Event, Reply};

pub(crate) use usage::{bind, bind_migrated, release, resolve};
pub use usage::{collections_using, has_unconsumed_drop, is_any_needed, names_in_params, names_in_schema};

/// Keyed by name.
pub(crate) const FILE_RESOURCES: Table<String, store::FileResource> = Table::new(0x9a, "file resource");
pub(crate) const FILE_RESOURCE_META: Table<(), store::FileResourceBook> = Table::new(0x9b, "file resource book");
/// The collections that use each resource. Keyed by resource, collection.
pub(crate) const FILE_RESOURCE_USERS: Table<(i64, i64), store::Present> = Table::new(0x9c, "file resource's user");

/// The first apply version that has file resources.
pub(crate) const SINCE: u32 = 10;
/// Bounded because a single message sends the whole list to a node.
pub const MAX_FILE_RESOURCES: u32 = 1024;
/// The maximum length of an S3 object key.
const MAX_PATH_BYTES: usize = 1024;

/// The Raft log stores variants by index: only append variants, never reorder, change or remove them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FileResourceCommand {
    /// Succeeds if the resource already exists with this path. The proposer has checked that the file exists.
    Add { name: String, path: String },
    /// Succeeds if there is no such resource.
    Remove { name: String },
}

/// Returns all resources, sorted by name, as the request that syncs them to a node.
pub fn list(read: &dyn Read) -> io::Result<SyncFileResourceRequest> {
    let rows = FILE_RESOURCES.page(read, &(), None, MAX_FILE_RESOURCES as usize)?;
    let resources = rows.into_iter().map(|(name, row)| FileResourceInfo { name, path: row.path, id: row.id });
    Ok(SyncFileResourceRequest { resources: resources.collect(), version: version(read)? })
}

/// Returns the version of the resource list, or 0 if no resource was ever added.
pub fn version(read: &dyn Read) -> io::Result<u64> {
    Ok(FILE_RESOURCE_META.get_or_default(read, &())?.version)
}

/// Runs the checks on a new resource that need no state.
pub fn validate(name: &str, path: &str) -> Result<(), Rejection> {
    if name.is_empty() {
        return Err(Rejection::ParameterAbsent { param: "file resource name".to_owned(), detail: String::new() });
    }
    if name.len() > MAX_NAME_BYTES || path.len() > MAX_PATH_BYTES {
        let limits = format!("a name of at most {MAX_NAME_BYTES} bytes, and a path of at most {MAX_PATH_BYTES}");
        return Err(Rejection::invalid(format!("a file resource has {limits}")));
    }
    Ok(())
}

impl FileResourceCommand {
    /// Returns the name for metrics and traces.
    pub fn name(&self) -> &'static str {
        match self {
            FileResourceCommand::Add { .. } => "file_resource_add",
            FileResourceCommand::Remove { .. } => "file_resource_remove",
        }
    }

    pub(crate) fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> CommandResult {
        let changed = match self {
            FileResourceCommand::Add { name, path } => add(ctx, name, path)?,
            FileResourceCommand::Remove { name } => remove(ctx, name)?,
        };
        Ok(Reply::FileResourceSet { changed })
    }
}

fn add(ctx: &mut CommandContext<'_, '_>, name: &str, path: &str) -> Result<bool, ApplyError> {
    if FILE_RESOURCES.get(ctx.txn, &name.to_owned())?.is_some_and(|row| row.path == path) {
        return Ok(false);
    }
    worker::use_feature(ctx, Feature::FileResources)?;
    let id = id::alloc(ctx, 1)?;
    insert(ctx, &FileResourceInfo { name: name.to_owned(), path: path.to_owned(), id })?;
    journal::event(journal::FILE_RESOURCE, "added", name).detail(path.to_owned()).write(ctx)?;
    Ok(true)
}

/// Inserts a resource whose id is already allocated.
pub(crate) fn insert(ctx: &mut CommandContext<'_, '_>, resource: &FileResourceInfo) -> Result<(), ApplyError> {
    let FileResourceInfo { name, path, id } = resource;
    validate(name, path)?;
    if FILE_RESOURCES.get(ctx.txn, name)?.is_some() {
        return Err(Rejection::invalid(format!("file resource {name} already exists")).into());
    }
    let count = FILE_RESOURCE_META.get_or_default(ctx.txn, &())?.count;
    if count >= MAX_FILE_RESOURCES {
        return Err(Rejection::invalid(format!("a cluster has at most {MAX_FILE_RESOURCES} file resources")).into());
    }
    FILE_RESOURCES.put(ctx.txn, name, &store::FileResource { id: *id, path: path.clone() });
    bump_version(ctx, count + 1)
}

fn remove(ctx: &mut CommandContext<'_, '_>, name: &str) -> Result<bool, ApplyError> {
    let name = name.to_owned();
    let Some(row) = FILE_RESOURCES.get(ctx.txn, &name)? else { return Ok(false) };
    let ref_count = collections_using(ctx.txn, row.id)?.len();
    if ref_count > 0 {
        return Err(Rejection::invalid(format!("file resource {name} is still in use: {ref_count}")).into());
    }
    if has_unconsumed_drop(ctx.txn)? {
        let detail = format!("file resource {name} may be in use until streaming nodes have read a collection's drop");
        return Err(Rejection::Unavailable { detail }.into());
    }
    FILE_RESOURCES.delete(ctx.txn, &name);
    let count = FILE_RESOURCE_META.get_or_default(ctx.txn, &())?.count;
    bump_version(ctx, count.saturating_sub(1))?;
    journal::event(journal::FILE_RESOURCE, "removed", name).detail(row.path).write(ctx)?;
    Ok(true)
}

/// Bumps the list's version. Nodes accept only a higher version, so use a fresh id: ids grow even across a restore.
fn bump_version(ctx: &mut CommandContext<'_, '_>, count: u32) -> Result<(), ApplyError> {
    let version = id::alloc(ctx, 1)?.unsigned_abs();
    FILE_RESOURCE_META.put(ctx.txn, &(), &store::FileResourceBook { version, count });
    ctx.events.push(Event::FileResourcesChanged);
    Ok(())
}

impl fmt::Display for FileResourceCommand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            FileResourceCommand::Add { name, path } => {
                write!(f, "add file resource {} path={}", name.escape_debug(), path.escape_debug())
            }
            FileResourceCommand::Remove { name } => write!(f, "remove file resource {}", name.escape_debug()),
        }
    }
}
