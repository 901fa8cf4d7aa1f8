//! The service behind `roostctl import milvus` and `roostctl export milvus`. All calls run on the leader, and their
//! commands are idempotent, so they need no request ids.

use std::sync::Arc;
use std::time::{Duration, Instant};

use roost_cluster::call::Call;
use roost_cluster::call_error::{CallError, to_grpc};
use roost_cluster::metastore::Metastore;
use roost_cluster::method_table::{ApiKind, MethodSpec, MethodTable};
use roost_cluster::rpc::component::{Component, limited};
use roost_config::{Config, LiveConfig};
use roost_datacoord::DataCoord;
use roost_milvus::services::NodeServices;
use roost_platform::objects::sample;
use roost_state_machine::error::Rejection;
use roost_state_machine::pb::migration::migration_server::{Migration, MigrationServer};
use roost_state_machine::pb::migration::{
    AbortImportRequest, AddBatchRequest, BeginImportRequest, CheckSettingsRequest, CheckSettingsResponse,
    FinishImportRequest, GetImportRequest, Import, Phase, PrepareExportRequest, PrepareExportResponse, ReopenRequest,
};
use roost_state_machine::state::View;
use roost_state_machine::state::cluster::migration::{
    self, AbortMigration, AddBatch, BeginMigration, CloseForExport, MAX_BATCH_BYTES, MigrationDigest, PrepareExport,
    ReopenAfterExport, VerifyMigration,
};
use tokio::sync::watch;
use tonic::service::Routes;
use tonic::{Request, Response, Status};

/// How long FinishImport and AbortImport wait for the leader task before they return the current phase.
const TASK_TIMEOUT: Duration = Duration::from_secs(5);
/// Polling detects import state changes that were not made by a call on this node.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Cheap to clone.
#[derive(Clone)]
pub(in crate::server) struct MigrationService {
    metastore: Metastore,
    datacoord: DataCoord,
    config: LiveConfig,
    /// Milvus' etcd.rootPath.
    root: String,
    /// Wakes batches that arrived before their predecessor.
    batch_added: Arc<watch::Sender<()>>,
}

impl MigrationService {
    const METHODS: MethodTable = MethodTable {
        service: "roost.migration.v1.Migration",
        api: ApiKind::Internal,
        methods: &[
            MethodSpec::leader("GetImport").idempotent().unaudited().viewer(),
            MethodSpec::leader("CheckSettings").idempotent().unaudited(),
            MethodSpec::leader("BeginImport").idempotent(),
            // Not audited, because batches are numerous and contain password hashes.
            MethodSpec::leader("AddBatch").idempotent().unaudited(),
            MethodSpec::leader("FinishImport").idempotent(),
            MethodSpec::leader("AbortImport").idempotent(),
            MethodSpec::leader("PrepareExport").idempotent(),
            MethodSpec::leader("Reopen").idempotent(),
        ],
    };

    pub fn new(services: &NodeServices, config: &Config, datacoord: DataCoord) -> Self {
        let root = config.etcd.root_path.clone();
        MigrationService {
            metastore: services.metastore.clone(),
            datacoord,
            config: services.config.clone(),
            root,
            batch_added: Arc::default(),
        }
    }

    fn local_import(&self) -> Result<Import, CallError> {
        Ok(migration::current(self.metastore.local_view()?.as_ref())?)
    }

    async fn get(&self, call: &Call) -> Result<Import, CallError> {
        self.metastore.read_barrier(call).await?;
        self.local_import()
    }

    /// Waits while `is_pending` holds, for at most `timeout` or half of the call's remaining time.
    async fn wait_while(
        &self,
        call: &Call,
        timeout: Duration,
        is_pending: impl Fn(&Import) -> bool,
    ) -> Result<Import, CallError> {
        let deadline = Instant::now() + timeout.min(call.deadline.saturating_duration_since(Instant::now()) / 2);
        let mut batch_added = self.batch_added.subscribe();
        loop {
            let import = self.local_import()?;
            if !is_pending(&import) || Instant::now() >= deadline {
                return Ok(import);
            }
            let _ = tokio::time::timeout(POLL_INTERVAL, batch_added.changed()).await;
        }
    }

    /// Returns the settings that must match Milvus', and which of the sampled `files` the object store lacks.
    async fn check(&self, call: &Call, files: Vec<String>) -> Result<CheckSettingsResponse, CallError> {
        if files.len() > sample::MAX_FILES {
            let detail = format!("a call looks for at most {} files, got {}", sample::MAX_FILES, files.len());
            return Err(Rejection::ParameterTooLarge { detail }.into());
        }
        let config = self.config.get();
        // Time out before the call does, so that the caller learns that the object store is unresponsive.
        let timeout = call.deadline.saturating_duration_since(Instant::now()) / 4 * 3;
        let missing = sample::find_missing(&config.object_storage, files, timeout).await;
        Ok(CheckSettingsResponse {
            store: sample::describe_location(&config.object_storage),
            store_error: missing.as_ref().err().cloned().unwrap_or_default(),
            missing_files: missing.unwrap_or_default(),
            channel_prefix: config.names().channel_prefix,
            topics: config.streaming.topics.clone(),
            wal: config.streaming.wal.to_lowercase(),
            apply_version: self.metastore.local_view()?.apply_version()?,
        })
    }

    async fn begin(&self, call: &Call, request: BeginImportRequest) -> Result<Import, CallError> {
        let BeginImportRequest { digest, batches, root_path: root, description, check_only } = request;
        let digest =
            if check_only { MigrationDigest::default() } else { MigrationDigest::try_from(digest.as_slice())? };
        let begin = BeginMigration { digest, batches, root, description };
        begin.check_root(&self.root)?;
        if check_only {
            return self.metastore.list(call, move |view| dry_run(view, &begin)).await;
        }
        self.metastore.propose(call, begin).await?;
        self.local_import()
    }

    async fn add(&self, call: &Call, request: AddBatchRequest) -> Result<Import, CallError> {
        let AddBatchRequest { digest, number, batch } = request;
        let digest = MigrationDigest::try_from(digest.as_slice())?;
        if batch.len() > MAX_BATCH_BYTES {
            let detail = format!("a batch has at most {MAX_BATCH_BYTES} bytes, got {}", batch.len());
            return Err(Rejection::ParameterTooLarge { detail }.into());
        }
        // An unexpected batch is proposed too, so that the state machine rejects it. `applied` counts batches.
        let is_expected = |import: &Import| import.accepts_batch(digest, number);
        let is_early = |import: &Import| is_expected(import) && import.applied < number;
        self.metastore.read_barrier(call).await?;
        let mut import = self.wait_while(call, Duration::MAX, is_early).await?;
        if !is_expected(&import) || import.applied == number {
            self.metastore.propose(call, AddBatch { digest, number, batch }).await?;
            self.batch_added.send_replace(());
            import = self.local_import()?;
        }
        if import.applied <= number {
            let detail = format!("batch {number} waits for batch {}: send both again", import.applied);
            return Err(Rejection::NotReady { detail }.into());
        }
        Ok(import)
    }

    async fn finish(&self, call: &Call, digest: &[u8]) -> Result<Import, CallError> {
        self.metastore.propose(call, VerifyMigration { digest: MigrationDigest::try_from(digest)? }).await?;
        self.wait_while(call, TASK_TIMEOUT, |import| import.phase() == Phase::Verifying).await
    }

    async fn abort(&self, call: &Call) -> Result<Import, CallError> {
        self.metastore.propose(call, AbortMigration).await?;
        self.wait_while(call, TASK_TIMEOUT, |import| import.phase() == Phase::Aborting).await
    }

    /// Stops garbage collection and then stops serving, because Milvus is about to own the files and the WAL.
    async fn hand_over_files(&self, call: &Call) -> Result<PrepareExportResponse, CallError> {
        self.metastore.propose(call, PrepareExport).await?;
        self.datacoord.wait_for_gc_step(call).await?;
        self.metastore.propose(call, CloseForExport).await?;
        Ok(PrepareExportResponse { root_path: self.root.clone(), closed_index: self.local_import()?.closed_index })
    }

    async fn reopen_after_export(&self, call: &Call) -> Result<Import, CallError> {
        if self.get(call).await?.is_exported() {
            self.metastore.propose(call, ReopenAfterExport).await?;
        }
        self.local_import()
    }
}

/// Returns the current import. If there is none, fails if `begin` would be rejected.
fn dry_run(view: &View<'_>, begin: &BeginMigration) -> Result<Import, CallError> {
    let import = migration::current(view.as_ref())?;
    if import.phase() == Phase::None
        && let Some(rejection) = begin.precheck(view.as_ref())?
    {
        return Err(rejection.into());
    }
    Ok(import)
}

#[tonic::async_trait]
impl Migration for MigrationService {
    async fn get_import(&self, request: Request<GetImportRequest>) -> Result<Response<Import>, Status> {
        to_grpc(self.get(&Call::from_request(&request)?).await)
    }

    async fn check_settings(
        &self,
        request: Request<CheckSettingsRequest>,
    ) -> Result<Response<CheckSettingsResponse>, Status> {
        to_grpc(self.check(&Call::from_request(&request)?, request.into_inner().files).await)
    }

    async fn begin_import(&self, request: Request<BeginImportRequest>) -> Result<Response<Import>, Status> {
        to_grpc(self.begin(&Call::from_request(&request)?, request.into_inner()).await)
    }

    async fn add_batch(&self, request: Request<AddBatchRequest>) -> Result<Response<Import>, Status> {
        to_grpc(self.add(&Call::from_request(&request)?, request.into_inner()).await)
    }

    async fn finish_import(&self, request: Request<FinishImportRequest>) -> Result<Response<Import>, Status> {
        to_grpc(self.finish(&Call::from_request(&request)?, &request.get_ref().digest).await)
    }

    async fn abort_import(&self, request: Request<AbortImportRequest>) -> Result<Response<Import>, Status> {
        to_grpc(self.abort(&Call::from_request(&request)?).await)
    }

    async fn reopen(&self, request: Request<ReopenRequest>) -> Result<Response<Import>, Status> {
        to_grpc(self.reopen_after_export(&Call::from_request(&request)?).await)
    }

    async fn prepare_export(
        &self,
        request: Request<PrepareExportRequest>,
    ) -> Result<Response<PrepareExportResponse>, Status> {
        to_grpc(self.hand_over_files(&Call::from_request(&request)?).await)
    }
}

impl Component for MigrationService {
    fn methods(&self) -> &'static [MethodTable] {
        &[MigrationService::METHODS]
    }

    fn add_routes(&self, routes: Routes) -> Routes {
        routes.add_service(limited!(MigrationServer<_>, self.clone()))
    }
}
