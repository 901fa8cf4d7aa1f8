//! Milvus' proxies: the leader invalidates their caches after changes and sends them their rates.
//!
//! - `invalidation`, `changes`: pending invalidations, and the state machine events that cause them
//! - `repeats`: invalidations that are sent again later
//! - `dropped_names`: dropped databases and users that a new leader must still invalidate
//! - `connection`, `task`: the connection to each proxy, and the leader task that feeds them
//! - `policy`: updates of a proxy's grants; `eviction`: ends a proxy that misses the removal of a right
//! - `registry`: other modules' handle to the connections; `report`: the quota report for operators
//!
//! A metadata change returns once the proxies have processed its invalidations. An unresponsive proxy delays callers
//! only briefly, and does not delay other proxies. Unless it is evicted, its invalidations stay pending as long as its
//! session lives; if there are too many, its whole cache is invalidated. The same happens when a proxy registers and
//! when the leader changes, because a new leader does not know what the previous one delivered.

mod calls;
mod changes;
mod connection;
mod dropped_names;
mod eviction;
pub mod gc_ticket;
mod invalidation;
mod policy;
mod registry;
mod repeats;
pub mod report;
mod task;
#[cfg(test)]
mod tests;

pub use connection::ProxyContext;
pub use dropped_names::DroppedNames;
pub use registry::{ProxyRegistry, ProxyStatus};
pub use report::QuotaReporter;
pub use task::ProxyTask;
