//! Query nodes: their list, their state, and the segments and channels that they hold.

use roost_core::admin::pages::texts;
use roost_core::error::Rejection;
use roost_core::pb::query::{
    CheckQueryNodeDistributionRequest, GetQueryNodeDistributionRequest, GetQueryNodeDistributionResponse,
    ListQueryNodeRequest, ListQueryNodeResponse, NodeInfo, ResumeNodeRequest, SuspendNodeRequest,
};
use serde_json::{Value, json};

use super::caller::checked;
use super::{Answer, Asked, Failure, state};

const LIST: &str = "/milvus.proto.query.QueryCoord/ListQueryNode";
const DISTRIBUTION: &str = "/milvus.proto.query.QueryCoord/GetQueryNodeDistribution";
const COMPARE: &str = "/milvus.proto.query.QueryCoord/CheckQueryNodeDistribution";
const SUSPEND: &str = "/milvus.proto.query.QueryCoord/SuspendNode";
const RESUME: &str = "/milvus.proto.query.QueryCoord/ResumeNode";
const GET_DISTRIBUTION: &str = "get query node distribution";

pub(super) async fn all(asked: &Asked<'_>) -> Result<Vec<NodeInfo>, Failure> {
    let action = "list query node";
    let reply: ListQueryNodeResponse = asked.caller.call(action, LIST, &ListQueryNodeRequest::default()).await?;
    checked(action, reply.status.as_ref())?;
    Ok(reply.node_infos)
}

pub(super) fn shown(node: &NodeInfo) -> Value {
    json!({ "ID": node.id, "address": node.address, "state": node.state })
}

pub(super) async fn list(asked: &Asked<'_>) -> Answer {
    let nodes: Vec<Value> = all(asked).await?.iter().map(shown).collect();
    // Milvus leaves an empty list out.
    Ok(if nodes.is_empty() { json!({}) } else { json!({ "nodeInfos": nodes }) })
}

pub(super) async fn status(asked: &Asked<'_>) -> Answer {
    if asked.is_change()? {
        let fields = asked.json()?;
        let id = fields.id("node_id")?;
        let suspends = fields.suspends()?;
        return set(asked, id, suspends).await;
    }
    let id = asked.integer("node_id")?;
    let node = all(asked).await?.into_iter().find(|node| node.id == id);
    let node = node.ok_or_else(|| not_found("get node status", id))?;
    Ok(json!({ "node_id": id, "status": state(node.state == "suspended") }))
}

pub(super) async fn set_by_form(asked: &Asked<'_>, suspends: bool) -> Answer {
    let id = asked.integer("node_id")?;
    set(asked, id, suspends).await
}

pub(super) async fn set(asked: &Asked<'_>, node_id: i64, suspends: bool) -> Answer {
    if suspends {
        asked.caller.execute("suspend node", SUSPEND, &SuspendNodeRequest { base: None, node_id }).await
    } else {
        asked.caller.execute("resume node", RESUME, &ResumeNodeRequest { base: None, node_id }).await
    }
}

/// Returns `None` if there is no such query node.
pub(super) async fn held(asked: &Asked<'_>, node_id: i64) -> Result<Option<GetQueryNodeDistributionResponse>, Failure> {
    let request = GetQueryNodeDistributionRequest { base: None, node_id };
    let reply: GetQueryNodeDistributionResponse = asked.caller.call(GET_DISTRIBUTION, DISTRIBUTION, &request).await?;
    let missing = Rejection::NodeNotFound { node: node_id }.code();
    if reply.status.as_ref().is_some_and(|status| status.code == missing) {
        return Ok(None);
    }
    checked(GET_DISTRIBUTION, reply.status.as_ref())?;
    Ok(Some(reply))
}

/// The ids of segments are texts, because JavaScript's numbers are too short for them.
pub(super) async fn distribution(asked: &Asked<'_>) -> Answer {
    let id = asked.integer("node_id")?;
    let held = held(asked, id).await?.ok_or_else(|| not_found(GET_DISTRIBUTION, id))?;
    Ok(json!({ "channel_names": held.channel_names, "sealed_segmentIDs": texts(&held.sealed_segment_i_ds) }))
}

/// Fails unless the target node holds everything that the source node does.
pub(super) async fn compare(asked: &Asked<'_>) -> Answer {
    let request = CheckQueryNodeDistributionRequest {
        base: None,
        source_node_id: asked.integer("source_node_id")?,
        target_node_id: asked.integer("target_node_id")?,
    };
    asked.caller.execute("check whether query node has same distribution", COMPARE, &request).await
}

fn not_found(action: &str, node: i64) -> Failure {
    Failure::of_call(action, &Rejection::NodeNotFound { node }.reason())
}
