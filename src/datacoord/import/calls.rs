//! The calls about imports. They return committed facts only.

use prost::Message as _;
use roost_core::cluster::call::Call;
use roost_core::cluster::call_error::CallError;
use roost_core::cluster::metastore::reply;
use roost_core::error::Rejection;
use roost_core::limits::LIST_PAGE;
use roost_core::pb::common;
use roost_core::pb::internal::{
    GetImportProgressRequest, GetImportProgressResponse, ImportRequestInternal, ImportResponse,
    ListImportsRequestInternal, ListImportsResponse,
};
use roost_core::pb::store::{self, ImportStage};
use roost_core::rpc::handler::CallContext;
use roost_core::state::import::{ImportView, SubmitImport};
use roost_core::state::{Command, Event, ImportCommand, ImportReply, Reply, worker};

use super::folders::Folders;
use super::{backup, deletes, options, progress};
use crate::DataCoord;

impl DataCoord {
    /// Starts an import for a proxy. Returns once the logs contain the import, so that later deletes affect its rows.
    pub(crate) async fn import(&self, asked: &CallContext<ImportRequestInternal>) -> Result<ImportResponse, CallError> {
        let request = &asked.message;
        let schema = request.schema.as_ref().filter(|schema| !schema.fields.is_empty());
        let schema = schema.ok_or_else(|| Rejection::invalid("collection schema has no fields"))?;
        let has_two_phases = options::has_two_phases(&request.options);
        // Without a node of 3.0 the option is unknown, as it always was.
        let is_known = has_two_phases && worker::knows_3(self.metastore.view(&asked.call).await?.as_ref())?;
        options::check(&request.options, &self.storage.bucket, is_known)?;
        let collection_id = request.collection_id;
        let given = request.options.clone();
        self.metastore.list(&asked.call, move |view| deletes::check(view, collection_id, &given)).await?;
        let mut files: Vec<Vec<String>> = request.files.iter().map(|file| file.paths.clone()).collect();
        if options::of_backup(&request.options) {
            let is_upgraded = self.metastore.local_view()?.has_old_defaults()?;
            let folders = Folders::of(&self.storage, is_upgraded, &self.tolerated_imports).await;
            files = backup::segments(&self.storage, &folders, &files).await?;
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
        let kind = if has_two_phases { ImportCommand::SubmitInTwoPhases } else { ImportCommand::Submit };
        let command = Command::Import(kind(Box::new(submit)));
        let submitted = reply!(Reply::Import(ImportReply::Submitted { job }) => job);
        let job = self.metastore.propose(&asked.call, command, submitted).await?;
        let waiting = format!("import job {job} waits for streaming nodes, and starts when they have it");
        self.import_after(&asked.call, job, ImportStage::Announced, waiting).await?;
        Ok(ImportResponse { status: Some(common::Status::default()), job_id: job.to_string() })
    }

    /// Returns the job once it has left a stage in which it waits for the logs. `detail` tells that it has not.
    pub(super) async fn import_after(
        &self,
        call: &Call,
        id: i64,
        stage: ImportStage,
        detail: String,
    ) -> Result<Option<store::ImportJob>, CallError> {
        let mut changes = self.metastore.replica().changes();
        loop {
            let job = self.metastore.local_view()?.imports().job(id)?;
            if job.as_ref().is_none_or(|job| job.stage() != stage) {
                return Ok(job);
            }
            let changed = async {
                while !changes.next().await.may_include(|event| *event == Event::ImportsChanged { job: id }) {}
            };
            if tokio::time::timeout_at(call.answer_by().into(), changed).await.is_err() {
                return Err(CallError::unfinished(detail, id));
            }
        }
    }

    /// Lists the imports of a collection, or all if the id is 0.
    pub async fn list_imports(
        &self,
        asked: &CallContext<ListImportsRequestInternal>,
    ) -> Result<ListImportsResponse, CallError> {
        let collection_id = asked.message.collection_id;
        let read = move |view: &ImportView<'_>| {
            let mut found = ListImportsResponse { status: Some(common::Status::default()), ..Default::default() };
            let mut after = None;
            loop {
                let page = view.jobs(after, LIST_PAGE)?;
                let Some(last) = page.last() else { return Ok(found) };
                after = Some(last.id);
                for job in page.iter().filter(|job| collection_id == 0 || job.collection_id == collection_id) {
                    let (state, percent) = progress::outline(view, job)?;
                    found.job_i_ds.push(job.id.to_string());
                    found.states.push(state.into());
                    found.reasons.push(progress::reason(job));
                    found.progresses.push(percent);
                    found.collection_names.push(job.collection_name.clone());
                }
            }
        };
        self.read_imports(&asked.call, read).await
    }

    /// Returns the progress of an import.
    pub(crate) async fn import_progress(
        &self,
        asked: &CallContext<GetImportProgressRequest>,
    ) -> Result<GetImportProgressResponse, CallError> {
        let id = &asked.message.job_id;
        let why = format!("parse job id failed: strconv.ParseInt: parsing {id:?}: invalid syntax");
        let id = id.parse().map_err(|_| Rejection::invalid(why))?;
        let read = move |view: &ImportView<'_>| Ok(progress::response(view, &existing(view, id)?)?);
        self.read_imports(&asked.call, read).await
    }

    /// Checks that an import exists.
    pub async fn require_import(&self, call: &Call, id: i64) -> Result<(), CallError> {
        self.read_imports(call, move |view| existing(view, id).map(drop)).await
    }

    /// Aborts an import for an operator. None of its rows was visible. Returns false if it is too late.
    pub async fn abort_import(&self, call: &Call, id: i64) -> Result<bool, CallError> {
        self.require_import(call, id).await?;
        let command = ImportCommand::Fail { job: id, reason: "aborted by an operator".to_owned() };
        let replied = reply!(Reply::Import(reply) => reply);
        let reply = self.metastore.propose(call, Command::Import(command), replied).await?;
        Ok(reply == ImportReply::Done)
    }

    /// Reads imports behind a barrier, on a thread that may block, because a job may have many segments.
    async fn read_imports<T: Send + 'static>(
        &self,
        call: &Call,
        read: impl FnOnce(&ImportView<'_>) -> Result<T, CallError> + Send + 'static,
    ) -> Result<T, CallError> {
        self.metastore.list(call, move |view| read(&view.imports())).await
    }
}

fn existing(view: &ImportView<'_>, id: i64) -> Result<store::ImportJob, CallError> {
    view.job(id)?.ok_or_else(|| Rejection::ImportNotFound { job: id }.into())
}
