//! Assignment discovery: tells clients which node owns which channel. Every member serves it from its applied state.
//!
//! - `assignments`: the latest assignments, encoded once for all listeners;
//! - `reports`: unavailable channels that clients report, in flight to the leader;
//! - `stream`: one listener; `service`: the gRPC service.
//!
//! Milvus' protocol only has full assignments, so every change is sent as the complete list. A slow listener receives
//! the latest list and skips those before it.

mod assignments;
mod reports;
mod service;
mod stream;

pub use assignments::{AssignmentPublisher, PublishedAssignments, listener_series};
pub use reports::ErrorReportQueue;
pub use service::DiscoveryService;
