//! Conditional changes, executed only if the collection is unchanged since the caller read it.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::{AlterSettings, CreateCollection, DropCollection, EnableDynamicField, resolve};
use crate::error::Rejection;
use crate::state::catalog::database;
use crate::state::catalog::property::AlterCollectionProperties;
use crate::state::engine::reply::Reply;
use crate::state::{Apply, ApplyError, Command, CommandContext, Flags};

/// Executes the change if the named collection is at this revision. An alias resolves to its collection.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConditionalCommand {
    /// 0 means that the collection must not exist.
    pub revision: u64,
    pub change: ConditionalChange,
}

/// The changes that can be made conditional. The Raft log stores variants by index: only append variants, never
/// reorder, change or remove them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ConditionalChange {
    Create(CreateCollection),
    Drop(DropCollection),
    Properties(AlterCollectionProperties),
    Settings(AlterSettings),
    EnableDynamicField(EnableDynamicField),
}

impl Apply for ConditionalCommand {
    const NAME: &'static str = "conditional";
    /// The reply of the change.
    type Reply = Reply;

    fn flags(&self) -> Flags {
        let flags = Flags::CATALOG | Flags::LONG_RUNNING;
        if matches!(self.change, ConditionalChange::Drop(_)) { flags | Flags::FREES_SPACE } else { flags }
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<Reply, ApplyError> {
        let (database, collection) = self.change.target();
        let database = database::find(ctx, database)?;
        let actual = resolve(ctx.txn, database.id, collection)?.map_or(0, |row| row.revision());
        if actual != self.revision {
            let collection = ctx.name_for_error(collection);
            let expected = self.revision;
            return Err(Rejection::RevisionDiffers { collection, expected, actual }.into());
        }
        match &self.change {
            ConditionalChange::Create(command) => command.apply(ctx).map(Reply::from),
            ConditionalChange::Drop(command) => command.apply(ctx).map(Reply::from),
            ConditionalChange::Properties(command) => command.apply(ctx).map(Reply::from),
            ConditionalChange::Settings(command) => command.apply(ctx).map(Reply::from),
            ConditionalChange::EnableDynamicField(command) => command.apply(ctx).map(Reply::from),
        }
    }

    fn name(&self) -> &'static str {
        match self.change {
            ConditionalChange::Create(_) => "create_collection_if",
            ConditionalChange::Drop(_) => "drop_collection_if",
            ConditionalChange::Properties(_) => "alter_collection_properties_if",
            ConditionalChange::Settings(_) => "alter_collection_settings_if",
            ConditionalChange::EnableDynamicField(_) => "alter_dynamic_field_if",
        }
    }
}

impl ConditionalChange {
    /// Returns the names of the database (empty means the default one) and the collection.
    fn target(&self) -> (&str, &str) {
        match self {
            ConditionalChange::Create(command) => (&command.database, &command.name),
            ConditionalChange::Drop(command) => (&command.database, &command.name),
            ConditionalChange::Properties(command) => (&command.database, &command.collection),
            ConditionalChange::Settings(command) => (&command.database, &command.collection),
            ConditionalChange::EnableDynamicField(command) => (&command.database, &command.collection),
        }
    }

    /// Returns the same change without the condition.
    pub fn into_command(self) -> Command {
        match self {
            ConditionalChange::Create(command) => command.into(),
            ConditionalChange::Drop(command) => command.into(),
            ConditionalChange::Properties(command) => command.into(),
            ConditionalChange::Settings(command) => command.into(),
            ConditionalChange::EnableDynamicField(command) => command.into(),
        }
    }
}

impl fmt::Display for ConditionalCommand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.change {
            ConditionalChange::Create(command) => command.fmt(f),
            ConditionalChange::Drop(command) => command.fmt(f),
            ConditionalChange::Properties(command) => command.fmt(f),
            ConditionalChange::Settings(command) => command.fmt(f),
            ConditionalChange::EnableDynamicField(command) => command.fmt(f),
        }?;
        write!(f, " if_revision={}", self.revision)
    }
}
