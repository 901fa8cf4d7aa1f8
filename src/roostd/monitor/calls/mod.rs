//! Observability for the calls that a node receives: metrics, a 15-minute history, the slow log and traces.
//!
//! When a call ends, its `CallRecord` is counted in a per-thread shard. At each time step the shards are merged into
//! the `CallHistory`, which serves `/metrics` and `ListCalls`. Slow calls also go to the `SlowLog`, and sampled calls
//! to the span exporter.
//!
//! A client's call also counts for its database, with its rows and bytes (`databases`).
//!
//! A fast, unsampled call locks only its thread's shard. [`roost_platform::trace`] times the phases of a call.

mod catalog;
mod databases;
mod exporter;
mod forwarded;
mod history;
mod metrics;
mod outcome;
mod recorder;
mod service;
mod slow;
mod spans;
mod stats;
mod summary;
mod user_name;

pub use catalog::CallMethod;
pub(crate) use exporter::error_chain;
pub use forwarded::ForwardedRecord;
pub use outcome::{CallOutcome, RecordedResult};
pub use recorder::{CallRecord, CallRecorder, IncomingCall};
pub use service::CallService;
pub use stats::Traffic;

use super::finding::now_ms;

fn us_to_ms(us: u32) -> f64 {
    f64::from(us) / 1e3
}
