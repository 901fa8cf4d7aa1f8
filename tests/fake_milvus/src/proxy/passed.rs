//! Calls that a proxy passes to the coordinator in another form.

use prost::Message;

use super::Proxy;
use super::collection::{Collection, accepted, failed, unserved};
use super::rows::{ImportFiles, ImportStarted, ImportTask, ImportTaskId, ImportTasks};
use super::search::invalid;
use crate::coordinator::ask;
use roost_core::error::ok_status;
use roost_core::pb::common::{KeyValuePair, Status};
use roost_core::pb::data::data_coord_client::DataCoordClient;
use roost_core::pb::internal::{
    GetImportProgressRequest, ImportFile, ImportJobState, ImportRequestInternal, ListImportsRequestInternal, RateType,
};
use roost_core::pb::milvus::{ListImportTasksRequest, RunAnalyzerRequest, RunAnalyzerResponse};
use roost_core::pb::query::{self, query_coord_client::QueryCoordClient};
use roost_core::pb::schema::DataType;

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
            name => Collection::describe(&self.world, &self.caches, database, name).await?.id,
        };
        let request = ListImportsRequestInternal { collection_id, ..Default::default() };
        let jobs = ask!(self.world.coordinator, DataCoordClient, list_imports, request).await.map_err(failed)?;
        accepted(jobs.status.as_ref())?;
        let listed = jobs.states().zip(&jobs.reasons).zip(&jobs.progresses);
        let tasks = listed.map(|((state, reason), percent)| older_task(state, reason, *percent));
        Ok(ImportTasks { tasks: tasks.collect(), status: jobs.status.clone() })
    }

    /// Starts an import of Milvus' older API. All its files together are one file of the newer one.
    pub(super) async fn import(&self, database: &str, sent: &ImportFiles) -> Result<ImportStarted, Status> {
        let collection = self.collection(&sent.db_name, database, &sent.collection_name).await?;
        // The simulated files of an import stand for ranges of integers.
        if collection.primary.data_type() != DataType::Int64 {
            return Err(unserved("imports into collections with VARCHAR keys"));
        }
        let partition_id = collection.partition(&sent.partition_name)?;
        self.rates.admit(RateType::DmlBulkLoad, &collection, partition_id, sent.encoded_len())?;
        let request = ImportRequestInternal {
            collection_id: collection.id,
            collection_name: collection.name.clone(),
            partition_i_ds: vec![partition_id],
            channel_names: collection.channels.clone(),
            schema: Some(collection.schema.clone()),
            files: vec![ImportFile { id: 0, paths: sent.files.clone() }],
            options: sent.options.clone(),
            ..Default::default()
        };
        let started = ask!(self.world.coordinator, DataCoordClient, import_v2, request).await.map_err(failed)?;
        accepted(started.status.as_ref())?;
        let job = started.job_id.parse().map_err(|_| invalid("the id of the job is no number"))?;
        Ok(ImportStarted { status: started.status, tasks: vec![job] })
    }

    pub(super) async fn import_state(&self, asked: &ImportTaskId) -> Result<ImportTask, Status> {
        let request = GetImportProgressRequest { job_id: asked.task.to_string(), ..Default::default() };
        let job = ask!(self.world.coordinator, DataCoordClient, get_import_progress, request).await.map_err(failed)?;
        accepted(job.status.as_ref())?;
        Ok(ImportTask { row_count: job.imported_rows, ..older_task(job.state(), &job.reason, job.progress) })
    }
}

fn older_task(state: ImportJobState, reason: &str, percent: i64) -> ImportTask {
    let infos = [("failed_reason", reason.to_owned()), ("progress_percent", percent.to_string())];
    let infos = infos.map(|(key, value)| KeyValuePair { key: key.to_owned(), value }).into();
    ImportTask { status: Some(ok_status()), state: older_state(state), row_count: 0, infos }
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
