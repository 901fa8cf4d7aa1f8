//! Conditional changes, executed only if the collection is unchanged since the caller read it.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::{AlterSettings, CreateCollection, DropCollection, EnableDynamicField, resolve};
use crate::error::Rejection;
use crate::state::catalog::database;
use crate::state::engine::command::{AlterCollectionProperties, CollectionChange, Command};
use crate::state::engine::context::{CommandContext, CommandResult};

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

impl ConditionalCommand {
    pub(crate) fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> CommandResult {
        let (database, collection) = self.change.target();
        let database = database::find(ctx, database)?;
        let actual = resolve(ctx.txn, database.id, collection)?.map_or(0, |row| row.revision());
        if actual != self.revision {
            let collection = ctx.name_for_error(collection);
            let expected = self.revision;
            return Err(Rejection::RevisionDiffers { collection, expected, actual }.into());
        }
        match &self.change {
            ConditionalChange::Create(command) => command.apply(ctx),
            ConditionalChange::Drop(command) => command.apply(ctx),
            ConditionalChange::Properties(command) => command.apply(ctx),
            ConditionalChange::Settings(command) => command.apply(ctx),
            ConditionalChange::EnableDynamicField(command) => command.apply(ctx),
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

    pub fn name(&self) -> &'static str {
        match self {
            ConditionalChange::Create(_) => "create_collection_if",
            ConditionalChange::Drop(_) => "drop_collection_if",
            ConditionalChange::Properties(_) => "alter_collection_properties_if",
            ConditionalChange::Settings(_) => "alter_collection_settings_if",
            ConditionalChange::EnableDynamicField(_) => "alter_dynamic_field_if",
        }
    }

    /// Returns the same change without the condition.
    pub fn into_command(self) -> Command {
        match self {
            ConditionalChange::Create(command) => Command::CreateCollection(command),
            ConditionalChange::Drop(command) => Command::DropCollection(command),
            ConditionalChange::Properties(command) => Command::AlterCollectionProperties(command),
            ConditionalChange::Settings(command) => Command::Collection(CollectionChange::Settings(command)),
            ConditionalChange::EnableDynamicField(command) => {
                Command::Collection(CollectionChange::EnableDynamicField(command))
            }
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
