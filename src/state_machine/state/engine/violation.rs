//! The error of a broken invariant. `invariant.rs` turns it into a rejection and an alarm.

use std::{fmt, io};

/// Rows that contradict each other or do not decode.
#[derive(Debug, thiserror::Error)]
#[error("{invariant}{}", cause.as_ref().map(|cause| format!(": {cause}")).unwrap_or_default())]
pub(super) struct Violation {
    pub invariant: String,
    pub cause: Option<String>,
}

/// Returns the error for a broken invariant. Its text must depend on the rows alone.
pub(crate) fn violation(invariant: String, cause: Option<&dyn fmt::Display>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, Violation { invariant, cause: cause.map(ToString::to_string) })
}
