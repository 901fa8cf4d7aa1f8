//! The interface between a node and a part with its own services and tasks, such as DataCoord. The node keeps a list of
//! these parts, and knows nothing else about their methods and tasks.

use std::sync::Arc;

use futures::future::BoxFuture;
use prometheus_client::registry::Registry;
use tonic::service::Routes;

use crate::cluster::leader::LeaderTask;
use crate::cluster::method_table::MethodTable;
use crate::process::shutdown::Shutdown;

/// A coordinator's part of a node.
pub trait Component: Send + Sync + 'static {
    /// The methods of its services.
    fn methods(&self) -> &'static [MethodTable];

    /// Adds its services to the internal listener or the peer listener.
    fn add_to(&self, routes: Routes) -> Routes;

    /// The tasks that run on the leader.
    fn leader_tasks(&self) -> Vec<Arc<dyn LeaderTask>> {
        Vec::new()
    }

    /// Runs background work on every node until `shutdown` is requested.
    fn serve(&self, _shutdown: Shutdown) -> BoxFuture<'static, ()> {
        Box::pin(async {})
    }

    /// Registers metrics.
    fn register(&self, _registry: &mut Registry) {}
}

/// Creates a generated server with the usual message limits.
#[macro_export]
macro_rules! limited {
    ($server:ty, $service:expr) => {
        <$server>::new($service)
            .max_decoding_message_size($crate::limits::MESSAGE_BYTES_MAX)
            .max_encoding_message_size($crate::limits::REPLY_BYTES_MAX)
    };
}

pub use limited;
