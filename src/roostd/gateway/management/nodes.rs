//! Query nodes: their list, their state, and the segments and channels that they hold.

use roost_milvus::inspect::webui::format_ids;
use roost_state_machine::error::Rejection;
use roost_state_machine::pb::query::{
    CheckQueryNodeDistributionRequest, GetQueryNodeDistributionRequest, GetQueryNodeDistributionResponse,
    ListQueryNodeRequest, ListQueryNodeResponse, NodeInfo, ResumeNodeRequest, SuspendNodeRequest,
};
use serde_json::{Value, json};

use super::caller::check_status;
use super::{RouteContext, RouteError, RouteResult, status_name};

const LIST: &str = "/milvus.proto.query.QueryCoord/ListQueryNode";
const DISTRIBUTION: &str = "/milvus.proto.query.QueryCoord/GetQueryNodeDistribution";
const COMPARE: &str = "/milvus.proto.query.QueryCoord/CheckQueryNodeDistribution";
const SUSPEND: &str = "/milvus.proto.query.QueryCoord/SuspendNode";
const RESUME: &str = "/milvus.proto.query.QueryCoord/ResumeNode";
const FETCH_ACTION: &str = "get query node distribution";

pub(super) async fn fetch_all(ctx: &RouteContext<'_>) -> Result<Vec<NodeInfo>, RouteError> {
    let action = "list query node";
    let reply: ListQueryNodeResponse = ctx.caller.call(action, LIST, &ListQueryNodeRequest::default()).await?;
    check_status(action, reply.status.as_ref())?;
    Ok(reply.node_infos)
}

pub(super) fn to_json(node: &NodeInfo) -> Value {
    json!({ "ID": node.id, "address": node.address, "state": node.state })
}

pub(super) async fn list(ctx: &RouteContext<'_>) -> RouteResult {
    let nodes: Vec<Value> = fetch_all(ctx).await?.iter().map(to_json).collect();
    // Milvus leaves an empty list out.
    Ok(if nodes.is_empty() { json!({}) } else { json!({ "nodeInfos": nodes }) })
}

pub(super) async fn status(ctx: &RouteContext<'_>) -> RouteResult {
    if ctx.is_put()? {
        let fields = ctx.json()?;
        let id = fields.id("node_id")?;
        let suspend = fields.is_suspend()?;
        return set_suspended(ctx, id, suspend).await;
    }
    let id = ctx.integer("node_id")?;
    let node = fetch_all(ctx).await?.into_iter().find(|node| node.id == id);
    let node = node.ok_or_else(|| not_found("get node status", id))?;
    Ok(json!({ "node_id": id, "status": status_name(node.state == "suspended") }))
}

pub(super) async fn set_suspended_by_form(ctx: &RouteContext<'_>, suspend: bool) -> RouteResult {
    let id = ctx.integer("node_id")?;
    set_suspended(ctx, id, suspend).await
}

pub(super) async fn set_suspended(ctx: &RouteContext<'_>, node_id: i64, suspend: bool) -> RouteResult {
    if suspend {
        ctx.caller.execute("suspend node", SUSPEND, &SuspendNodeRequest { base: None, node_id }).await
    } else {
        ctx.caller.execute("resume node", RESUME, &ResumeNodeRequest { base: None, node_id }).await
    }
}

/// Returns `None` if there is no such query node.
pub(super) async fn fetch_distribution(
    ctx: &RouteContext<'_>,
    node_id: i64,
) -> Result<Option<GetQueryNodeDistributionResponse>, RouteError> {
    let request = GetQueryNodeDistributionRequest { base: None, node_id };
    let reply: GetQueryNodeDistributionResponse = ctx.caller.call(FETCH_ACTION, DISTRIBUTION, &request).await?;
    let not_found_code = Rejection::NodeNotFound { node: node_id }.code();
    if reply.status.as_ref().is_some_and(|status| status.code == not_found_code) {
        return Ok(None);
    }
    check_status(FETCH_ACTION, reply.status.as_ref())?;
    Ok(Some(reply))
}

/// Segment ids are returned as strings, because JavaScript numbers cannot hold 64-bit integers.
pub(super) async fn distribution(ctx: &RouteContext<'_>) -> RouteResult {
    let id = ctx.integer("node_id")?;
    let reply = fetch_distribution(ctx, id).await?.ok_or_else(|| not_found(FETCH_ACTION, id))?;
    Ok(json!({ "channel_names": reply.channel_names, "sealed_segmentIDs": format_ids(&reply.sealed_segment_i_ds) }))
}

/// Fails unless the target node holds everything that the source node does.
pub(super) async fn compare(ctx: &RouteContext<'_>) -> RouteResult {
    let request = CheckQueryNodeDistributionRequest {
        base: None,
        source_node_id: ctx.integer("source_node_id")?,
        target_node_id: ctx.integer("target_node_id")?,
    };
    ctx.caller.execute("check whether query node has same distribution", COMPARE, &request).await
}

fn not_found(action: &str, node: i64) -> RouteError {
    RouteError::call_failed(action, &Rejection::NodeNotFound { node }.reason())
}
