//! The events that access control commands emit.

use super::grant_key::GrantKey;

/// An access control change. It carries only names: subscribers read the rows at that revision or later.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AccessEvent {
    /// The user was created or dropped, or its password, description or roles changed. May name a stand-in.
    User { name: String },
    /// The role was created, or dropped with its grants, or its description changed.
    Role { name: String },
    /// The grant was added or removed, or its condition changed.
    Grant(Box<GrantKey>),
    /// The members of a privilege group changed.
    Groups,
    /// Too much changed to list, so subscribers must reload everything.
    Everything,
}
