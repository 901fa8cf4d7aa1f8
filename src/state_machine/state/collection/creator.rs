//! The users who created collections, and their limits.

use std::io;

use roost_raft::kv::Txn;

use crate::error::Rejection;
use crate::state::context::{CommandContext, Refusal};
use crate::state::tables::{USER_USE, USERS};

/// The first apply version that records creators.
const SINCE: u32 = 9;

/// Counts a new collection of the caller, unless the caller's limit is reached. Returns the name to record.
pub(super) fn add(ctx: &mut CommandContext<'_, '_>, database: &str) -> Result<String, Refusal> {
    if ctx.apply_version < SINCE || ctx.principal.is_empty() {
        return Ok(String::new());
    }
    let user = ctx.principal.to_owned();
    add_to(ctx, &user, database)?;
    Ok(user)
}

/// Counts a collection of this user, unless the user's limit is reached. An empty name is an unknown user.
pub(super) fn add_to(ctx: &mut CommandContext<'_, '_>, user: &String, database: &str) -> Result<(), Refusal> {
    if user.is_empty() {
        return Ok(());
    }
    let mut used = USER_USE.get_or_default(ctx.txn, user)?;
    let limit = USERS.get(ctx.txn, user)?.and_then(|row| row.max_collections);
    if let Some(limit) = limit.filter(|limit| used.collections >= *limit) {
        let reached = Rejection::CollectionLimit { database: database.to_owned(), limit };
        return Err(reached.within(format!("user {user} has {} collections", used.collections)).into());
    }
    used.collections = used.collections.saturating_add(1);
    USER_USE.put(ctx.txn, user, &used);
    Ok(())
}

/// Subtracts a dropped collection from those of its creator.
pub(super) fn remove(txn: &mut Txn<'_>, user: &String) -> io::Result<()> {
    let Some(mut used) = USER_USE.get(txn, user)? else { return Ok(()) };
    used.collections = used.collections.saturating_sub(1);
    match used.collections {
        0 => USER_USE.delete(txn, user),
        _ => USER_USE.put(txn, user, &used),
    }
    Ok(())
}
