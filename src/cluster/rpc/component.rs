//! The interface between a node and a component that has its own services and tasks, such as DataCoord. The node keeps
//! a list of components, and knows their methods and tasks only through this trait.

use std::sync::Arc;

use futures::future::BoxFuture;
use prometheus_client::registry::Registry;
use roost_platform::process::shutdown::Shutdown;
use tonic::service::Routes;

use crate::leader::LeaderTask;
use crate::method_table::MethodTable;

/// A set of services and tasks that a node hosts.
pub trait Component: Send + Sync + 'static {
    /// Returns the method tables of the component's services.
    fn methods(&self) -> &'static [MethodTable];

    /// Adds the component's services to the routes of the internal or peer listener.
    fn add_routes(&self, routes: Routes) -> Routes;

    fn leader_tasks(&self) -> Vec<Arc<dyn LeaderTask>> {
        Vec::new()
    }

    /// Runs background work on every node until `shutdown` is requested.
    fn serve(&self, _shutdown: Shutdown) -> BoxFuture<'static, ()> {
        Box::pin(async {})
    }

    fn register_metrics(&self, _registry: &mut Registry) {}
}

/// Creates a tonic server with Roost's size limits for requests and replies.
#[macro_export]
macro_rules! limited {
    ($server:ty, $service:expr) => {
        <$server>::new($service)
            .max_decoding_message_size(roost_state_machine::limits::MESSAGE_BYTES_MAX)
            .max_encoding_message_size(roost_state_machine::limits::REPLY_BYTES_MAX)
    };
}

pub use limited;
