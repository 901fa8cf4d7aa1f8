//! The newest apply version (cluster-wide feature version) that this process supports. With the feature `failpoints`, a
//! test can set `ROOST_OFFER_APPLY_VERSION` to offer an older one, as an older binary would.

use crate::machine::Machine;

/// Returns the apply version that this process announces. It refuses to apply entries of a newer version.
#[cfg(feature = "failpoints")]
pub fn supported<M: Machine>() -> u32 {
    use std::sync::OnceLock;

    static OLDER: OnceLock<Option<u32>> = OnceLock::new();

    let older = OLDER.get_or_init(|| std::env::var("ROOST_OFFER_APPLY_VERSION").ok()?.parse().ok());
    older.map_or(M::APPLY_VERSION, |older| older.min(M::APPLY_VERSION))
}

/// Returns the apply version that this process announces. It refuses to apply entries of a newer version.
#[cfg(not(feature = "failpoints"))]
#[inline(always)]
pub fn supported<M: Machine>() -> u32 {
    M::APPLY_VERSION
}
