//! The reserved names of access control, and the limit on all others.

use crate::error::Rejection;
use crate::state::engine::limits::MAX_NAME_BYTES;

/// The superuser, who passes every check. The first leader creates this user, and it cannot be deleted.
pub const ROOT: &str = "root";
/// The role with all privileges.
pub const ADMIN: &str = "admin";
/// The role that every user implicitly has.
pub const PUBLIC: &str = "public";
/// Matches any object, any database or any privilege.
pub const ANY: &str = "*";

/// Whether the role always exists and can neither be altered nor dropped.
pub fn is_built_in(role: &str) -> bool {
    role == ADMIN || role == PUBLIC
}

/// Checks a name's length, which table keys store in one byte. The services check all other naming rules.
pub(crate) fn check_name(label: &str, name: &str) -> Result<(), Rejection> {
    match name.len() {
        1..=MAX_NAME_BYTES => Ok(()),
        0 => Err(Rejection::invalid(format!("{label} is empty"))),
        length => {
            let detail = format!("{label} of {length} bytes, at most {MAX_NAME_BYTES}");
            Err(Rejection::ParameterTooLarge { detail })
        }
    }
}
