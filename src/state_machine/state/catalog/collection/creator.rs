//! Counts collections by the user who created them, and enforces the per-user limit.

use std::io;

use roost_machine::kv::Txn;

use crate::error::Rejection;
use crate::state::engine::tables::{USER_USAGE, USERS};
use crate::state::{ApplyError, CommandContext};

/// Counts a new collection against the caller's limit. Returns the creator's name to store.
pub(super) fn charge_caller(ctx: &mut CommandContext<'_, '_>, database: &str) -> Result<String, ApplyError> {
    if !ctx.rules.records_creators() || ctx.principal.is_empty() {
        return Ok(String::new());
    }
    let user = ctx.principal.to_owned();
    charge_user(ctx, &user, database)?;
    Ok(user)
}

/// Counts a collection against the user's limit. Does nothing if the creator is unknown (an empty name).
pub(super) fn charge_user(ctx: &mut CommandContext<'_, '_>, user: &String, database: &str) -> Result<(), ApplyError> {
    if user.is_empty() {
        return Ok(());
    }
    let mut usage = USER_USAGE.get_or_default(ctx.txn, user)?;
    let limit = USERS.get(ctx.txn, user)?.and_then(|row| row.max_collections);
    if let Some(limit) = limit.filter(|limit| usage.collections >= *limit) {
        let error = Rejection::CollectionLimit { database: database.to_owned(), limit };
        return Err(error.context(format!("user {user} has {} collections", usage.collections)).into());
    }
    usage.collections = usage.collections.saturating_add(1);
    USER_USAGE.put(ctx.txn, user, &usage);
    Ok(())
}

/// Decrements the creator's collection count after a drop.
pub(super) fn release(txn: &mut Txn<'_>, user: &String) -> io::Result<()> {
    let Some(mut usage) = USER_USAGE.get(txn, user)? else { return Ok(()) };
    usage.collections = usage.collections.saturating_sub(1);
    match usage.collections {
        0 => USER_USAGE.delete(txn, user),
        _ => USER_USAGE.put(txn, user, &usage),
    }
    Ok(())
}
