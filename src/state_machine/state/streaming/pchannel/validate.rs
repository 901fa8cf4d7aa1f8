//! What the pchannel commands share to reject their input.

use crate::error::Rejection;
use crate::state::ApplyError;
use crate::state::catalog::name;

pub(super) fn check_count(count: usize, limit: usize) -> Result<(), ApplyError> {
    if count > limit {
        Err(Rejection::invalid(format!("{count} pchannels in one command, at most {limit} may be")).into())
    } else {
        Ok(())
    }
}

pub(super) fn display_name(name: &str) -> String {
    name::escape(name::truncate(name))
}
