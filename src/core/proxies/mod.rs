//! Milvus' proxies: the leader invalidates their caches after changes and sends them their rates.
//!
//! - `invalidation`, `changes`: pending invalidations, and the events of the log that cause them
//! - `dropped_names`: names that a new leader must invalidate although the tables no longer contain them
//! - `connection`, `task`: the connection to each proxy, and the leader task that feeds them
//! - `statuses`, `report`: the proxies' status and the limits, for operators
//!
//! A change is answered when the proxies have processed its invalidations, or after a short time. A proxy that does not
//! answer delays callers only briefly, and does not delay other proxies. Its invalidations stay pending as long as its
//! session lives, and if there are too many, its whole cache is invalidated. The same happens when a proxy registers
//! and when the leader changes, because a new leader does not know what the previous one delivered.

mod calls;
mod changes;
mod connection;
mod dropped_names;
mod invalidation;
pub mod report;
mod statuses;
mod task;
#[cfg(test)]
mod tests;

pub use connection::Shared;
pub use dropped_names::DroppedNames;
pub use report::QuotaReports;
pub use statuses::{ProxyLine, ProxyStatuses};
pub use task::ProxyTask;
