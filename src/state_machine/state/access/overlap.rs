//! Changes of a password with an overlap, during which the previous password works too.
//!
//! A proxy knows one password for each name. So it gets the previous one under the name of a *stand-in*, which has the
//! user's roles, and Roost puts that name into the calls that it forwards. No call fails if proxies know the stand-in
//! before it is used, and if it is used before the password changes: hence the three steps.

use std::{fmt, io};

use serde::{Deserialize, Serialize};

use super::event::AccessEvent;
use super::{UpdateUser, role};
use crate::error::Rejection;
use crate::pb::store;
use crate::state::catalog::name;
use crate::state::engine::reply::AccessChanged;
use crate::state::engine::tables::{PREVIOUS_PASSWORDS, USERS};
use crate::state::{Apply, ApplyError, CommandContext, Event, Flags};

/// No user's name may contain its first character.
pub const STAND_IN_SUFFIX: &str = "~previous";
/// How long the first steps last if the last one never comes.
const PREPARATION_MS: u64 = 600_000;

/// Returns the name under which proxies know the previous password of a user.
pub fn stand_in(user: &str) -> String {
    format!("{user}{STAND_IN_SUFFIX}")
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RotationStep {
    /// Gives the stand-in the current password. Does nothing during an overlap.
    Announce,
    /// Lets nodes use the stand-in.
    Route,
    /// Gives the user its new password. Fails during an overlap, because it would end the oldest password at once.
    Replace { password_hash: String, overlap_ms: u64 },
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RotatePassword {
    pub user: String,
    /// See `store::PreviousPassword`.
    pub is_unrestricted: bool,
    pub step: RotationStep,
}

impl Apply for RotatePassword {
    const NAME: &'static str = "rotate_password";
    type Reply = AccessChanged;

    fn flags(&self) -> Flags {
        let is_last = matches!(self.step, RotationStep::Replace { .. });
        Flags::CATALOG | Flags::SINCE_13 | if is_last { Flags::empty() } else { Flags::IDEMPOTENT }
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<AccessChanged, ApplyError> {
        role::seed_built_in_roles(ctx)?;
        let user = USERS.get(ctx.txn, &self.user)?.ok_or_else(|| Rejection::invalid("user not found"))?;
        let old = PREVIOUS_PASSWORDS.get(ctx.txn, &self.user)?;
        let is_overlapping = old.as_ref().is_some_and(|old| old.generation != user.generation);
        let (is_routed, lifetime_ms) = match &self.step {
            RotationStep::Replace { .. } if is_overlapping => {
                let detail = format!("user {} has two passwords already: end that overlap first", self.user);
                return Err(Rejection::invalid(detail).into());
            }
            _ if is_overlapping => return Ok(AccessChanged),
            RotationStep::Announce => (old.is_some_and(|old| old.is_routed), PREPARATION_MS),
            RotationStep::Route => (true, PREPARATION_MS),
            RotationStep::Replace { password_hash, overlap_ms } => {
                let name = self.user.clone();
                let password_hash = Some(password_hash.clone());
                UpdateUser { name, password_hash, description: None, verified_generation: None }.apply(ctx)?;
                (true, *overlap_ms)
            }
        };
        let row = store::PreviousPassword {
            password_hash: user.password_hash,
            generation: user.generation,
            until_ms: ctx.now_ms.saturating_add(lifetime_ms),
            is_routed,
            is_unrestricted: self.is_unrestricted,
        };
        PREVIOUS_PASSWORDS.put(ctx.txn, &self.user, &row);
        notify(ctx, &self.user);
        Ok(AccessChanged)
    }
}

impl fmt::Display for RotatePassword {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let step = match self.step {
            RotationStep::Announce => "announce",
            RotationStep::Route => "route",
            RotationStep::Replace { .. } => "replace",
        };
        write!(f, "rotate password of user {} step={step}", name::escape(&self.user))
    }
}

/// Omits the hash, because commands are printed.
impl fmt::Debug for RotatePassword {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RotatePassword").field("user", &self.user).finish_non_exhaustive()
    }
}

/// Ends the previous password of a user, if it has one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndOverlap {
    pub user: String,
    /// Set by the leader, which must not end an overlap that has begun since it read the row.
    pub only_if_due: bool,
}

impl Apply for EndOverlap {
    const NAME: &'static str = "end_password_overlap";
    type Reply = AccessChanged;

    fn flags(&self) -> Flags {
        Flags::CATALOG | Flags::FREES_SPACE | Flags::SINCE_13
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<AccessChanged, ApplyError> {
        if !self.only_if_due || PREVIOUS_PASSWORDS.get_or_default(ctx.txn, &self.user)?.until_ms <= ctx.now_ms {
            end(ctx, &self.user)?;
        }
        Ok(AccessChanged)
    }
}

impl fmt::Display for EndOverlap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "end password overlap of user {}", name::escape(&self.user))
    }
}

pub(super) fn end(ctx: &mut CommandContext<'_, '_>, user: &String) -> io::Result<()> {
    if PREVIOUS_PASSWORDS.get(ctx.txn, user)?.is_some() {
        PREVIOUS_PASSWORDS.delete(ctx.txn, user);
        notify(ctx, user);
    }
    Ok(())
}

/// Proxies cache the stand-in like any user.
fn notify(ctx: &mut CommandContext<'_, '_>, user: &str) {
    ctx.events.extend([user.to_owned(), stand_in(user)].map(|name| Event::Access(AccessEvent::User { name })));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::testing::assert_stored_as;

    #[test]
    fn stored_bytes() {
        let rotate = |step| RotatePassword { user: "u".into(), is_unrestricted: true, step };
        let replace = RotationStep::Replace { password_hash: "h".into(), overlap_ms: 5 };
        assert_stored_as(rotate(RotationStep::Announce), AccessChanged, ["010f1101750100", "0113"]);
        assert_stored_as(rotate(RotationStep::Route), AccessChanged, ["010f1101750101", "0113"]);
        assert_stored_as(rotate(replace), AccessChanged, ["010f1101750102016805", "0113"]);
        assert_stored_as(EndOverlap { user: "u".into(), only_if_due: true }, AccessChanged, ["010f12017501", "0113"]);
    }
}
