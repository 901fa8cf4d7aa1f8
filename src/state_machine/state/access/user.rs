//! Commands that create, update and drop users. Only password hashes are stored.

use serde::{Deserialize, Serialize};

use super::command::AccessEvent;
use super::grant::{self, Grant};
use super::{AccessView, ROOT, check_name, role, update_totals};
use crate::error::Rejection;
use crate::pb::store;
use crate::state::engine::context::{ApplyError, CommandContext, CommandResult};
use crate::state::engine::limits::{MAX_DESCRIPTION_BYTES, MAX_HASH_BYTES};
use crate::state::engine::table::KeyName;
use crate::state::engine::tables::{USER_ROLES, USER_USAGE, USERS};
use crate::state::streaming::broadcast::outbox;
use crate::state::{Event, Reply};

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CreateRoot {
    /// The proposer creates the hash, because hashing needs a random salt.
    pub password_hash: String,
    /// The grants of the role `public`.
    pub grants: Vec<Grant>,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CreateUser {
    pub name: String,
    /// The hash in bcrypt's text form.
    pub password_hash: String,
    pub description: String,
    /// Maximum number of users in the cluster, root included.
    pub max_users: u64,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UpdateUser {
    pub name: String,
    pub password_hash: Option<String>,
    pub description: Option<String>,
    /// The version of the old password that the caller supplied. `None` if the caller need not supply a password.
    pub verified_generation: Option<u64>,
}

/// Deletes a user. Succeeds if the user is missing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DropUser {
    pub name: String,
}

/// Omits the hash, because commands are printed.
impl std::fmt::Debug for CreateRoot {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("CreateRoot").field("grants", &self.grants).finish_non_exhaustive()
    }
}

impl std::fmt::Debug for CreateUser {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("CreateUser").field("name", &self.name).finish_non_exhaustive()
    }
}

impl std::fmt::Debug for UpdateUser {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("UpdateUser").field("name", &self.name).finish_non_exhaustive()
    }
}

impl CreateRoot {
    pub(super) fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> CommandResult {
        if USERS.get(ctx.txn, &ROOT.to_owned())?.is_none() {
            insert(ctx, ROOT, &self.password_hash, "")?;
            for grant in &self.grants {
                grant::restore(ctx, grant)?;
                grant::emit_changed(ctx, &grant.key);
            }
        }
        Ok(Reply::AccessChanged)
    }
}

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
    update_totals(ctx.txn, |totals| {
        totals.users = totals.users.checked_add(1)?;
        Some(())
    })?;
    ctx.events.push(Event::Access(AccessEvent::User { name: name.to_owned() }));
    Ok(())
}

impl CreateUser {
    pub(super) fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> CommandResult {
        // The name root is reserved even if the first leader has not created that user yet.
        if self.name == ROOT || USERS.get(ctx.txn, &self.name)?.is_some() {
            return Err(Rejection::invalid(format!("user already exists: {}", self.name)).into());
        }
        if AccessView::new(ctx.txn).totals()?.users >= self.max_users {
            let detail = "unable to add user because the number of users has reached the limit".to_owned();
            return Err(Rejection::QuotaExceeded { detail }.into());
        }
        insert(ctx, &self.name, &self.password_hash, &self.description)?;
        outbox::user_set(ctx, &self.name, true)?;
        Ok(Reply::AccessChanged)
    }
}

pub(super) fn limit_collections(ctx: &mut CommandContext<'_, '_>, name: &String, limit: Option<u64>) -> CommandResult {
    let row = USERS.get(ctx.txn, name)?.ok_or_else(|| Rejection::invalid("user not found"))?;
    USERS.put(ctx.txn, name, &store::User { max_collections: limit, ..row });
    Ok(Reply::AccessChanged)
}

impl AccessView<'_> {
    /// Returns the number of existing collections that a user has created.
    pub fn user_collection_count(&self, user: &str) -> std::io::Result<u64> {
        Ok(USER_USAGE.get_or_default(self.read, &user.to_owned())?.collections)
    }
}

impl UpdateUser {
    pub(super) fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> CommandResult {
        let wrong_password =
            || Rejection::NotAuthenticated { detail: format!("old password not correct for {}", self.name) };
        let Some(mut row) = USERS.get(ctx.txn, &self.name)? else {
            return Err(match self.verified_generation {
                Some(_) => wrong_password().into(),
                None => Rejection::invalid("user not found").into(),
            });
        };
        // The password changed after the caller's old password was verified.
        if self.verified_generation.is_some_and(|verified_generation| verified_generation != row.generation) {
            return Err(wrong_password().into());
        }
        if let Some(hash) = &self.password_hash {
            check_hash(hash)?;
            row.password_hash = hash.clone();
            row.generation = next_generation(ctx)?;
        }
        if let Some(description) = &self.description {
            check_description("user", description)?;
            row.description = description.clone();
        }
        USERS.put(ctx.txn, &self.name, &row);
        outbox::user_set(ctx, &self.name, false)?;
        ctx.events.push(Event::Access(AccessEvent::User { name: self.name.clone() }));
        Ok(Reply::AccessChanged)
    }
}

impl DropUser {
    pub(super) fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> CommandResult {
        if self.name == ROOT {
            return Err(Rejection::NotPermitted { detail: "root user cannot be deleted".to_owned() }.into());
        }
        if USERS.get(ctx.txn, &self.name)?.is_none() {
            return Ok(Reply::AccessChanged);
        }
        USERS.delete(ctx.txn, &self.name);
        let roles = AccessView::new(ctx.txn).user_roles(&self.name)?;
        for ((_, role), _) in USER_ROLES.page(ctx.txn, &KeyName::from(self.name.clone()), None, usize::MAX)? {
            role::unbind(ctx, &self.name, &role);
        }
        outbox::user_dropped(ctx, &self.name, &roles)?;
        update_totals(ctx.txn, |totals| {
            totals.users = totals.users.checked_sub(1)?;
            Some(())
        })?;
        ctx.events.push(Event::Access(AccessEvent::User { name: self.name.clone() }));
        Ok(Reply::AccessChanged)
    }
}

/// Returns a number that identifies a password. It is never reused, so the result of a verification may be cached.
fn next_generation(ctx: &mut CommandContext<'_, '_>) -> Result<u64, ApplyError> {
    let mut generation = 0;
    update_totals(ctx.txn, |totals| {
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
