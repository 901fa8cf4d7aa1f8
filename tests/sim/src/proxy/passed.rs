//! Calls that a proxy passes to the coordinator in another form.

use super::Proxy;
use super::collection::{Collection, accepted, failed, unserved};
use super::rows::{ImportTask, ImportTasks};
use crate::coordinator::ask;
use roost::pb::common::{KeyValuePair, Status};
use roost::pb::data::data_coord_client::DataCoordClient;
use roost::pb::internal::{ImportJobState, ListImportsRequestInternal};
use roost::pb::milvus::{ListImportTasksRequest, RunAnalyzerRequest, RunAnalyzerResponse};
use roost::pb::query::{self, query_coord_client::QueryCoordClient};

impl Proxy {
    /// Splits texts into words on a query node.
    pub(super) async fn analyze(&self, asked: &RunAnalyzerRequest) -> Result<RunAnalyzerResponse, Status> {
        let params = serde_json::from_str::<serde_json::Value>(&asked.analyzer_params).ok();
        let is_standard = asked.analyzer_params.is_empty() || params == Some(serde_json::json!({ "type": "standard" }));
        if !is_standard || !asked.collection_name.is_empty() || asked.with_detail || asked.with_hash {
            return Err(unserved("more than the words of the standard analyzer"));
        }
        let request = query::RunAnalyzerRequest { placeholder: asked.placeholder.clone(), ..Default::default() };
        ask!(self.world.coordinator, QueryCoordClient, run_analyzer, request).await.map_err(failed)
    }

    /// Lists imports in the form of Milvus' older API.
    pub(super) async fn imports(&self, database: &str, asked: &ListImportTasksRequest) -> Result<ImportTasks, Status> {
        let database = if asked.db_name.is_empty() { database } else { &asked.db_name };
        let collection_id = match asked.collection_name.as_str() {
            "" => 0,
            name => Collection::describe(&self.world, database, name).await?.id,
        };
        let request = ListImportsRequestInternal { collection_id, ..Default::default() };
        let jobs = ask!(self.world.coordinator, DataCoordClient, list_imports, request).await.map_err(failed)?;
        accepted(jobs.status.as_ref())?;
        let pair = |key: &str, value: String| KeyValuePair { key: key.to_owned(), value };
        let tasks =
            jobs.states().zip(&jobs.reasons).zip(&jobs.progresses).map(|((state, reason), percent)| ImportTask {
                status: jobs.status.clone(),
                state: older_state(state),
                infos: vec![pair("failed_reason", reason.clone()), pair("progress_percent", percent.to_string())],
            });
        Ok(ImportTasks { tasks: tasks.collect(), status: jobs.status.clone() })
    }
}

/// Returns the number of Milvus' `common.ImportState`.
fn older_state(state: ImportJobState) -> i32 {
    match state {
        ImportJobState::Pending => 0,
        ImportJobState::Importing => 2,
        ImportJobState::Completed => 6,
        _ => 1,
    }
}
