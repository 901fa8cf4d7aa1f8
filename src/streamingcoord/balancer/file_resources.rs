//! A streaming node ends if it opens a log with a collection whose analyzer lacks a file resource. So it gets the files
//! before each channel.

use std::io;
use std::time::{Duration, Instant};

use roost_core::nodes::file_resources::send;
use roost_core::nodes::streaming::NodeError;
use roost_core::pb::internal::SyncFileResourceRequest;
use roost_core::pb::store::{Worker, WorkerRole};
use roost_core::state::{file_resource, worker};

use super::operation::Operation;

/// For how long a node is asked again. Its query node may start a moment later than itself.
const START_WAIT: Duration = Duration::from_secs(10);
const RETRY: Duration = Duration::from_millis(200);

impl Operation {
    /// Returns when the node has the files, or at once if no collection needs any.
    pub(super) async fn supply(&self, node: i64) -> Result<(), NodeError> {
        let began = Instant::now();
        loop {
            let sent = match self.needs(node) {
                Ok(None) => return Ok(()),
                Ok(Some((list, Some(inner)))) => send(self.nodes.cluster(), &inner, &list, began + self.wait).await,
                Ok(Some((_, None))) => Err("its query node has not registered".to_owned()),
                Err(error) => Err(error.to_string()),
            };
            match sent {
                Err(_) if began.elapsed() < START_WAIT.min(self.wait) => tokio::time::sleep(RETRY).await,
                sent => return sent.map_err(|why| NodeError::Unreachable(format!("it lacks file resources: {why}"))),
            }
        }
    }

    /// Returns the list if a collection needs it, and the query node inside the streaming node.
    fn needs(&self, node: i64) -> io::Result<Option<(SyncFileResourceRequest, Option<Worker>)>> {
        let view = self.leader.view()?;
        let read = view.as_ref();
        if !file_resource::is_any_needed(read)? {
            return Ok(None);
        }
        Ok(Some((file_resource::list(read)?, worker::find(read, node, WorkerRole::QueryNode)?)))
    }
}
