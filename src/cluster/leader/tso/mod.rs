//! The timestamp oracle (TSO). A timestamp has 64 bits: Unix milliseconds << 18 | logical counter.
//!
//! Invariants:
//! 1. A replicated bound covers every timestamp ever served. A leader serves only between the previous leader's bound
//!    and its own committed bound, so the ranges of two leaders never overlap. A range is reserved with one
//!    compare-exchange, so the ranges of two callers never overlap either.
//! 2. The bound in memory moves only after the leader's own commit, fenced by its term.
//! 3. Between reserving a range and responding, the leader confirms that it still leads its term. A range returned
//!    before another request began is therefore always the lower one, despite pauses, partitions and clock jumps.

mod metrics;
mod oracle;
mod service;
#[cfg(test)]
mod tests;
mod window;
mod window_extender;

pub use oracle::{TsoAllocator, TsoError};
pub use service::TimestampService;
pub use window::TsoWindow;
pub use window_extender::{PeerClocks, VoterClocks, WindowExtender};

pub use roost_state_machine::state::{LOGICAL_BITS, physical_ms};

/// Returns the smallest timestamp of a millisecond.
pub const fn compose(physical_ms: u64) -> u64 {
    physical_ms << LOGICAL_BITS
}
