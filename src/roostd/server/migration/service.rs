//! The service behind `roostctl import milvus` and `roostctl export milvus`. All its calls run on the leader, and their
//! commands may be executed twice, so they need no request ids.

use std::sync::Arc;
use std::time::{Duration, Instant};

use roost_core::cluster::call::Call;
use roost_core::cluster::call_error::{CallError, grpc};
use roost_core::cluster::metastore::{Metastore, reply};
use roost_core::cluster::method_table::{Api, MethodTable, Row};
use roost_core::config::{Config, LiveConfig};
use roost_core::error::Rejection;
use roost_core::objects::sample;
use roost_core::pb::migration::migration_server::{Migration, MigrationServer};
use roost_core::pb::migration::{
    AbortImportRequest, AddBatchRequest, BeginImportRequest, CheckSettingsRequest, CheckSettingsResponse,
    FinishImportRequest, GetImportRequest, Import, Phase, PrepareExportRequest, PrepareExportResponse, ReopenRequest,
};
use roost_core::rpc::component::{Component, limited};
use roost_core::services::Services;
use roost_core::state::migration::{self, Add, Begin, Digest, MAX_BATCH_BYTES};
use roost_core::state::{Command, MigrationCommand, Reply, View};
use roost_datacoord::DataCoord;
use tokio::sync::watch;
use tonic::service::Routes;
use tonic::{Request, Response, Status};

/// How long a call waits for the leader's task before it returns the phase.
const TASK_WAIT: Duration = Duration::from_secs(5);
/// Interval between looks at the import, for changes that no call on this node has made.
const LOOK_INTERVAL: Duration = Duration::from_millis(20);

/// Cheap to clone.
#[derive(Clone)]
pub(in crate::server) struct MigrationService {
    metastore: Metastore,
    datacoord: DataCoord,
    config: LiveConfig,
    /// Milvus' etcd.rootPath.
    root: String,
    /// Wakes the batches that wait for their turn.
    added: Arc<watch::Sender<()>>,
}

impl MigrationService {
    const METHODS: MethodTable = MethodTable {
        service: "roost.migration.v1.Migration",
        api: Api::Internal,
        rows: &[
            Row::leader("GetImport").repeatable().unaudited().viewer(),
            Row::leader("CheckSettings").repeatable().unaudited(),
            Row::leader("BeginImport").repeatable(),
            // Batches are many, and contain hashes of passwords.
            Row::leader("AddBatch").repeatable().unaudited(),
            Row::leader("FinishImport").repeatable(),
            Row::leader("AbortImport").repeatable(),
            Row::leader("PrepareExport").repeatable(),
            Row::leader("Reopen").repeatable(),
        ],
    };

    pub fn new(services: &Services, config: &Config, datacoord: DataCoord) -> Self {
        let root = config.etcd.root_path.clone();
        MigrationService {
            metastore: services.metastore.clone(),
            datacoord,
            config: services.config.clone(),
            root,
            added: Arc::default(),
        }
    }

    fn import(&self) -> Result<Import, CallError> {
        Ok(migration::import(self.metastore.local_view()?.as_ref())?)
    }

    async fn get(&self, call: &Call) -> Result<Import, CallError> {
        self.metastore.barrier(call).await?;
        self.import()
    }

    async fn propose(&self, call: &Call, command: MigrationCommand) -> Result<(), CallError> {
        self.metastore.propose(call, Command::Migration(command), reply!(Reply::Migrated => ())).await
    }

    /// Returns the import once it is not `pending`, or after `longest`. Half of the call's time is left then.
    async fn wait(
        &self,
        call: &Call,
        longest: Duration,
        pending: impl Fn(&Import) -> bool,
    ) -> Result<Import, CallError> {
        let until = Instant::now() + longest.min(call.deadline.saturating_duration_since(Instant::now()) / 2);
        let mut added = self.added.subscribe();
        loop {
            let import = self.import()?;
            if !pending(&import) || Instant::now() >= until {
                return Ok(import);
            }
            let _ = tokio::time::timeout(LOOK_INTERVAL, added.changed()).await;
        }
    }

    async fn check(&self, call: &Call, files: Vec<String>) -> Result<CheckSettingsResponse, CallError> {
        if files.len() > sample::MAX_FILES {
            let detail = format!("a call looks for at most {} files, got {}", sample::MAX_FILES, files.len());
            return Err(Rejection::ParameterTooLarge { detail }.into());
        }
        let config = self.config.get();
        // The caller must learn that it is the store that does not answer.
        let wait = call.deadline.saturating_duration_since(Instant::now()) / 4 * 3;
        let missing = sample::missing(&config.object_storage, files, wait).await;
        Ok(CheckSettingsResponse {
            store: sample::place(&config.object_storage),
            store_error: missing.as_ref().err().cloned().unwrap_or_default(),
            missing_files: missing.unwrap_or_default(),
            channel_prefix: config.names().channels,
            topics: config.streaming.topics.clone(),
            wal: config.streaming.wal.to_lowercase(),
        })
    }

    async fn begin(&self, call: &Call, request: BeginImportRequest) -> Result<Import, CallError> {
        let BeginImportRequest { digest, batches, root_path: root, description, check_only } = request;
        let digest = if check_only { Digest::default() } else { Digest::try_from(digest.as_slice())? };
        let begin = Begin { digest, batches, root, description };
        begin.check_root(&self.root)?;
        if check_only {
            return self.metastore.list(call, move |view| rehearse(view, &begin)).await;
        }
        self.propose(call, MigrationCommand::Begin(begin)).await?;
        self.import()
    }

    async fn add(&self, call: &Call, request: AddBatchRequest) -> Result<Import, CallError> {
        let AddBatchRequest { digest, number, batch } = request;
        let digest = Digest::try_from(digest.as_slice())?;
        if batch.len() > MAX_BATCH_BYTES {
            let detail = format!("a batch has at most {MAX_BATCH_BYTES} bytes, got {}", batch.len());
            return Err(Rejection::ParameterTooLarge { detail }.into());
        }
        // The command rejects a batch of any other import.
        let is_expected = |import: &Import| import.takes_batch(digest, number);
        let is_early = |import: &Import| is_expected(import) && import.applied < number;
        self.metastore.barrier(call).await?;
        let mut import = self.wait(call, Duration::MAX, is_early).await?;
        if !is_expected(&import) || import.applied == number {
            self.propose(call, MigrationCommand::Add(Add { digest, number, batch })).await?;
            self.added.send_replace(());
            import = self.import()?;
        }
        if import.applied <= number {
            let detail = format!("batch {number} waits for batch {}: send both again", import.applied);
            return Err(Rejection::NotReady { detail }.into());
        }
        Ok(import)
    }

    async fn finish(&self, call: &Call, digest: &[u8]) -> Result<Import, CallError> {
        self.propose(call, MigrationCommand::Verify { digest: Digest::try_from(digest)? }).await?;
        self.wait(call, TASK_WAIT, |import| import.phase() == Phase::Verifying).await
    }

    async fn abort(&self, call: &Call) -> Result<Import, CallError> {
        self.propose(call, MigrationCommand::Abort).await?;
        self.wait(call, TASK_WAIT, |import| import.phase() == Phase::Aborting).await
    }

    async fn hand_over_files(&self, call: &Call) -> Result<PrepareExportResponse, CallError> {
        self.propose(call, MigrationCommand::PrepareExport).await?;
        self.datacoord.step_is_over(call).await?;
        match self.propose(call, MigrationCommand::Close).await {
            // Members of an older version cannot close.
            Ok(()) | Err(CallError::Rejected(Rejection::NotSupported { .. })) => {}
            Err(error) => return Err(error),
        }
        Ok(PrepareExportResponse { root_path: self.root.clone(), closed_index: self.import()?.closed_index })
    }

    async fn serve_again(&self, call: &Call) -> Result<Import, CallError> {
        if self.get(call).await?.is_exported() {
            self.propose(call, MigrationCommand::Reopen).await?;
        }
        self.import()
    }
}

/// Returns the import. Without one, fails if a beginning would.
fn rehearse(view: &View<'_>, begin: &Begin) -> Result<Import, CallError> {
    let import = migration::import(view.as_ref())?;
    if import.phase() == Phase::None
        && let Some(objection) = begin.objection(view.as_ref())?
    {
        return Err(objection.into());
    }
    Ok(import)
}

#[tonic::async_trait]
impl Migration for MigrationService {
    async fn get_import(&self, request: Request<GetImportRequest>) -> Result<Response<Import>, Status> {
        grpc(self.get(&Call::of(&request)?).await)
    }

    async fn check_settings(
        &self,
        request: Request<CheckSettingsRequest>,
    ) -> Result<Response<CheckSettingsResponse>, Status> {
        grpc(self.check(&Call::of(&request)?, request.into_inner().files).await)
    }

    async fn begin_import(&self, request: Request<BeginImportRequest>) -> Result<Response<Import>, Status> {
        grpc(self.begin(&Call::of(&request)?, request.into_inner()).await)
    }

    async fn add_batch(&self, request: Request<AddBatchRequest>) -> Result<Response<Import>, Status> {
        grpc(self.add(&Call::of(&request)?, request.into_inner()).await)
    }

    async fn finish_import(&self, request: Request<FinishImportRequest>) -> Result<Response<Import>, Status> {
        grpc(self.finish(&Call::of(&request)?, &request.get_ref().digest).await)
    }

    async fn abort_import(&self, request: Request<AbortImportRequest>) -> Result<Response<Import>, Status> {
        grpc(self.abort(&Call::of(&request)?).await)
    }

    async fn reopen(&self, request: Request<ReopenRequest>) -> Result<Response<Import>, Status> {
        grpc(self.serve_again(&Call::of(&request)?).await)
    }

    async fn prepare_export(
        &self,
        request: Request<PrepareExportRequest>,
    ) -> Result<Response<PrepareExportResponse>, Status> {
        grpc(self.hand_over_files(&Call::of(&request)?).await)
    }
}

impl Component for MigrationService {
    fn methods(&self) -> &'static [MethodTable] {
        &[MigrationService::METHODS]
    }

    fn add_to(&self, routes: Routes) -> Routes {
        routes.add_service(limited!(MigrationServer<_>, self.clone()))
    }
}
