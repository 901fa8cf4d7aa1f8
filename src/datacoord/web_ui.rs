//! The JSON that DataCoord returns from GetMetrics for Milvus' web UI. In a task record, node 0 means unassigned,
//! `writes` tells an import task that writes segments from one that scans files.

use std::collections::BTreeMap;

use roost_cluster::call_error::CallError;
use roost_cluster::lookup::all_databases;
use roost_cluster::rpc::handler::CallContext;
use roost_milvus::inspect::system_info::SYSTEM_INFO;
use roost_milvus::inspect::webui::{MetricsQuery, ROWS_MAX, check_row_limit, format_ids, format_time, segment_json};
use roost_state_machine::pb::common::IndexState;
use roost_state_machine::pb::milvus::{GetMetricsRequest, GetMetricsResponse};
use roost_state_machine::pb::store::{self, ImportStage, TaskKind, WorkerRole};
use roost_state_machine::state::{View, physical_ms};
use serde_json::{Value, json};

use super::DataCoord;

type RowsResult = Result<Vec<Value>, CallError>;

impl DataCoord {
    pub async fn metrics(&self, ctx: &CallContext<GetMetricsRequest>) -> Result<GetMetricsResponse, CallError> {
        let request = MetricsQuery::parse(&ctx.message.request)?;
        let page = match (request.metric.as_str(), request.scope.as_str()) {
            (SYSTEM_INFO, _) => return self.quota_metrics(ctx).await,
            ("sync_tasks" | "channels", _) | ("segments", "dn") => {
                self.system.collect_worker_rows(WorkerRole::DataNode, &ctx.message.request).await?
            }
            _ => self.metastore.list(&ctx.call, move |view| render_page(view, &request)).await?,
        };
        Ok(self.system.reply("datacoord", &page))
    }
}

fn render_page(view: &View<'_>, request: &MetricsQuery) -> Result<Value, CallError> {
    Ok(match request.metric.as_str() {
        "dist" => json!({ "segments": each_collection(view, request, segments)? }),
        "segments" => each_collection(view, request, segments)?.into(),
        "index" => each_collection(view, request, indexes)?.into(),
        "compaction_tasks" => tasks(view, compaction_json)?.into(),
        "build_index_tasks" => tasks(view, index_build_json)?.into(),
        "import_tasks" => imports(view)?.into(),
        _ => return Err(request.unknown_metric().into()),
    })
}

fn each_collection(view: &View<'_>, request: &MetricsQuery, read: fn(&View<'_>, i64) -> RowsResult) -> RowsResult {
    if let Some(id) = request.collection {
        return read(view, id);
    }
    let mut rows = Vec::new();
    for database in all_databases(view)? {
        for id in view.collection_ids(database.id, None, usize::MAX)? {
            rows.extend(read(view, id)?);
            check_row_limit(rows.len())?;
        }
    }
    Ok(rows)
}

fn segments(view: &View<'_>, collection: i64) -> RowsResult {
    let rows = view.segments().by_collection(collection, None)?;
    let indexes = view.indexes(collection)?;
    check_row_limit(rows.len())?;
    let field = |builds: store::SegmentIndex| {
        let index =
            indexes.iter().find(|index| index.id == builds.index_id && builds.state() == IndexState::Finished)?;
        Some(json!({
            "field_id": index.field_id.to_string(),
            "index_id": index.id.to_string(),
            "build_id": builds.build_id.to_string(),
            "index_size": builds.disk_bytes.to_string(),
        }))
    };
    let entry = |row: &store::Segment| {
        let mut entry = segment_json(row);
        let builds = view.tasks().indexes(row.id)?;
        let fields: Vec<Value> = builds.into_iter().filter_map(field).collect();
        entry["is_indexed"] = (!fields.is_empty()).into();
        entry["index_fields"] = fields.into();
        Ok(entry)
    };
    rows.iter().map(entry).collect()
}

fn indexes(view: &View<'_>, collection: i64) -> RowsResult {
    let to_map =
        |props: Vec<store::Property>| props.into_iter().map(|prop| (prop.key, prop.value)).collect::<BTreeMap<_, _>>();
    let to_json = |index: store::Index| {
        json!({
            "collection_id": collection.to_string(),
            "field_id": index.field_id.to_string(),
            "index_id": index.id.to_string(),
            "name": index.name,
            "is_deleted": false,
            "create_time": format_time(physical_ms(index.created_ts)),
            "index_params": to_map(index.index_params),
            "is_auto_index": index.is_auto,
            "user_index_params": to_map(index.user_params),
        })
    };
    Ok(view.indexes(collection)?.into_iter().map(to_json).collect())
}

/// Returns the first queued tasks that `to_json` accepts. Scans the whole queue, since other kinds may come first.
fn tasks(view: &View<'_>, to_json: fn(store::Task) -> Option<Value>) -> RowsResult {
    let mut rows = Vec::new();
    for (_, id) in view.tasks().queue(None, usize::MAX)? {
        rows.extend(view.tasks().task(id)?.and_then(to_json));
        if rows.len() == ROWS_MAX {
            break;
        }
    }
    Ok(rows)
}

fn compaction_json(task: store::Task) -> Option<Value> {
    let (kind, inputs) = match task.kind() {
        TaskKind::Sort => ("SortCompaction", vec![task.segment_id]),
        TaskKind::L0Compaction => ("Level0DeleteCompaction", task.inputs),
        TaskKind::Merge => ("MixCompaction", task.inputs),
        TaskKind::Cluster => ("ClusteringCompaction", task.inputs),
        _ => return None,
    };
    Some(json!({
        "plan_id": task.id.to_string(),
        "collection_id": task.collection_id.to_string(),
        "type": kind,
        "state": if task.node == 0 { "pipelining" } else { "executing" },
        "start_time": format_time(task.assigned_ms),
        "input_segments": format_ids(&inputs),
        "node_id": task.node.to_string(),
    }))
}

fn index_build_json(task: store::Task) -> Option<Value> {
    (task.kind() == TaskKind::Index).then(|| {
        json!({
            "index_id": task.index_id.to_string(),
            "collection_id": task.collection_id.to_string(),
            "segment_id": task.segment_id.to_string(),
            "build_id": task.id.to_string(),
            "index_state": if task.node == 0 { "Unissued" } else { "InProgress" },
            "index_version": task.attempt.to_string(),
            "create_time": format_time(task.assigned_ms),
            "node_id": task.node.to_string(),
        })
    })
}

fn imports(view: &View<'_>) -> RowsResult {
    let mut rows = Vec::new();
    for job in view.imports().jobs(None, usize::MAX)? {
        for task in view.imports().tasks(job.id)? {
            let state = match task.node {
                _ if task.done => "Completed",
                _ if job.stage() == ImportStage::Failed => "Failed",
                0 => "Pending",
                _ => "InProgress",
            };
            rows.push(json!({
                "job_id": job.id.to_string(),
                "task_id": task.id.to_string(),
                "collection_id": job.collection_id.to_string(),
                "node_id": task.node.to_string(),
                "state": state,
                "reason": job.reason,
                "task_type": if task.writes { "ImportTask" } else { "PreImportTask" },
                "created_time": format_time(job.created_ms),
                "complete_time": format_time(task.done_ms),
            }));
        }
        check_row_limit(rows.len())?;
    }
    Ok(rows)
}
