//! etcd's Watch service. The hub of each node follows applied changes and passes each one to the streams that want it,
//! encoded once. A stream that cannot keep up reads history until it has caught up. Watches are local: any node serves
//! them, and they survive a change of leader.

mod change;
mod deliver;
mod history;
mod hub;
mod index;
mod interval_tree;
mod metrics;
mod queue;
mod selector;
mod service;
mod stream;
mod subscription;
#[cfg(test)]
mod tests;

use futures::Stream;
use roost_state_machine::pb::etcd::api::WatchRequest;
use tonic::Status;

pub use hub::WatchHub;
pub use service::WatchService;
pub use subscription::{KeySubscription, SubscriptionError};

/// The requests that a client sends on its stream.
trait Inbound: Stream<Item = Result<WatchRequest, Status>> + Send + Unpin {}

impl<S: Stream<Item = Result<WatchRequest, Status>> + Send + Unpin> Inbound for S {}
