//! Removes a file resource that no collection needs.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::{FILE_RESOURCE_META, FILE_RESOURCES, bump_version, collections_using, has_unconsumed_drop};
use crate::error::Rejection;
use crate::state::catalog::name;
use crate::state::cluster::journal;
use crate::state::engine::reply::FileResourceSet;
use crate::state::{Apply, ApplyError, CommandContext, Flags};

/// Succeeds if there is no such resource.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemoveFileResource {
    pub name: String,
}

impl Apply for RemoveFileResource {
    const NAME: &'static str = "file_resource_remove";
    type Reply = FileResourceSet;

    fn flags(&self) -> Flags {
        Flags::LONG_RUNNING
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<FileResourceSet, ApplyError> {
        let name = &self.name;
        let Some(row) = FILE_RESOURCES.get(ctx.txn, name)? else { return Ok(FileResourceSet { changed: false }) };
        let ref_count = collections_using(ctx.txn, row.id)?.len();
        if ref_count > 0 {
            return Err(Rejection::invalid(format!("file resource {name} is still in use: {ref_count}")).into());
        }
        if has_unconsumed_drop(ctx.txn)? {
            let detail =
                format!("file resource {name} may be in use until streaming nodes have read a collection's drop");
            return Err(Rejection::Unavailable { detail }.into());
        }
        FILE_RESOURCES.delete(ctx.txn, name);
        let count = FILE_RESOURCE_META.get_or_default(ctx.txn, &())?.count;
        bump_version(ctx, count.saturating_sub(1))?;
        journal::event(journal::FILE_RESOURCE, "removed", name).detail(row.path).write(ctx)?;
        Ok(FileResourceSet { changed: true })
    }
}

impl fmt::Display for RemoveFileResource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "remove file resource {}", name::escape(&self.name))
    }
}
