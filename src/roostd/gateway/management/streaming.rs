//! Streaming nodes and their channels. As in Milvus, a query node that holds channels counts as one of them, and a node
//! that has left is active and holds nothing, so that a script which empties it comes to an end.

use futures::future::join_all;
use prost_types::FieldMask;
use roost_core::pb::query::NodeInfo;
use roost_core::pb::roost_streaming::{ListChannelsRequest, ListChannelsResponse};
use roost_core::pb::session::{
    DrainRequest, DrainResponse, FreezeRequest, FreezeResponse, ListRequest, ListResponse, Role, Worker,
};
use roost_core::pb::streaming::{
    UpdateWalBalancePolicyRequest, UpdateWalBalancePolicyResponse, WalBalancePolicyConfig,
};
use serde_json::{Value, json};

use super::{Answer, Asked, Failure, done, nodes, state};

const LIST_WORKERS: &str = "/roost.session.v1.Session/List";
const DRAIN: &str = "/roost.session.v1.Session/Drain";
const FREEZE: &str = "/roost.session.v1.Session/Freeze";
const LIST_CHANNELS: &str = "/roost.streaming.v1.Streaming/ListChannels";
const UPDATE_POLICY: &str = "/milvus.proto.streaming.StreamingCoordAssignmentService/UpdateWALBalancePolicy";

pub(super) async fn balance(asked: &Asked<'_>) -> Answer {
    if !asked.is_change()? {
        let is_active = channels(asked, "get balance status").await?.allow_rebalance;
        // The word is "activate" in Milvus, on this route alone.
        return Ok(json!({ "msg": "OK", "status": if is_active { "activate" } else { "suspended" } }));
    }
    let suspends = asked.json()?.suspends()?;
    let request = UpdateWalBalancePolicyRequest {
        config: Some(WalBalancePolicyConfig { allow_rebalance: !suspends }),
        update_mask: Some(FieldMask { paths: vec!["config.allow_rebalance".to_owned()] }),
        nodes: None,
    };
    let action = if suspends { "suspend balance" } else { "resume balance" };
    let _: UpdateWalBalancePolicyResponse = asked.caller.call(action, UPDATE_POLICY, &request).await?;
    Ok(done())
}

pub(super) async fn list(asked: &Asked<'_>) -> Answer {
    let mut listed = Vec::new();
    for worker in workers(asked).await?.into_iter().filter(|worker| worker.role() == Role::StreamingNode) {
        let state = state(is_suspended(&worker)).to_owned();
        listed.push(NodeInfo { id: worker.server_id, address: worker.address, state });
    }
    let mut others = nodes::all(asked).await?;
    others.retain(|node| !listed.iter().any(|known| known.id == node.id));
    // Each node that has not reported is awaited, so all are asked at once.
    let held = join_all(others.iter().map(|node| delegated(asked, node.id))).await;
    for (node, channels) in others.into_iter().zip(held) {
        // A node whose channels are unknown may hold some, and must not make the whole list fail.
        if !channels.is_ok_and(|channels| channels.is_empty()) {
            listed.push(node);
        }
    }
    Ok(json!({ "msg": "OK", "nodeInfos": listed.iter().map(nodes::shown).collect::<Value>() }))
}

pub(super) async fn status(asked: &Asked<'_>) -> Answer {
    if asked.is_change()? {
        return set(asked).await;
    }
    let id = asked.integer("node_id")?;
    let suspended = workers(asked).await?.iter().any(|worker| worker.server_id == id && is_suspended(worker));
    Ok(json!({ "node_id": id, "status": state(suspended) }))
}

/// Milvus freezes the node, which takes its channels away. In Roost that is a drain: a frozen node keeps them.
async fn set(asked: &Asked<'_>) -> Answer {
    let fields = asked.json()?;
    let id = fields.id("node_id")?;
    let draining = fields.suspends()?;
    let workers = workers(asked).await?;
    if !has_role(&workers, id, Role::StreamingNode) && !has_role(&workers, id, Role::QueryNode) {
        return Ok(done());
    }
    let action = if draining { "suspend streaming node" } else { "activate streaming node" };
    let _: DrainResponse = asked.caller.call(action, DRAIN, &DrainRequest { server_id: id, draining }).await?;
    if !draining && workers.iter().any(|worker| worker.server_id == id && worker.frozen) {
        let request = FreezeRequest { server_ids: vec![id], frozen: false };
        let _: FreezeResponse = asked.caller.call(action, FREEZE, &request).await?;
    }
    Ok(done())
}

/// Returns the pchannels of a streaming node, or the vchannels of a query node.
pub(super) async fn distribution(asked: &Asked<'_>) -> Answer {
    let id = asked.integer("node_id")?;
    let names: Vec<String> = if has_role(&workers(asked).await?, id, Role::StreamingNode) {
        let all = channels(asked, "get streaming node distribution").await?.channels;
        all.into_iter().filter(|channel| channel.server_id == id).map(|channel| channel.name).collect()
    } else {
        delegated(asked, id).await?
    };
    Ok(json!({ "channel_names": names, "sealed_segmentIDs": [] }))
}

/// Returns the vchannels whose delegator is on this query node.
async fn delegated(asked: &Asked<'_>, id: i64) -> Result<Vec<String>, Failure> {
    Ok(nodes::held(asked, id).await?.map(|held| held.channel_names).unwrap_or_default())
}

async fn workers(asked: &Asked<'_>) -> Result<Vec<Worker>, Failure> {
    let listed: ListResponse = asked.caller.call("list streaming nodes", LIST_WORKERS, &ListRequest::default()).await?;
    Ok(listed.workers)
}

async fn channels(asked: &Asked<'_>, action: &str) -> Result<ListChannelsResponse, Failure> {
    asked.caller.call(action, LIST_CHANNELS, &ListChannelsRequest {}).await
}

fn has_role(workers: &[Worker], id: i64, role: Role) -> bool {
    workers.iter().any(|worker| worker.server_id == id && worker.role() == role)
}

fn is_suspended(worker: &Worker) -> bool {
    worker.frozen || worker.draining
}
