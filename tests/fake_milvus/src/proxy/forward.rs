//! The RPCs that a proxy translates and forwards to the coordinator: RunAnalyzer and the legacy import API.

use prost::Message;
use roost_cluster::rpc::idempotency;
use roost_state_machine::error::ok_status;
use roost_state_machine::pb::common::{KeyValuePair, Status};
use roost_state_machine::pb::data::data_coord_client::DataCoordClient;
use roost_state_machine::pb::internal::{
    GetImportProgressRequest, ImportFile, ImportJobState, ImportRequestInternal, ListImportsRequestInternal, RateType,
};
use roost_state_machine::pb::milvus::{ListImportTasksRequest, RunAnalyzerRequest, RunAnalyzerResponse};
use roost_state_machine::pb::query;
use roost_state_machine::pb::query::query_coord_client::QueryCoordClient;
use roost_state_machine::pb::schema::DataType;
use tonic::Request;
use tonic::metadata::AsciiMetadataValue;

use super::Proxy;
use super::collection::{Collection, check_status, rpc_error, unsupported};
use super::rows::{ImportFiles, ImportStarted, ImportTask, ImportTaskId, ImportTasks};
use super::search::invalid;
use crate::coordinator::{AuthChannel, call};

impl Proxy {
    /// Splits texts into words on a query node.
    pub(super) async fn analyze(&self, request: &RunAnalyzerRequest) -> Result<RunAnalyzerResponse, Status> {
        let params = serde_json::from_str::<serde_json::Value>(&request.analyzer_params).ok();
        let is_standard =
            request.analyzer_params.is_empty() || params == Some(serde_json::json!({ "type": "standard" }));
        if !is_standard || !request.collection_name.is_empty() || request.with_detail || request.with_hash {
            return Err(unsupported("more than the words of the standard analyzer"));
        }
        let forwarded = query::RunAnalyzerRequest { placeholder: request.placeholder.clone(), ..Default::default() };
        call!(self.world.coordinator, QueryCoordClient, run_analyzer, forwarded).await.map_err(rpc_error)
    }

    /// Lists import jobs in the format of Milvus' legacy import API.
    pub(super) async fn list_imports(
        &self,
        database: &str,
        request: &ListImportTasksRequest,
    ) -> Result<ImportTasks, Status> {
        let database = if request.db_name.is_empty() { database } else { &request.db_name };
        let collection_id = match request.collection_name.as_str() {
            "" => 0,
            name => Collection::describe(&self.world, &self.caches, database, name).await?.id,
        };
        let forwarded = ListImportsRequestInternal { collection_id, ..Default::default() };
        let jobs = call!(self.world.coordinator, DataCoordClient, list_imports, forwarded).await.map_err(rpc_error)?;
        check_status(jobs.status.as_ref())?;
        let entries = jobs.states().zip(&jobs.reasons).zip(&jobs.progresses);
        let tasks = entries.map(|((state, reason), percent)| legacy_task(state, reason, *percent));
        Ok(ImportTasks { tasks: tasks.collect(), status: jobs.status.clone() })
    }

    /// Starts an import through the legacy API. All its paths form a single ImportV2 file. The idempotency `key` is
    /// passed on as since Milvus 2.6.24, whatever the version.
    pub(super) async fn import(
        &self,
        database: &str,
        request: &ImportFiles,
        key: Option<&AsciiMetadataValue>,
    ) -> Result<ImportStarted, Status> {
        let collection = self.collection(&request.db_name, database, &request.collection_name).await?;
        // The simulated files of an import stand for ranges of integers.
        if collection.primary.data_type() != DataType::Int64 {
            return Err(unsupported("imports into collections with VARCHAR keys"));
        }
        let partition_id = collection.partition(&request.partition_name)?;
        self.rates.admit(RateType::DmlBulkLoad, &collection, partition_id, request.encoded_len())?;
        let forwarded = ImportRequestInternal {
            collection_id: collection.id,
            collection_name: collection.name.clone(),
            partition_i_ds: vec![partition_id],
            channel_names: collection.channels.clone(),
            schema: Some(collection.schema.clone()),
            files: vec![ImportFile { id: 0, paths: request.files.clone() }],
            options: request.options.clone(),
            ..Default::default()
        };
        let send = |channel: AuthChannel| {
            let mut request = Request::new(forwarded.clone());
            if let Some(key) = key {
                request.metadata_mut().insert(idempotency::HEADER, key.clone());
            }
            async move { DataCoordClient::new(channel).import_v2(request).await }
        };
        let reply = self.world.coordinator.call(send).await.map_err(rpc_error)?;
        check_status(reply.status.as_ref())?;
        let job = reply.job_id.parse().map_err(|_| invalid("the id of the job is no number"))?;
        Ok(ImportStarted { status: reply.status, tasks: vec![job] })
    }

    pub(super) async fn import_state(&self, request: &ImportTaskId) -> Result<ImportTask, Status> {
        let forwarded = GetImportProgressRequest { job_id: request.task.to_string(), ..Default::default() };
        let job =
            call!(self.world.coordinator, DataCoordClient, get_import_progress, forwarded).await.map_err(rpc_error)?;
        check_status(job.status.as_ref())?;
        Ok(ImportTask { row_count: job.imported_rows, ..legacy_task(job.state(), &job.reason, job.progress) })
    }
}

fn legacy_task(state: ImportJobState, reason: &str, percent: i64) -> ImportTask {
    let infos = [("failed_reason", reason.to_owned()), ("progress_percent", percent.to_string())];
    let infos = infos.map(|(key, value)| KeyValuePair { key: key.to_owned(), value }).into();
    ImportTask { status: Some(ok_status()), state: legacy_state(state), row_count: 0, infos }
}

/// Returns the number of Milvus' `common.ImportState`.
fn legacy_state(state: ImportJobState) -> i32 {
    match state {
        ImportJobState::Pending => 0,
        ImportJobState::Importing => 2,
        ImportJobState::Completed => 6,
        _ => 1,
    }
}
