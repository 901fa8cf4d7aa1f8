//! What a node knows about the calls that it receives: metrics, the last 15 minutes, slow calls and traces.
//!
//! ```text
//! ingress ──> Record ──┬──> shard of its thread ──every step──> History ──> /metrics, ListCalls
//!                      ├──> SlowLog, if it is slow
//!                      └──> Exporter, if it is sampled ──> collector
//! ```
//!
//! A fast call that is not sampled writes only to the shard of its thread. Its phases are in [`roost_core::trace`].

mod catalog;
mod exporter;
mod forwarded;
mod history;
mod metrics;
mod outcome;
mod recorder;
mod service;
mod slow;
mod spans;
mod summary;
mod tally;
mod user_name;

pub use catalog::Kind;
pub use forwarded::ForwardedRecord;
pub use outcome::{Outcome, Verdict};
pub use recorder::{Arrival, Record, Recorder};
pub use service::CallService;

fn now_ms() -> u64 {
    u64::try_from(std::time::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis()).unwrap_or(u64::MAX)
}

fn ms(us: u32) -> f64 {
    f64::from(us) / 1e3
}
