//! Import RPCs. Responses reflect only committed state.

use prost::Message as _;
use roost_cluster::call::Call;
use roost_cluster::call_error::CallError;
use roost_cluster::raft_node::RaftNodeError;
use roost_cluster::rpc::handler::CallContext;
use roost_state_machine::error::Rejection;
use roost_state_machine::limits::LIST_PAGE_SIZE;
use roost_state_machine::pb::common;
use roost_state_machine::pb::internal::{
    GetImportProgressRequest, GetImportProgressResponse, ImportJobState, ImportRequestInternal, ImportResponse,
    ListImportsRequestInternal, ListImportsResponse,
};
use roost_state_machine::pb::store::{self, ImportStage};
use roost_state_machine::state::Event;
use roost_state_machine::state::cluster::worker;
use roost_state_machine::state::data::import::{FailImport, ImportOutcome, ImportView, SubmitImport};

use super::allowed_dirs::AllowedDirs;
use super::{backup, deletes, options, progress, retries};
use crate::DataCoord;

impl DataCoord {
    /// Starts an import for a proxy. Returns once the import is in the WALs, so that later deletes affect its rows.
    pub(crate) async fn import(&self, ctx: &CallContext<ImportRequestInternal>) -> Result<ImportResponse, CallError> {
        let key = retries::key_of(ctx)?;
        if let Some(job) = self.earlier_import(ctx, key.as_ref()).await? {
            return self.announced_import(&ctx.call, job).await;
        }
        let request = &self.admit_import(ctx).await?;
        let schema = request.schema.as_ref().filter(|schema| !schema.fields.is_empty());
        let schema = schema.ok_or_else(|| Rejection::invalid("collection schema has no fields"))?;
        let is_two_phase = options::is_two_phase(&request.options);
        // Two-phase imports (`auto_commit=false`) are rejected unless the cluster has a Milvus 3.0 node.
        let supports_two_phase = is_two_phase && worker::has_milvus3(self.metastore.view(&ctx.call).await?.as_ref())?;
        options::check(&request.options, &self.storage.bucket, supports_two_phase)?;
        let collection_id = request.collection_id;
        let import_options = request.options.clone();
        self.metastore.list(&ctx.call, move |view| deletes::check(view, collection_id, &import_options)).await?;
        let mut files: Vec<Vec<String>> = request.files.iter().map(|file| file.paths.clone()).collect();
        if options::is_backup(&request.options) {
            let allowed = AllowedDirs::new(&self.storage).await;
            files = backup::list_segments(&self.storage, &allowed, &files).await?;
        }
        let submit = SubmitImport {
            collection_id,
            partitions: request.partition_i_ds.clone(),
            schema: schema.encode_to_vec(),
            files,
            options: request.options.iter().map(|option| (option.key.clone(), option.value.clone())).collect(),
            is_l0: options::is_l0(&request.options),
            timeout_ms: options::timeout_ms(&request.options)?,
        };
        let job = self.submit_import(&ctx.call, submit, is_two_phase, key).await?.job;
        self.announced_import(&ctx.call, job).await
    }

    async fn announced_import(&self, call: &Call, job: i64) -> Result<ImportResponse, CallError> {
        let detail = format!("import job {job} waits for streaming nodes, and starts when they have it");
        self.wait_for_import(call, job, ImportStage::Announced, detail).await?;
        Ok(ImportResponse { status: Some(common::Status::default()), job_id: job.to_string() })
    }

    /// Waits until the job has left `stage`, in which it waits for the WALs. `detail` is the error text on timeout.
    pub(super) async fn wait_for_import(
        &self,
        call: &Call,
        id: i64,
        stage: ImportStage,
        detail: String,
    ) -> Result<Option<store::ImportJob>, CallError> {
        let mut changes = self.metastore.raft().changes();
        loop {
            let job = self.metastore.local_view()?.imports().job(id)?;
            if job.as_ref().is_none_or(|job| job.stage() != stage) {
                return Ok(job);
            }
            let changed = async {
                while !changes.next().await.may_include(|event| *event == Event::ImportsChanged { job: id }) {}
            };
            if tokio::time::timeout_at(call.reply_deadline().into(), changed).await.is_err() {
                return Err(CallError::unfinished(detail, id));
            }
        }
    }

    /// Lists the imports of a collection, or all if the id is 0.
    pub async fn list_imports(
        &self,
        request: &CallContext<ListImportsRequestInternal>,
    ) -> Result<ListImportsResponse, CallError> {
        let collection_id = request.message.collection_id;
        let read = move |view: &ImportView<'_>| {
            let mut response = ListImportsResponse { status: Some(common::Status::default()), ..Default::default() };
            let mut after = None;
            loop {
                let page = view.jobs(after, LIST_PAGE_SIZE)?;
                let Some(last) = page.last() else { return Ok(response) };
                after = Some(last.id);
                for job in page.iter().filter(|job| collection_id == 0 || job.collection_id == collection_id) {
                    let (state, percent) = progress::state_and_percent(view, job)?;
                    response.job_i_ds.push(job.id.to_string());
                    response.states.push(state.into());
                    response.reasons.push(progress::failure_reason(job));
                    response.progresses.push(percent);
                    response.collection_names.push(job.collection_name.clone());
                    response.collection_ids.push(job.collection_id);
                }
            }
        };
        self.read_imports(&request.call, read).await
    }

    /// Like `list_imports`, for a caller who relies on the states. Must run on the leader.
    pub(crate) async fn report_imports(
        &self,
        request: &CallContext<ListImportsRequestInternal>,
    ) -> Result<ListImportsResponse, CallError> {
        let response = self.list_imports(request).await?;
        if response.states().any(|state| state == ImportJobState::Completed) {
            self.wait_for_stale_proxies(&request.call).await?;
        }
        Ok(response)
    }

    /// Must run on the leader.
    pub(crate) async fn import_progress(
        &self,
        request: &CallContext<GetImportProgressRequest>,
    ) -> Result<GetImportProgressResponse, CallError> {
        let id = &request.message.job_id;
        let reason = format!("parse job id failed: strconv.ParseInt: parsing {id:?}: invalid syntax");
        let id = id.parse().map_err(|_| Rejection::invalid(reason))?;
        let read = move |view: &ImportView<'_>| Ok(progress::build_response(view, &find_job(view, id)?)?);
        let response = self.read_imports(&request.call, read).await?;
        if response.state() == ImportJobState::Completed {
            self.wait_for_stale_proxies(&request.call).await?;
        }
        Ok(response)
    }

    /// Unlike a change, a report may be asked for again.
    async fn wait_for_stale_proxies(&self, call: &Call) -> Result<(), CallError> {
        self.proxies.wait_for_stale(call).await.map_err(|error| match error {
            CallError::Committed(Rejection::Unfinished { detail, .. }) => Rejection::Unavailable { detail }.into(),
            CallError::Retry(_) => RaftNodeError::NotLeader.into(),
            other => other,
        })
    }

    pub async fn require_import(&self, call: &Call, id: i64) -> Result<(), CallError> {
        self.read_imports(call, move |view| find_job(view, id).map(drop)).await
    }

    /// Aborts an import for an operator, before any of its rows become visible. Returns false if it is too late.
    pub async fn abort_import(&self, call: &Call, id: i64) -> Result<bool, CallError> {
        self.require_import(call, id).await?;
        let command = FailImport { job: id, reason: "aborted by an operator".to_owned() };
        Ok(self.metastore.propose(call, command).await? == ImportOutcome::Done)
    }

    /// Performs a linearizable read on a blocking thread, because a job may have many segments.
    async fn read_imports<T: Send + 'static>(
        &self,
        call: &Call,
        read: impl FnOnce(&ImportView<'_>) -> Result<T, CallError> + Send + 'static,
    ) -> Result<T, CallError> {
        self.metastore.list(call, move |view| read(&view.imports())).await
    }
}

fn find_job(view: &ImportView<'_>, id: i64) -> Result<store::ImportJob, CallError> {
    view.job(id)?.ok_or_else(|| Rejection::ImportNotFound { job: id }.into())
}
