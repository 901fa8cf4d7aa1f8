//! File resources: files in the object store, such as dictionaries, that analyzers refer to. Every Milvus node keeps a
//! local copy of all resources. `usage` tracks which collections use them.

mod add;
mod remove;
mod usage;

use std::io;

use roost_machine::kv::Read;

use crate::error::Rejection;
use crate::pb::internal::{FileResourceInfo, SyncFileResourceRequest};
use crate::pb::store;
use crate::state::cluster::id;
use crate::state::engine::limits::MAX_NAME_BYTES;
use crate::state::engine::registry::commands;
use crate::state::engine::table::Table;
use crate::state::{ApplyError, CommandContext, Event};

pub use add::AddFileResource;
pub use remove::RemoveFileResource;
pub(crate) use usage::{bind, bind_migrated, release, resolve};
pub use usage::{collections_using, has_unconsumed_drop, is_any_needed, names_in_params, names_in_schema};

/// Keyed by name.
pub(crate) const FILE_RESOURCES: Table<String, store::FileResource> = Table::new(0x9a, "file resource");
pub(crate) const FILE_RESOURCE_META: Table<(), store::FileResourceBook> = Table::new(0x9b, "file resource book");
/// The collections that use each resource. Keyed by resource, collection.
pub(crate) const FILE_RESOURCE_USERS: Table<(i64, i64), store::Present> = Table::new(0x9c, "file resource's user");

/// Bounded because a single message sends the whole list to a node.
pub const MAX_FILE_RESOURCES: u32 = 1024;
/// The maximum length of an S3 object key.
const MAX_PATH_BYTES: usize = 1024;

commands! {
    pub enum FileResourceCommand in Command {
        0 => Add(AddFileResource),
        1 => Remove(RemoveFileResource),
    }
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

/// Bumps the list's version. Nodes accept only a higher version, so use a fresh id: ids grow even across a restore.
fn bump_version(ctx: &mut CommandContext<'_, '_>, count: u32) -> Result<(), ApplyError> {
    let version = id::alloc(ctx, 1)?.unsigned_abs();
    FILE_RESOURCE_META.put(ctx.txn, &(), &store::FileResourceBook { version, count });
    ctx.events.push(Event::FileResourcesChanged);
    Ok(())
}
