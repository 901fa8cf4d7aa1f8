//! Dispatches the commands that change an existing collection. Each command is defined in a sibling module.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::add_field::{AddField, EnableDynamicField};
use super::add_function::AddFunctionField;
use super::add_struct::AddStructField;
use super::alter_field::AlterField;
use super::closing::CloseCollection;
use super::drop::EraseCollection;
use super::drop_field::DropField;
use super::functions::ChangeFunction;
use super::rename::RenameCollection;
use super::settings::{AlterSettings, TruncateCollection};
use super::undrop::{AdvanceDropped, UndropCollection};
use crate::state::engine::context::{CommandContext, CommandResult};

/// The Raft log stores variants by index: only append variants, never reorder, change or remove them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CollectionChange {
    Rename(RenameCollection),
    Erase(EraseCollection),
    AddField(AddField),
    EnableDynamicField(EnableDynamicField),
    AlterField(AlterField),
    Function(ChangeFunction),
    Settings(AlterSettings),
    Truncate(TruncateCollection),
    Undrop(UndropCollection),
    AdvanceDropped(AdvanceDropped),
    DropField(DropField),
    AddStructField(AddStructField),
    AddFunctionField(Box<AddFunctionField>),
    Close(CloseCollection),
}

impl CollectionChange {
    pub fn name(&self) -> &'static str {
        match self {
            CollectionChange::Rename(_) => "rename_collection",
            CollectionChange::Erase(_) => "erase_collection",
            CollectionChange::AddField(_) => "add_collection_field",
            CollectionChange::EnableDynamicField(_) => "alter_dynamic_field",
            CollectionChange::AlterField(_) => "alter_collection_field",
            CollectionChange::Function(_) => "change_collection_function",
            CollectionChange::Settings(_) => "alter_collection_settings",
            CollectionChange::Truncate(_) => "truncate_collection",
            CollectionChange::Undrop(_) => "undrop_collection",
            CollectionChange::AdvanceDropped(_) => "tend_dropped_collection",
            CollectionChange::DropField(_) => "drop_collection_field",
            CollectionChange::AddStructField(_) => "add_collection_struct_field",
            CollectionChange::AddFunctionField(_) => "add_function_field",
            CollectionChange::Close(_) => "close_collection",
        }
    }

    pub(crate) fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> CommandResult {
        match self {
            CollectionChange::Rename(command) => command.apply(ctx),
            CollectionChange::Erase(command) => command.apply(ctx),
            CollectionChange::AddField(command) => command.apply(ctx),
            CollectionChange::EnableDynamicField(command) => command.apply(ctx),
            CollectionChange::AlterField(command) => command.apply(ctx),
            CollectionChange::Function(command) => command.apply(ctx),
            CollectionChange::Settings(command) => command.apply(ctx),
            CollectionChange::Truncate(command) => command.apply(ctx),
            CollectionChange::Undrop(command) => command.apply(ctx),
            CollectionChange::AdvanceDropped(command) => command.apply(ctx),
            CollectionChange::DropField(command) => command.apply(ctx),
            CollectionChange::AddStructField(command) => command.apply(ctx),
            CollectionChange::AddFunctionField(command) => command.apply(ctx),
            CollectionChange::Close(command) => command.apply(ctx),
        }
    }
}

impl fmt::Display for CollectionChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            CollectionChange::Rename(command) => command.fmt(f),
            CollectionChange::Erase(command) => command.fmt(f),
            CollectionChange::AddField(command) => command.fmt(f),
            CollectionChange::EnableDynamicField(command) => command.fmt(f),
            CollectionChange::AlterField(command) => command.fmt(f),
            CollectionChange::Function(command) => command.fmt(f),
            CollectionChange::Settings(command) => command.fmt(f),
            CollectionChange::Truncate(command) => command.fmt(f),
            CollectionChange::Undrop(command) => command.fmt(f),
            CollectionChange::AdvanceDropped(command) => command.fmt(f),
            CollectionChange::DropField(command) => command.fmt(f),
            CollectionChange::AddStructField(command) => command.fmt(f),
            CollectionChange::AddFunctionField(command) => command.fmt(f),
            CollectionChange::Close(command) => command.fmt(f),
        }
    }
}
