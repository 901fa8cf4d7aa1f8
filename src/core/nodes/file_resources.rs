//! Gives the list of file resources to query and data nodes, which then fetch the files. A node that has the list's
//! version answers at once, so a call that depends on the files sends the list again.

use std::io;
use std::time::Instant;

use futures::{StreamExt, stream};
use roost_raft::kv::Read;

use super::milvus_channel::{MilvusCluster, NodeChannel, dial};
use crate::cluster::call_error::CallError;
use crate::cluster::metastore::Metastore;
use crate::error::Rejection;
use crate::limits;
use crate::pb::data::data_node_client::DataNodeClient;
use crate::pb::internal::SyncFileResourceRequest;
use crate::pb::query::query_node_client::QueryNodeClient;
use crate::pb::store::{Worker, WorkerRole};
use crate::state::{file_resource, worker};

/// Nodes that fetch files at the same time for one call.
const NODES_AT_ONCE: usize = 64;

/// Returns the nodes that keep copies. A streaming node has those of its query node.
pub fn receivers(read: &dyn Read) -> io::Result<Vec<Worker>> {
    let mut nodes = worker::all(read)?;
    let has_role = |node: &Worker| matches!(node.role(), WorkerRole::QueryNode | WorkerRole::DataNode);
    nodes.retain(|node| has_role(node) && worker::is_3(&node.version) && !node.refused);
    Ok(nodes)
}

/// Returns when the node has all files. The error names the node.
pub async fn send(
    cluster: &MilvusCluster,
    node: &Worker,
    list: &SyncFileResourceRequest,
    until: Instant,
) -> Result<(), String> {
    let sending = async {
        let channel = dial(cluster, node.id, &node.address, limits::NODE_STATUS_WAIT);
        call(channel.map_err(|error| error.to_string())?, node.role(), list.clone()).await
    };
    let sent = tokio::time::timeout_at(until.into(), sending).await;
    let sent = sent.unwrap_or_else(|_| Err("no answer in time".to_owned()));
    sent.map_err(|why| format!("{} {}: {why}", worker::role_name(node.role()), node.id))
}

async fn call(channel: NodeChannel, role: WorkerRole, list: SyncFileResourceRequest) -> Result<(), String> {
    let answer = match role {
        WorkerRole::DataNode => DataNodeClient::new(channel).sync_file_resource(list).await,
        _ => QueryNodeClient::new(channel).sync_file_resource(list).await,
    };
    let status = answer.map_err(|status| status.message().to_owned())?.into_inner();
    if status.code == 0 && status.error_code == 0 { Ok(()) } else { Err(status.reason) }
}

/// Returns the list of resources once all streaming nodes have its files. They end on a schema whose file they lack.
pub async fn supply_streaming_nodes(
    metastore: &Metastore,
    cluster: &MilvusCluster,
    until: Instant,
) -> Result<SyncFileResourceRequest, CallError> {
    let (list, mut nodes) = {
        let view = metastore.local_view()?;
        (file_resource::list(view.as_ref())?, receivers(view.as_ref())?)
    };
    nodes.retain(Worker::is_streamer);
    send_to_all(cluster, &nodes, &list, until).await?;
    Ok(list)
}

/// Returns when all these nodes have all files. Fails with the reason of the first that has not.
pub async fn send_to_all(
    cluster: &MilvusCluster,
    nodes: &[Worker],
    list: &SyncFileResourceRequest,
    until: Instant,
) -> Result<(), Rejection> {
    let calls: Vec<_> = nodes.iter().map(|node| send(cluster, node, list, until)).collect();
    let answers: Vec<_> = stream::iter(calls).buffered(NODES_AT_ONCE).collect().await;
    let failure = answers.into_iter().find_map(Result::err);
    failure.map_or(Ok(()), |why| Err(Rejection::Unavailable { detail: format!("file resource not synced, {why}") }))
}
