//! Sends the list of file resources (analyzer files) to query and data nodes, which then download them. A node that
//! already has this version of the list responds immediately, so any call that depends on the files resends it.

use std::io;
use std::time::Instant;

use futures::{StreamExt, stream};
use roost_cluster::call_error::CallError;
use roost_cluster::metastore::Metastore;
use roost_raft::kv::Read;
use roost_state_machine::error::Rejection;
use roost_state_machine::limits;
use roost_state_machine::pb::data::data_node_client::DataNodeClient;
use roost_state_machine::pb::internal::SyncFileResourceRequest;
use roost_state_machine::pb::query::query_node_client::QueryNodeClient;
use roost_state_machine::pb::store::{Worker, WorkerRole};
use roost_state_machine::state::Event;
use roost_state_machine::state::catalog::file_resource;
use roost_state_machine::state::cluster::worker;

use super::milvus_channel::{MilvusCluster, NodeChannel, dial};

/// Maximum number of nodes that download files concurrently for one call.
const SYNC_CONCURRENCY: usize = 64;

/// Returns the nodes that keep local copies. A streaming node uses the copies of its embedded query node.
pub fn target_nodes(read: &dyn Read) -> io::Result<Vec<Worker>> {
    let mut nodes = worker::all(read)?;
    let has_role = |node: &Worker| matches!(node.role(), WorkerRole::QueryNode | WorkerRole::DataNode);
    // `refused` marks a node of an unsupported version.
    nodes.retain(|node| has_role(node) && worker::is_milvus3(&node.version) && !node.refused);
    Ok(nodes)
}

/// Sends the list, and waits until the node has all files. The error message identifies the node.
pub async fn sync_node(
    cluster: &MilvusCluster,
    node: &Worker,
    list: &SyncFileResourceRequest,
    deadline: Instant,
) -> Result<(), String> {
    let rpc = async {
        let channel = dial(cluster, node.id, &node.address, limits::NODE_STATUS_TIMEOUT);
        call(channel.map_err(|error| error.to_string())?, node.role(), list.clone()).await
    };
    let result = tokio::time::timeout_at(deadline.into(), rpc).await;
    let result = result.unwrap_or_else(|_| Err("no answer in time".to_owned()));
    result.map_err(|reason| format!("{} {}: {reason}", worker::role_name(node.role()), node.id))
}

async fn call(channel: NodeChannel, role: WorkerRole, list: SyncFileResourceRequest) -> Result<(), String> {
    let response = match role {
        WorkerRole::DataNode => DataNodeClient::new(channel).sync_file_resource(list).await,
        _ => QueryNodeClient::new(channel).sync_file_resource(list).await,
    };
    let status = response.map_err(|status| status.message().to_owned())?.into_inner();
    if status.code == 0 && status.error_code == 0 { Ok(()) } else { Err(status.reason) }
}

/// Syncs the files to all streaming nodes, and returns the list. These nodes exit if a schema needs a file they lack.
pub async fn sync_streaming_nodes(
    metastore: &Metastore,
    cluster: &MilvusCluster,
    deadline: Instant,
) -> Result<SyncFileResourceRequest, CallError> {
    let (list, mut nodes) = {
        let view = metastore.local_view()?;
        (file_resource::list(view.as_ref())?, target_nodes(view.as_ref())?)
    };
    nodes.retain(Worker::can_be_delegator);
    sync_nodes(metastore, cluster, &nodes, &list, deadline).await?;
    Ok(list)
}

async fn wait_for_session_end(metastore: &Metastore, node: &Worker) {
    let mut changes = metastore.raft().changes();
    let has_ended = || {
        let view = metastore.local_view();
        view.is_ok_and(|view| view.worker_with_role(node.id, node.role()).is_ok_and(|row| row.is_none()))
    };
    while !has_ended() {
        while !changes.next().await.may_include(|event| matches!(event, Event::WorkerChanged { .. })) {}
    }
}

/// Waits until each of these nodes has all files, or has lost its session. Returns the error of the first that failed.
pub async fn sync_nodes(
    metastore: &Metastore,
    cluster: &MilvusCluster,
    nodes: &[Worker],
    list: &SyncFileResourceRequest,
    deadline: Instant,
) -> Result<(), Rejection> {
    let sync = |node| async move {
        tokio::select! {
            result = sync_node(cluster, node, list, deadline) => result,
            () = wait_for_session_end(metastore, node) => Ok(()),
        }
    };
    let calls: Vec<_> = nodes.iter().map(sync).collect();
    let results: Vec<_> = stream::iter(calls).buffered(SYNC_CONCURRENCY).collect().await;
    let failure = results.into_iter().find_map(Result::err);
    failure
        .map_or(Ok(()), |reason| Err(Rejection::Unavailable { detail: format!("file resource not synced, {reason}") }))
}
