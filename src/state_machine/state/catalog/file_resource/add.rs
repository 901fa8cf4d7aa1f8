//! Adds a file resource.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::{FILE_RESOURCES, insert};
use crate::pb::internal::FileResourceInfo;
use crate::state::catalog::name;
use crate::state::cluster::worker::{self, Feature};
use crate::state::cluster::{id, journal};
use crate::state::engine::reply::FileResourceSet;
use crate::state::{Apply, ApplyError, CommandContext, Flags};

/// Succeeds if the resource already exists with this path. The proposer has checked that the file exists.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AddFileResource {
    pub name: String,
    pub path: String,
}

impl Apply for AddFileResource {
    const NAME: &'static str = "file_resource_add";
    type Reply = FileResourceSet;

    fn flags(&self) -> Flags {
        Flags::LONG_RUNNING
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<FileResourceSet, ApplyError> {
        let AddFileResource { name, path } = self;
        if FILE_RESOURCES.get(ctx.txn, name)?.is_some_and(|row| row.path == *path) {
            return Ok(FileResourceSet { changed: false });
        }
        worker::use_feature(ctx, Feature::FileResources)?;
        let id = id::alloc(ctx, 1)?;
        insert(ctx, &FileResourceInfo { name: name.clone(), path: path.clone(), id })?;
        journal::event(journal::FILE_RESOURCE, "added", name).detail(path.clone()).write(ctx)?;
        Ok(FileResourceSet { changed: true })
    }
}

impl fmt::Display for AddFileResource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "add file resource {} path={}", name::escape(&self.name), name::escape(&self.path))
    }
}
