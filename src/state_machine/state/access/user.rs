//! The rows of users. Only password hashes are stored.

use super::event::AccessEvent;
use super::names::check_name;
use super::totals;
use crate::error::Rejection;
use crate::pb::store;
use crate::state::engine::limits::{MAX_DESCRIPTION_BYTES, MAX_HASH_BYTES};
use crate::state::engine::tables::USERS;
use crate::state::{ApplyError, CommandContext, Event};

/// Writes a new user. The caller checked that the name is free.
pub(crate) fn insert(
    ctx: &mut CommandContext<'_, '_>,
    name: &str,
    password_hash: &str,
    description: &str,
) -> Result<(), ApplyError> {
    check_name("user name", name)?;
    check_hash(password_hash)?;
    check_description("user", description)?;
    let generation = next_generation(ctx)?;
    let row = store::User {
        password_hash: password_hash.to_owned(),
        description: description.to_owned(),
        generation,
        created_ms: ctx.now_ms,
        max_collections: None,
    };
    USERS.put(ctx.txn, &name.to_owned(), &row);
    totals::update(ctx.txn, |totals| {
        totals.users = totals.users.checked_add(1)?;
        Some(())
    })?;
    ctx.events.push(Event::Access(AccessEvent::User { name: name.to_owned() }));
    Ok(())
}

/// Returns a number that identifies a password. It is never reused, so the result of a verification may be cached.
pub(super) fn next_generation(ctx: &mut CommandContext<'_, '_>) -> Result<u64, ApplyError> {
    let mut generation = 0;
    totals::update(ctx.txn, |totals| {
        totals.generation = totals.generation.checked_add(1)?;
        generation = totals.generation;
        Some(())
    })?;
    Ok(generation)
}

pub(crate) fn check_hash(hash: &str) -> Result<(), Rejection> {
    match hash.len() {
        1..=MAX_HASH_BYTES => Ok(()),
        length => Err(Rejection::invalid(format!("a password's hash of {length} bytes, at most {MAX_HASH_BYTES}"))),
    }
}

pub(crate) fn check_description(entity: &str, description: &str) -> Result<(), Rejection> {
    match description.len() {
        0..=MAX_DESCRIPTION_BYTES => Ok(()),
        length => Err(Rejection::invalid(format!(
            "invalid {entity} description with length {length}, the length of {entity} description must be less than \
             or equal to {MAX_DESCRIPTION_BYTES}"
        ))),
    }
}
