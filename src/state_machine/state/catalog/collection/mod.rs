//! Collections. They are created in one step, changed by the commands of [`CollectionChange`], and dropped in bounded
//! steps. A collection that is being dropped can be found only by id, and is hidden from clients.

mod add_field;
mod add_function_field;
mod add_struct_field;
mod alter_field;
mod alter_settings;
pub(crate) mod alterable;
mod backfill;
mod change_function;
mod close;
pub mod closing;
mod conditional;
mod create;
mod creator;
pub(crate) mod dialect;
mod drop;
mod drop_field;
pub(crate) mod edit;
mod enable_dynamic_field;
mod erase;
mod expiry;
pub(crate) mod field_ids;
mod functions;
mod new_field;
mod rename;
pub(crate) mod revision;
mod truncate;
pub mod undrop;

use std::io;

use roost_machine::kv::Read;

use super::{alias, database};
use crate::error::Rejection;
use crate::pb::store;
use crate::state::engine::registry::commands;
use crate::state::engine::tables::{COLLECTION_NAMES, COLLECTIONS};
use crate::state::{ApplyError, CommandContext};

pub use add_field::AddField;
pub use add_function_field::AddFunctionField;
pub use add_struct_field::AddStructField;
pub use alter_field::{AlterField, ParamLimits};
pub use alter_settings::AlterSettings;
pub use backfill::{backfilled_fields, can_backfill, function_inputs, hidden_outputs};
pub use change_function::{ChangeFunction, FunctionChange};
pub use close::CloseCollection;
pub use conditional::{ConditionalChange, ConditionalCommand};
pub use create::CreateCollection;
pub use drop::DropCollection;
pub use drop_field::{DropField, SchemaPart};
pub use enable_dynamic_field::EnableDynamicField;
pub use erase::EraseCollection;
pub use expiry::check_ttl;
pub use new_field::{FieldLimits, check_added_field, check_unique_name, user_field_count};
pub use rename::RenameCollection;
pub use truncate::TruncateCollection;
pub use undrop::{AdvanceDropped, UndropCollection};

commands! {
    pub enum CollectionChange in Command {
        0 => Rename(RenameCollection),
        1 => Erase(EraseCollection),
        2 => AddField(AddField),
        3 => EnableDynamicField(EnableDynamicField),
        4 => AlterField(AlterField),
        5 => Function(ChangeFunction),
        6 => Settings(AlterSettings),
        7 => Truncate(TruncateCollection),
        8 => Undrop(UndropCollection),
        9 => AdvanceDropped(AdvanceDropped),
        10 => DropField(DropField),
        11 => AddStructField(AddStructField),
        12 => AddFunctionField(Box<AddFunctionField>),
        13 => Close(CloseCollection),
    }
}

/// Finds a collection by name.
pub(crate) fn lookup(read: &dyn Read, database_id: i64, name: &str) -> io::Result<Option<store::Collection>> {
    let Some(reference) = COLLECTION_NAMES.get(read, &(database_id, name.to_owned()))? else { return Ok(None) };
    COLLECTIONS.require(read, &reference.id).map(Some)
}

/// Finds a collection by name or alias. No name is both.
pub(crate) fn resolve(read: &dyn Read, database_id: i64, name: &str) -> io::Result<Option<store::Collection>> {
    if let Some(row) = lookup(read, database_id, name)? {
        return Ok(Some(row));
    }
    let Some(id) = alias::resolve(read, database_id, name)? else { return Ok(None) };
    COLLECTIONS.require(read, &id).map(Some)
}

/// Returns the collection with this id, which must exist and not be in state Dropping.
pub(crate) fn find_by_id(read: &dyn Read, id: i64) -> Result<store::Collection, ApplyError> {
    match COLLECTIONS.get(read, &id)? {
        Some(row) if row.state == i32::from(store::CollectionState::Created) => Ok(row),
        _ => Err(Rejection::CollectionIdNotFound { id }.into()),
    }
}

/// Like [`resolve`], but takes the database's name and rejects a missing database or collection.
pub(crate) fn find(ctx: &CommandContext<'_, '_>, database: &str, name: &str) -> Result<store::Collection, ApplyError> {
    let database = database::find(ctx, database)?;
    resolve(ctx.txn, database.id, name)?.ok_or_else(|| {
        let collection = ctx.name_for_error(name);
        ApplyError::from(Rejection::CollectionNotFound { database: database.name, collection })
    })
}
