//! QueryCoord's answers for Milvus' web pages.

use std::io;

use roost_core::admin::operations::SYSTEM_INFO;
use roost_core::admin::pages::{PageRequest, ROWS_MAX, bounded, segment, texts};
use roost_core::cluster::call_error::CallError;
use roost_core::pb::milvus::{GetMetricsRequest, GetMetricsResponse};
use roost_core::pb::store::{self, WorkerRole};
use roost_core::rpc::handler::CallContext;
use roost_core::state::View;
use serde_json::{Value, json};

use super::QueryCoord;
use super::replicas::members;
use super::serving::{Order, ServingStatus, live};

impl QueryCoord {
    /// Answers GetMetrics. All but `system_info` needs the leader, which is the node that proxies call.
    pub async fn metrics(&self, asked: &CallContext<GetMetricsRequest>) -> Result<GetMetricsResponse, CallError> {
        let (request, board) = (PageRequest::parse(&asked.message.request)?, self.serving.board.clone());
        // Other nodes would answer that nothing is loaded.
        if request.metric != SYSTEM_INFO {
            self.serving.ask(|_| ()).await?;
        }
        let page = match (request.metric.as_str(), request.place.as_str()) {
            (SYSTEM_INFO, _) => self.operations.query_topology().await?,
            ("tasks_all", _) => self.serving.ask(|state| state.orders(ROWS_MAX)).await?.iter().map(task).collect(),
            ("channels", _) | ("segments", "" | "qn") => {
                self.operations.rows_of_workers(WorkerRole::QueryNode, &asked.message.request).await?
            }
            _ => self.metastore.list(&asked.call, move |view| page(view, &board, &request)).await?,
        };
        Ok(self.operations.reply("querycoord", &page))
    }
}

fn page(view: &View<'_>, board: &ServingStatus, request: &PageRequest) -> Result<Value, CallError> {
    let mut loads = view.loads(None, usize::MAX)?;
    loads.retain(|load| request.collection.is_none_or(|id| id == load.collection_id));
    match request.metric.as_str() {
        "dist" => distribution(view, board, &loads),
        "segments" => Ok(distribution(view, board, &loads)?["segments"].take()),
        "qc_target" => targets(view, board, &loads),
        "replica" => Ok(replicas(view, &loads)?),
        "resource_group" => Ok(view.resource_groups()?.values().map(group).collect()),
        _ => Err(request.unknown().into()),
    }
}

fn segment_on(view: &View<'_>, id: i64, node: i64) -> io::Result<Value> {
    let mut shown = segment(&view.segments().get(id)?.unwrap_or(store::Segment { id, ..Default::default() }));
    shown["node_id"] = node.into();
    Ok(shown)
}

fn distribution(view: &View<'_>, board: &ServingStatus, loads: &[store::Load]) -> Result<Value, CallError> {
    bounded(loads.iter().map(|load| board.of(load.collection_id).copies.len()).sum())?;
    let (mut segments, mut channels, mut views) = (Vec::new(), Vec::new(), Vec::new());
    for load in loads {
        let (distribution, id) = (board.of(load.collection_id), load.collection_id.to_string());
        for copy in &distribution.copies {
            segments.push(segment_on(view, copy.segment, copy.node)?);
        }
        for one in &distribution.delegators {
            let (node, name, version) = (one.node, &*one.channel, one.shard.version.to_string());
            let route = |(segment, node): (&i64, &i64)| json!({ "segment_id": segment.to_string(), "node_id": node });
            channels.push(json!({ "node_id": node, "version": version, "collection_id": id, "channel_name": name }));
            views.push(json!({
                "leader_id": node.to_string(),
                "collection_id": id,
                "node_id": node,
                "channel": name,
                "version": version,
                "sealed_segments": one.shard.routes.iter().map(route).collect::<Value>(),
                "growing_segments": one.shard.growing.iter().map(|id| route((id, &node))).collect::<Value>(),
                "target_version": one.shard.target.to_string(),
                "unserviceable_error": if one.shard.serviceable { "" } else { "the delegator lacks data" },
            }));
        }
    }
    Ok(json!({ "segments": segments, "dm_channels": channels, "leader_views": views }))
}

fn targets(view: &View<'_>, board: &ServingStatus, loads: &[store::Load]) -> Result<Value, CallError> {
    let all: Vec<_> =
        loads.iter().filter_map(|load| Some((load.collection_id, board.target(load.collection_id)?))).collect();
    bounded(all.iter().flat_map(|(_, target)| target.channels.values()).map(|channel| channel.sealed.len()).sum())?;
    let mut shown = Vec::new();
    for (id, target) in all {
        let ids = target.channels.values().flat_map(|channel| channel.sealed.keys());
        let segments = ids.map(|id| segment_on(view, *id, 0)).collect::<io::Result<Value>>()?;
        let channels = target.channels.values().map(|channel| {
            json!({
                "collection_id": id.to_string(),
                "channel_name": channel.info.channel_name,
                "unflushed_segment_ids": texts(&channel.info.unflushed_segment_ids),
                "flushed_segment_ids": texts(&channel.info.flushed_segment_ids),
                "dropped_segment_ids": texts(&channel.info.dropped_segment_ids),
                "level_zero_segment_ids": texts(&channel.info.level_zero_segment_ids),
            })
        });
        let channels: Value = channels.collect();
        shown.push(json!({ "collection_id": id.to_string(), "segments": segments, "dm_channels": channels }));
    }
    Ok(shown.into())
}

fn replicas(view: &View<'_>, loads: &[store::Load]) -> io::Result<Value> {
    let (nodes, groups, mut shown) = (live(view.workers()?), view.resource_groups()?, Vec::new());
    for load in loads {
        let (served, row) = (view.serving(load.collection_id)?, view.collection_by_id(load.collection_id)?);
        for replica in &load.replicas {
            let (workers, _) = members(load, replica, &served, &groups, &nodes);
            let is_leaving = |id: &i64| nodes.get(id).is_some_and(|node| node.draining);
            let (leaving, staying): (Vec<i64>, Vec<i64>) = workers.into_iter().partition(is_leaving);
            shown.push(json!({
                "ID": replica.id.to_string(),
                "collectionID": load.collection_id.to_string(),
                "database_id": row.as_ref().map_or(0, |row| row.database_id).to_string(),
                "rw_nodes": staying,
                "ro_nodes": leaving,
                "resource_group": replica.resource_group,
            }));
        }
    }
    Ok(shown.into())
}

fn group(group: &store::ResourceGroup) -> Value {
    let config = json!({ "requests": { "node_num": group.requests }, "limits": { "node_num": group.limits } });
    json!({ "name": group.name, "nodes": group.nodes, "cfg": config })
}

fn task((collection, order, sent): &(i64, Order, bool)) -> Value {
    let kind = match order {
        Order::Watch { .. } | Order::Load { .. } => "Grow",
        Order::Sync { .. } | Order::Route { .. } | Order::Complete { .. } => "Update",
        Order::PartitionStatistics { .. } | Order::Define { .. } => "Update",
        Order::DropIndexes { .. } => "DropIndex",
        Order::Unwatch { .. } | Order::Unroute { .. } | Order::Release { .. } | Order::ReleaseGrowing { .. } => {
            "Reduce"
        }
    };
    json!({
        "task_name": order.to_string(),
        "collection_id": collection.to_string(),
        "task_type": kind,
        "task_status": if *sent { "started" } else { "created" },
        "actions": [order.to_string()],
    })
}
