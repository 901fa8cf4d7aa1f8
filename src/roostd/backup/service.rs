//! The operators' API for backups (`proto/roost/backup.proto`).

use roost_cluster::backup_store::NO_URL;
use roost_cluster::call::Call;
use roost_cluster::call_error::{CallError, to_grpc};
use roost_cluster::method_table::{ApiKind, MethodSpec, MethodTable};
use roost_state_machine::error::Rejection;
use roost_state_machine::pb::backup::*;
use roost_state_machine::state::cluster::backup::{RemoveBackup, RequestBackup};
use tonic::{Request, Response, Status};

use super::BackupService;
use super::retention::BackupCatalog;

type RpcResult<T> = Result<Response<T>, Status>;

/// Maximum number of running, queued and finished verifications that are tracked.
const VERIFICATIONS_MAX: usize = 8;

/// The client-chosen job ID (`ticket`) and, once the verification has finished, its result.
pub(super) type VerificationJob = (u64, Option<Result<Verification, String>>);

impl BackupService {
    async fn start(&self, call: &Call) -> Result<StartBackupResponse, CallError> {
        self.ctx.config.backup.url().ok_or_else(|| Rejection::invalid(NO_URL))?;
        Ok(StartBackupResponse { number: self.metastore.propose(call, RequestBackup).await?.number })
    }

    async fn list(&self, call: &Call) -> Result<ListBackupsResponse, CallError> {
        self.metastore.read_barrier(call).await?;
        let BackupCatalog { state: book, retained, .. } = self.ctx.read(BackupCatalog::read)?;
        let missing = self.ctx.status.lock().missing.iter().cloned().collect();
        Ok(ListBackupsResponse { backups: retained, book: Some(book), missing })
    }

    /// Verification can outlast an RPC, so the first call starts it in the background and later calls poll it.
    fn poll_verification(
        &self,
        call: Call,
        VerifyBackupRequest { name, ticket }: VerifyBackupRequest,
    ) -> Result<Option<Verification>, Status> {
        let mut jobs = self.ctx.verifications.lock();
        if let Some((_, result)) = jobs.iter().find(|(id, _)| *id == ticket) {
            return result.clone().transpose().map_err(Status::failed_precondition);
        }
        if jobs.len() >= VERIFICATIONS_MAX {
            let busy = || Status::resource_exhausted(format!("{VERIFICATIONS_MAX} verifications have not ended yet"));
            let finished = jobs.iter().position(|(_, result)| result.is_some()).ok_or_else(busy)?;
            jobs.remove(finished);
        }
        jobs.push((ticket, None));
        let service = self.clone();
        tokio::spawn(async move {
            let result = service.verify_and_record(call, name).await;
            if let Some((_, slot)) = service.ctx.verifications.lock().iter_mut().find(|(id, _)| *id == ticket) {
                *slot = Some(result);
            }
        });
        Ok(None)
    }
}

impl BackupService {
    pub const METHODS: MethodTable = MethodTable {
        service: "roost.backup.v1.Backups",
        api: ApiKind::Internal,
        methods: &[
            // Admin only, because a new backup evicts an older one.
            MethodSpec::write("StartBackup"),
            MethodSpec::leader("ListBackups").unaudited().viewer(),
            MethodSpec::leader("VerifyBackup").unaudited().operator(),
            MethodSpec::write("RemoveBackup"),
        ],
    };
}

#[tonic::async_trait]
impl backups_server::Backups for BackupService {
    async fn start_backup(&self, request: Request<StartBackupRequest>) -> RpcResult<StartBackupResponse> {
        to_grpc(self.start(&Call::from_request(&request)?).await)
    }

    async fn list_backups(&self, request: Request<ListBackupsRequest>) -> RpcResult<ListBackupsResponse> {
        to_grpc(self.list(&Call::from_request(&request)?).await)
    }

    async fn verify_backup(&self, request: Request<VerifyBackupRequest>) -> RpcResult<VerifyBackupResponse> {
        let verification = self.poll_verification(Call::from_request(&request)?, request.into_inner())?;
        Ok(Response::new(VerifyBackupResponse { verification }))
    }

    async fn remove_backup(&self, request: Request<RemoveBackupRequest>) -> RpcResult<RemoveBackupResponse> {
        let call = Call::from_request(&request)?;
        let name = request.into_inner().name;
        to_grpc(self.metastore.propose(&call, RemoveBackup { name }).await.map(|_| RemoveBackupResponse {}))
    }
}
