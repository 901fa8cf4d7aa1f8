//! File resources: files in the object store, such as dictionaries, that analyzers name. Each node of Milvus keeps a
//! copy of all of them. `users` records which collections need them.

mod users;

use std::fmt;
use std::io;

use roost_raft::kv::Read;
use serde::{Deserialize, Serialize};

use super::context::{CommandContext, Outcome, Refusal};
use super::limits::MAX_NAME_BYTES;
use super::table::Table;
use super::worker::{self, Feature};
use super::{Event, Reply, id, journal};
use crate::error::Rejection;
use crate::pb::internal::{FileResourceInfo, SyncFileResourceRequest};
use crate::pb::store;

pub(super) use users::{adopt, bind, release, resolve};
pub use users::{is_any_drop_unconsumed, is_any_needed, named_by, named_in, users};

/// Keyed by name.
pub(super) const FILE_RESOURCES: Table<String, store::FileResource> = Table::new(0x9a, "file resource");
pub(super) const FILE_RESOURCE_BOOK: Table<(), store::FileResourceBook> = Table::new(0x9b, "file resource book");
/// Keyed by resource, collection.
pub(super) const FILE_RESOURCE_USERS: Table<(i64, i64), store::Present> = Table::new(0x9c, "file resource's user");

/// The first apply version that has file resources.
pub(super) const SINCE: u32 = 10;
/// One message tells a node of all of them.
pub const MAX_FILE_RESOURCES: u32 = 1024;
/// The longest name of a file in S3.
const MAX_PATH_BYTES: usize = 1024;

/// The log stores variants by index: only append variants, never reorder, change or remove them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FileResourceCommand {
    /// Succeeds if the name has this path already. The proposer has seen the file.
    Add { name: String, path: String },
    /// Succeeds if there is no such resource.
    Remove { name: String },
}

/// Returns all resources by name, in the form in which nodes get them.
pub fn list(read: &dyn Read) -> io::Result<SyncFileResourceRequest> {
    let rows = FILE_RESOURCES.page(read, &(), None, MAX_FILE_RESOURCES as usize)?;
    let resources = rows.into_iter().map(|(name, row)| FileResourceInfo { name, path: row.path, id: row.id });
    Ok(SyncFileResourceRequest { resources: resources.collect(), version: version(read)? })
}

/// Returns the version of the list; 0: there was never a resource.
pub fn version(read: &dyn Read) -> io::Result<u64> {
    Ok(FILE_RESOURCE_BOOK.get_or_default(read, &())?.version)
}

/// Checks everything about a new resource that does not depend on rows.
pub fn check(name: &str, path: &str) -> Result<(), Rejection> {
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

    pub(super) fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Outcome {
        let changed = match self {
            FileResourceCommand::Add { name, path } => add(ctx, name, path)?,
            FileResourceCommand::Remove { name } => remove(ctx, name)?,
        };
        Ok(Reply::FileResourceSet { changed })
    }
}

fn add(ctx: &mut CommandContext<'_, '_>, name: &str, path: &str) -> Result<bool, Refusal> {
    if FILE_RESOURCES.get(ctx.txn, &name.to_owned())?.is_some_and(|row| row.path == path) {
        return Ok(false);
    }
    worker::begin_use(ctx, Feature::FileResources)?;
    let id = id::take(ctx, 1)?;
    insert(ctx, &FileResourceInfo { name: name.to_owned(), path: path.to_owned(), id })?;
    journal::event(journal::FILE_RESOURCE, "added", name).detail(path.to_owned()).write(ctx)?;
    Ok(true)
}

/// Writes a resource that has its id already.
pub(super) fn insert(ctx: &mut CommandContext<'_, '_>, resource: &FileResourceInfo) -> Result<(), Refusal> {
    let FileResourceInfo { name, path, id } = resource;
    check(name, path)?;
    if FILE_RESOURCES.get(ctx.txn, name)?.is_some() {
        return Err(Rejection::invalid(format!("file resource {name} already exists")).into());
    }
    let count = FILE_RESOURCE_BOOK.get_or_default(ctx.txn, &())?.count;
    if count >= MAX_FILE_RESOURCES {
        return Err(Rejection::invalid(format!("a cluster has at most {MAX_FILE_RESOURCES} file resources")).into());
    }
    FILE_RESOURCES.put(ctx.txn, name, &store::FileResource { id: *id, path: path.clone() });
    publish(ctx, count + 1)
}

fn remove(ctx: &mut CommandContext<'_, '_>, name: &str) -> Result<bool, Refusal> {
    let name = name.to_owned();
    let Some(row) = FILE_RESOURCES.get(ctx.txn, &name)? else { return Ok(false) };
    let uses = users(ctx.txn, row.id)?.len();
    if uses > 0 {
        return Err(Rejection::invalid(format!("file resource {name} is still in use: {uses}")).into());
    }
    if is_any_drop_unconsumed(ctx.txn)? {
        let detail = format!("file resource {name} may be in use until streaming nodes have read a collection's drop");
        return Err(Rejection::Unavailable { detail }.into());
    }
    FILE_RESOURCES.delete(ctx.txn, &name);
    let count = FILE_RESOURCE_BOOK.get_or_default(ctx.txn, &())?.count;
    publish(ctx, count.saturating_sub(1))?;
    journal::event(journal::FILE_RESOURCE, "removed", name).detail(row.path).write(ctx)?;
    Ok(true)
}

/// Nodes ignore a version that is not above their own. An id is, also after a restore.
fn publish(ctx: &mut CommandContext<'_, '_>, count: u32) -> Result<(), Refusal> {
    let version = id::take(ctx, 1)?.unsigned_abs();
    FILE_RESOURCE_BOOK.put(ctx.txn, &(), &store::FileResourceBook { version, count });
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
