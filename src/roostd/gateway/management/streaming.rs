//! Routes for streaming nodes and their channels. As in Milvus, a query node that holds channels counts as a streaming
//! node, and a departed node is reported as active and empty, so that a drain script terminates.

use futures::future::join_all;
use prost_types::FieldMask;
use roost_state_machine::pb::query::NodeInfo;
use roost_state_machine::pb::roost_streaming::{ListChannelsRequest, ListChannelsResponse};
use roost_state_machine::pb::session::{
    DrainRequest, DrainResponse, FreezeRequest, FreezeResponse, ListRequest, ListResponse, Role, Worker,
};
use roost_state_machine::pb::streaming::{
    UpdateWalBalancePolicyRequest, UpdateWalBalancePolicyResponse, WalBalancePolicyConfig,
};
use serde_json::{Value, json};

use super::{RouteContext, RouteError, RouteResult, nodes, ok_body, status_name};

const LIST_WORKERS: &str = "/roost.session.v1.Session/List";
const DRAIN: &str = "/roost.session.v1.Session/Drain";
const FREEZE: &str = "/roost.session.v1.Session/Freeze";
const LIST_CHANNELS: &str = "/roost.streaming.v1.Streaming/ListChannels";
const UPDATE_POLICY: &str = "/milvus.proto.streaming.StreamingCoordAssignmentService/UpdateWALBalancePolicy";

pub(super) async fn balance(ctx: &RouteContext<'_>) -> RouteResult {
    if !ctx.is_put()? {
        let is_active = list_channels(ctx, "get balance status").await?.allow_rebalance;
        // The word is "activate" in Milvus, on this route alone.
        return Ok(json!({ "msg": "OK", "status": if is_active { "activate" } else { "suspended" } }));
    }
    let suspend = ctx.json()?.is_suspend()?;
    let request = UpdateWalBalancePolicyRequest {
        config: Some(WalBalancePolicyConfig { allow_rebalance: !suspend }),
        update_mask: Some(FieldMask { paths: vec!["config.allow_rebalance".to_owned()] }),
        nodes: None,
    };
    let action = if suspend { "suspend balance" } else { "resume balance" };
    let _: UpdateWalBalancePolicyResponse = ctx.caller.call(action, UPDATE_POLICY, &request).await?;
    Ok(ok_body())
}

pub(super) async fn list(ctx: &RouteContext<'_>) -> RouteResult {
    let mut infos = Vec::new();
    for worker in list_workers(ctx).await?.into_iter().filter(|worker| worker.role() == Role::StreamingNode) {
        let state = status_name(is_suspended(&worker)).to_owned();
        infos.push(NodeInfo { id: worker.server_id, address: worker.address, state });
    }
    let mut query_nodes = nodes::fetch_all(ctx).await?;
    query_nodes.retain(|node| !infos.iter().any(|info| info.id == node.id));
    // Query all nodes concurrently, because each call waits if its node has not reported yet.
    let results = join_all(query_nodes.iter().map(|node| delegator_channels(ctx, node.id))).await;
    for (node, channels) in query_nodes.into_iter().zip(results) {
        // A node whose channels are unknown may hold some, and must not make the whole list fail.
        if !channels.is_ok_and(|channels| channels.is_empty()) {
            infos.push(node);
        }
    }
    Ok(json!({ "msg": "OK", "nodeInfos": infos.iter().map(nodes::to_json).collect::<Value>() }))
}

pub(super) async fn status(ctx: &RouteContext<'_>) -> RouteResult {
    if ctx.is_put()? {
        return set_status(ctx).await;
    }
    let id = ctx.integer("node_id")?;
    let suspended = list_workers(ctx).await?.iter().any(|worker| worker.server_id == id && is_suspended(worker));
    Ok(json!({ "node_id": id, "status": status_name(suspended) }))
}

/// Milvus freezes the node to move its channels away. Roost drains it, because here a frozen node keeps its channels.
async fn set_status(ctx: &RouteContext<'_>) -> RouteResult {
    let fields = ctx.json()?;
    let id = fields.id("node_id")?;
    let draining = fields.is_suspend()?;
    let workers = list_workers(ctx).await?;
    if !has_role(&workers, id, Role::StreamingNode) && !has_role(&workers, id, Role::QueryNode) {
        return Ok(ok_body());
    }
    let action = if draining { "suspend streaming node" } else { "activate streaming node" };
    let _: DrainResponse = ctx.caller.call(action, DRAIN, &DrainRequest { server_id: id, draining }).await?;
    if !draining && workers.iter().any(|worker| worker.server_id == id && worker.frozen) {
        let request = FreezeRequest { server_ids: vec![id], frozen: false };
        let _: FreezeResponse = ctx.caller.call(action, FREEZE, &request).await?;
    }
    Ok(ok_body())
}

/// Returns the pchannels of a streaming node, or the vchannels of a query node.
pub(super) async fn distribution(ctx: &RouteContext<'_>) -> RouteResult {
    let id = ctx.integer("node_id")?;
    let names: Vec<String> = if has_role(&list_workers(ctx).await?, id, Role::StreamingNode) {
        let all = list_channels(ctx, "get streaming node distribution").await?.channels;
        all.into_iter().filter(|channel| channel.server_id == id).map(|channel| channel.name).collect()
    } else {
        delegator_channels(ctx, id).await?
    };
    Ok(json!({ "channel_names": names, "sealed_segmentIDs": [] }))
}

/// Returns the vchannels whose delegator is on this query node.
async fn delegator_channels(ctx: &RouteContext<'_>, id: i64) -> Result<Vec<String>, RouteError> {
    Ok(nodes::fetch_distribution(ctx, id).await?.map(|reply| reply.channel_names).unwrap_or_default())
}

async fn list_workers(ctx: &RouteContext<'_>) -> Result<Vec<Worker>, RouteError> {
    let reply: ListResponse = ctx.caller.call("list streaming nodes", LIST_WORKERS, &ListRequest::default()).await?;
    Ok(reply.workers)
}

async fn list_channels(ctx: &RouteContext<'_>, action: &str) -> Result<ListChannelsResponse, RouteError> {
    ctx.caller.call(action, LIST_CHANNELS, &ListChannelsRequest {}).await
}

fn has_role(workers: &[Worker], id: i64, role: Role) -> bool {
    workers.iter().any(|worker| worker.server_id == id && worker.role() == role)
}

fn is_suspended(worker: &Worker) -> bool {
    worker.frozen || worker.draining
}
