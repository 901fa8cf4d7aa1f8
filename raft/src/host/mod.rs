//! The host: one node of the replicated state machine, as the rest of the process uses it.

mod barrier;
mod batch;
mod batch_estimator;
mod bootstrap;
mod clock;
mod compare;
mod config;
mod contacts;
mod environment;
mod housekeeping;
mod inspect;
mod membership;
mod metrics;
mod propose;
mod read;
pub(crate) mod removal;
mod shortage;
mod start;
mod status;
mod warnings;

pub use barrier::Confirmed;
pub use batch::BatchLimits;
pub use clock::Gaps;
pub use config::HostConfig;
pub use contacts::innermost_cause;
pub use environment::Environment;
pub use inspect::LogLine;
pub use propose::{Applied, PROPOSAL_BYTES_MAX, Proposal};
pub use removal::Removal;
pub use shortage::Withdrawal;
pub use start::Host;
pub(crate) use start::HostCore;
pub use status::{HostStatus, MemberStatus, NodeState};
