//! Builds the JSON that QueryCoord returns from GetMetrics for the Milvus web UI.

use std::io;

use roost_cluster::call_error::CallError;
use roost_cluster::rpc::handler::CallContext;
use roost_milvus::inspect::system_info::SYSTEM_INFO;
use roost_milvus::inspect::webui::{MetricsQuery, ROWS_MAX, check_row_limit, format_ids, segment_json};
use roost_state_machine::pb::milvus::{GetMetricsRequest, GetMetricsResponse};
use roost_state_machine::pb::store::{self, WorkerRole};
use roost_state_machine::state::View;
use serde_json::{Value, json};

use super::QueryCoord;
use super::replicas::replica_members;
use super::serving::{Action, ServingCache, live_nodes};

impl QueryCoord {
    /// Handles GetMetrics. Every metric except `system_info` needs the leader, which is the node that proxies call.
    pub async fn metrics(&self, request: &CallContext<GetMetricsRequest>) -> Result<GetMetricsResponse, CallError> {
        let query = MetricsQuery::parse(&request.message.request)?;
        let cache = self.serving.cache.clone();
        // Fail on a follower, which would wrongly report that nothing is loaded.
        if query.metric != SYSTEM_INFO {
            self.serving.with_state(|_| ()).await?;
        }
        let page = match (query.metric.as_str(), query.scope.as_str()) {
            (SYSTEM_INFO, _) => self.system_info.query_topology().await?,
            ("tasks_all", _) => {
                self.serving.with_state(|state| state.actions(ROWS_MAX)).await?.iter().map(task_json).collect()
            }
            ("channels", _) | ("segments", "" | "qn") => {
                self.system_info.collect_worker_rows(WorkerRole::QueryNode, &request.message.request).await?
            }
            _ => self.metastore.list(&request.call, move |view| build_page(view, &cache, &query)).await?,
        };
        Ok(self.system_info.reply("querycoord", &page))
    }
}

fn build_page(view: &View<'_>, cache: &ServingCache, request: &MetricsQuery) -> Result<Value, CallError> {
    let mut loads = view.loads(None, usize::MAX)?;
    loads.retain(|load| request.collection.is_none_or(|id| id == load.collection_id));
    match request.metric.as_str() {
        "dist" => distribution_json(view, cache, &loads),
        "segments" => Ok(distribution_json(view, cache, &loads)?["segments"].take()),
        "qc_target" => targets_json(view, cache, &loads),
        "replica" => Ok(replicas_json(view, &loads)?),
        "resource_group" => Ok(view.resource_groups()?.values().map(group).collect()),
        _ => Err(request.unknown_metric().into()),
    }
}

fn loaded_segment_json(view: &View<'_>, id: i64, node: i64) -> io::Result<Value> {
    let mut value = segment_json(&view.segments().get(id)?.unwrap_or(store::Segment { id, ..Default::default() }));
    value["node_id"] = node.into();
    Ok(value)
}

fn distribution_json(view: &View<'_>, cache: &ServingCache, loads: &[store::Load]) -> Result<Value, CallError> {
    check_row_limit(loads.iter().map(|load| cache.dist(load.collection_id).copies.len()).sum())?;
    let mut segments = Vec::new();
    let mut channels = Vec::new();
    let mut views = Vec::new();
    for load in loads {
        let dist = cache.dist(load.collection_id);
        let id = load.collection_id.to_string();
        for copy in &dist.copies {
            segments.push(loaded_segment_json(view, copy.segment, copy.node)?);
        }
        for d in &dist.delegators {
            let node = d.node;
            let name = &*d.channel;
            let version = d.shard.version.to_string();
            let route = |(segment, node): (&i64, &i64)| json!({ "segment_id": segment.to_string(), "node_id": node });
            channels.push(json!({ "node_id": node, "version": version, "collection_id": id, "channel_name": name }));
            views.push(json!({
                "leader_id": node.to_string(),
                "collection_id": id,
                "node_id": node,
                "channel": name,
                "version": version,
                "sealed_segments": d.shard.routes.iter().map(route).collect::<Value>(),
                "growing_segments": d.shard.growing.iter().map(|id| route((id, &node))).collect::<Value>(),
                "target_version": d.shard.target.to_string(),
                "unserviceable_error": if d.shard.serviceable { "" } else { "the delegator lacks data" },
            }));
        }
    }
    Ok(json!({ "segments": segments, "dm_channels": channels, "leader_views": views }))
}

fn targets_json(view: &View<'_>, cache: &ServingCache, loads: &[store::Load]) -> Result<Value, CallError> {
    let targets: Vec<_> =
        loads.iter().filter_map(|load| Some((load.collection_id, cache.target(load.collection_id)?))).collect();
    check_row_limit(
        targets.iter().flat_map(|(_, target)| target.channels.values()).map(|channel| channel.sealed.len()).sum(),
    )?;
    let mut items = Vec::new();
    for (id, target) in targets {
        let ids = target.channels.values().flat_map(|channel| channel.sealed.keys());
        let segments = ids.map(|id| loaded_segment_json(view, *id, 0)).collect::<io::Result<Value>>()?;
        let channels = target.channels.values().map(|channel| {
            json!({
                "collection_id": id.to_string(),
                "channel_name": channel.info.channel_name,
                "unflushed_segment_ids": format_ids(&channel.info.unflushed_segment_ids),
                "flushed_segment_ids": format_ids(&channel.info.flushed_segment_ids),
                "dropped_segment_ids": format_ids(&channel.info.dropped_segment_ids),
                "level_zero_segment_ids": format_ids(&channel.info.level_zero_segment_ids),
            })
        });
        let channels: Value = channels.collect();
        items.push(json!({ "collection_id": id.to_string(), "segments": segments, "dm_channels": channels }));
    }
    Ok(items.into())
}

fn replicas_json(view: &View<'_>, loads: &[store::Load]) -> io::Result<Value> {
    let nodes = live_nodes(view.workers()?);
    let groups = view.resource_groups()?;
    let mut items = Vec::new();
    for load in loads {
        let serving = view.serving(load.collection_id)?;
        let row = view.collection_by_id(load.collection_id)?;
        for replica in &load.replicas {
            let (workers, _) = replica_members(load, replica, &serving, &groups, &nodes);
            let is_leaving = |id: &i64| nodes.get(id).is_some_and(|node| node.draining);
            let (leaving, staying): (Vec<i64>, Vec<i64>) = workers.into_iter().partition(is_leaving);
            items.push(json!({
                "ID": replica.id.to_string(),
                "collectionID": load.collection_id.to_string(),
                "database_id": row.as_ref().map_or(0, |row| row.database_id).to_string(),
                "rw_nodes": staying,
                "ro_nodes": leaving,
                "resource_group": replica.resource_group,
            }));
        }
    }
    Ok(items.into())
}

fn group(group: &store::ResourceGroup) -> Value {
    let config = json!({ "requests": { "node_num": group.requests }, "limits": { "node_num": group.limits } });
    json!({ "name": group.name, "nodes": group.nodes, "cfg": config })
}

fn task_json((collection, action, sent): &(i64, Action, bool)) -> Value {
    let kind = match action {
        Action::Watch { .. } | Action::Load { .. } => "Grow",
        Action::Sync { .. } | Action::Route { .. } | Action::LoadPart { .. } => "Update",
        Action::PartitionStatistics { .. } | Action::DefineIndex { .. } => "Update",
        Action::DropIndexes { .. } => "DropIndex",
        Action::Unwatch { .. } | Action::Unroute { .. } | Action::Release { .. } | Action::ReleaseGrowing { .. } => {
            "Reduce"
        }
    };
    json!({
        "task_name": action.to_string(),
        "collection_id": collection.to_string(),
        "task_type": kind,
        "task_status": if *sent { "started" } else { "created" },
        "actions": [action.to_string()],
    })
}
