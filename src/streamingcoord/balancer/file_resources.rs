//! Syncs file resources to a streaming node before each assignment. The node crashes if it opens a WAL with a
//! collection whose analyzer needs a missing file resource.

use std::io;
use std::time::{Duration, Instant};

use roost_milvus::nodes::file_resources::sync_node;
use roost_milvus::nodes::streaming::NodeError;
use roost_state_machine::pb::internal::SyncFileResourceRequest;
use roost_state_machine::pb::store::{Worker, WorkerRole};
use roost_state_machine::state::catalog::file_resource;
use roost_state_machine::state::cluster::worker;

use super::operation::AssignOperation;

/// How long to keep retrying. The embedded query node may start slightly later than its streaming node.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_DELAY: Duration = Duration::from_millis(200);

impl AssignOperation {
    /// Returns when the node has the files, or at once if no collection needs any.
    pub(super) async fn sync_file_resources(&self, node: i64) -> Result<(), NodeError> {
        let start = Instant::now();
        loop {
            let result = match self.required_resources(node) {
                Ok(None) => return Ok(()),
                Ok(Some((list, Some(worker)))) => {
                    sync_node(self.nodes.cluster(), &worker, &list, start + self.timeout).await
                }
                Ok(Some((_, None))) => Err("its query node has not registered".to_owned()),
                Err(error) => Err(error.to_string()),
            };
            match result {
                Err(_) if start.elapsed() < STARTUP_TIMEOUT.min(self.timeout) => tokio::time::sleep(RETRY_DELAY).await,
                result => {
                    return result.map_err(|err| NodeError::Unreachable(format!("it lacks file resources: {err}")));
                }
            }
        }
    }

    /// Returns the sync request and the embedded query node, or `None` if no collection needs file resources.
    fn required_resources(&self, node: i64) -> io::Result<Option<(SyncFileResourceRequest, Option<Worker>)>> {
        let view = self.leader.view()?;
        let read = view.as_ref();
        if !file_resource::is_any_needed(read)? {
            return Ok(None);
        }
        Ok(Some((file_resource::list(read)?, worker::find(read, node, WorkerRole::QueryNode)?)))
    }
}
