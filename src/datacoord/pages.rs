//! DataCoord's answers for Milvus' web pages.

use std::collections::BTreeMap;

use roost_core::admin::operations::SYSTEM_INFO;
use roost_core::admin::pages::{PageRequest, ROWS_MAX, bounded, segment, texts, time};
use roost_core::cluster::call_error::CallError;
use roost_core::cluster::lookup::all_databases;
use roost_core::pb::common::IndexState;
use roost_core::pb::milvus::{GetMetricsRequest, GetMetricsResponse};
use roost_core::pb::store::{self, ImportStage, TaskKind, WorkerRole};
use roost_core::rpc::handler::CallContext;
use roost_core::state::{View, physical_ms};
use serde_json::{Value, json};

use super::DataCoord;

type Rows = Result<Vec<Value>, CallError>;

impl DataCoord {
    /// Answers GetMetrics.
    pub async fn metrics(&self, asked: &CallContext<GetMetricsRequest>) -> Result<GetMetricsResponse, CallError> {
        let request = PageRequest::parse(&asked.message.request)?;
        let page = match (request.metric.as_str(), request.place.as_str()) {
            (SYSTEM_INFO, _) => return self.sizes(asked).await,
            ("sync_tasks" | "channels", _) | ("segments", "dn") => {
                self.operations.rows_of_workers(WorkerRole::DataNode, &asked.message.request).await?
            }
            _ => self.metastore.list(&asked.call, move |view| page(view, &request)).await?,
        };
        Ok(self.operations.reply("datacoord", &page))
    }
}

fn page(view: &View<'_>, request: &PageRequest) -> Result<Value, CallError> {
    Ok(match request.metric.as_str() {
        "dist" => json!({ "segments": each_collection(view, request, segments)? }),
        "segments" => each_collection(view, request, segments)?.into(),
        "index" => each_collection(view, request, indexes)?.into(),
        "compaction_tasks" => tasks(view, compaction)?.into(),
        "build_index_tasks" => tasks(view, build)?.into(),
        "import_tasks" => imports(view)?.into(),
        _ => return Err(request.unknown().into()),
    })
}

fn each_collection(view: &View<'_>, request: &PageRequest, read: fn(&View<'_>, i64) -> Rows) -> Rows {
    if let Some(id) = request.collection {
        return read(view, id);
    }
    let mut rows = Vec::new();
    for database in all_databases(view)? {
        for id in view.collection_ids(database.id, None, usize::MAX)? {
            rows.extend(read(view, id)?);
            bounded(rows.len())?;
        }
    }
    Ok(rows)
}

fn segments(view: &View<'_>, collection: i64) -> Rows {
    let (rows, indexes) = (view.segments().of_collection(collection, None)?, view.indexes(collection)?);
    bounded(rows.len())?;
    let field = |built: store::SegmentIndex| {
        let index = indexes.iter().find(|index| index.id == built.index_id && built.state() == IndexState::Finished)?;
        Some(json!({
            "field_id": index.field_id.to_string(),
            "index_id": index.id.to_string(),
            "build_id": built.build_id.to_string(),
            "index_size": built.disk_bytes.to_string(),
        }))
    };
    let shown = |row: &store::Segment| {
        let (mut shown, built) = (segment(row), view.tasks().indexes(row.id)?);
        let fields: Vec<Value> = built.into_iter().filter_map(field).collect();
        shown["is_indexed"] = (!fields.is_empty()).into();
        shown["index_fields"] = fields.into();
        Ok(shown)
    };
    rows.iter().map(shown).collect()
}

fn indexes(view: &View<'_>, collection: i64) -> Rows {
    let map = |all: Vec<store::Property>| all.into_iter().map(|one| (one.key, one.value)).collect::<BTreeMap<_, _>>();
    let shown = |index: store::Index| {
        json!({
            "collection_id": collection.to_string(),
            "field_id": index.field_id.to_string(),
            "index_id": index.id.to_string(),
            "name": index.name,
            "is_deleted": false,
            "create_time": time(physical_ms(index.created_ts)),
            "index_params": map(index.index_params),
            "is_auto_index": index.is_auto,
            "user_index_params": map(index.user_params),
        })
    };
    Ok(view.indexes(collection)?.into_iter().map(shown).collect())
}

/// Returns the first tasks of one kind that have not ended. Any number of others may come before them.
fn tasks(view: &View<'_>, shown: fn(store::Task) -> Option<Value>) -> Rows {
    let mut rows = Vec::new();
    for (_, id) in view.tasks().queue(None, usize::MAX)? {
        rows.extend(view.tasks().task(id)?.and_then(shown));
        if rows.len() == ROWS_MAX {
            break;
        }
    }
    Ok(rows)
}

fn compaction(task: store::Task) -> Option<Value> {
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
        "start_time": time(task.given_ms),
        "input_segments": texts(&inputs),
        "node_id": task.node.to_string(),
    }))
}

fn build(task: store::Task) -> Option<Value> {
    (task.kind() == TaskKind::Index).then(|| {
        json!({
            "index_id": task.index_id.to_string(),
            "collection_id": task.collection_id.to_string(),
            "segment_id": task.segment_id.to_string(),
            "build_id": task.id.to_string(),
            "index_state": if task.node == 0 { "Unissued" } else { "InProgress" },
            "index_version": task.attempt.to_string(),
            "create_time": time(task.given_ms),
            "node_id": task.node.to_string(),
        })
    })
}

fn imports(view: &View<'_>) -> Rows {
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
                "created_time": time(job.created_ms),
                "complete_time": time(task.done_ms),
            }));
        }
        bounded(rows.len())?;
    }
    Ok(rows)
}
