//! The operators' API for backups (`proto/roost/backup.proto`).

use roost_core::cluster::call::Call;
use roost_core::cluster::call_error::{CallError, grpc};
use roost_core::cluster::method_table::{Api, MethodTable, Row};
use roost_core::error::Rejection;
use roost_core::pb::backup::*;
use roost_core::state::backup::{self, BackupCommand, BackupReply};
use roost_core::state::{Command, Reply};
use roost_core::vault::{NO_URL, Vault, verify};
use tonic::{Request, Response, Status};

use super::retention::Catalog;
use super::{Backups, Shared};

type Answer<T> = Result<Response<T>, Status>;

/// Maximum number of verifications that run, wait or are remembered.
const VERIFICATIONS_MAX: usize = 8;

/// A ticket, and the result once there is one.
pub(super) type Verifying = (u64, Option<Result<Verification, String>>);

impl Backups {
    async fn start(&self, call: &Call) -> Result<StartBackupResponse, CallError> {
        self.shared.config.backup.url().ok_or_else(|| Rejection::invalid(NO_URL))?;
        let number = |reply| match reply {
            Reply::Backup(BackupReply::Asked { number }) => Ok(StartBackupResponse { number }),
            other => Err(other),
        };
        self.metastore.propose(call, Command::Backup(BackupCommand::Ask), number).await
    }

    async fn list(&self, call: &Call) -> Result<ListBackupsResponse, CallError> {
        self.metastore.barrier(call).await?;
        let Catalog { book, kept, .. } = self.shared.read(Catalog::read)?;
        let missing = self.shared.findings.lock().missing.iter().cloned().collect();
        Ok(ListBackupsResponse { backups: kept, book: Some(book), missing })
    }

    /// A verification takes longer than a call may, so it runs by itself.
    fn poll(&self, VerifyBackupRequest { name, ticket }: VerifyBackupRequest) -> Result<Option<Verification>, Status> {
        let mut all = self.shared.verifications.lock();
        if let Some((_, result)) = all.iter().find(|(known, _)| *known == ticket) {
            return result.clone().transpose().map_err(Status::failed_precondition);
        }
        if all.len() >= VERIFICATIONS_MAX {
            let busy = || Status::resource_exhausted(format!("{VERIFICATIONS_MAX} verifications have not ended yet"));
            let ended = all.iter().position(|(_, result)| result.is_some()).ok_or_else(busy)?;
            all.remove(ended);
        }
        all.push((ticket, None));
        let shared = self.shared.clone();
        tokio::spawn(async move {
            let result = shared.verify(name).await;
            if let Some((_, slot)) = shared.verifications.lock().iter_mut().find(|(known, _)| *known == ticket) {
                *slot = Some(result);
            }
        });
        Ok(None)
    }
}

impl Shared {
    async fn verify(&self, mut name: String) -> Result<Verification, String> {
        let (vault, scratch) = (Vault::open(&self.config).await?, self.scratch().await?);
        if name.is_empty() {
            let kept = self.read(backup::kept).map_err(|error| error.to_string())?;
            name = kept.into_iter().next().ok_or("there is no backup")?.name;
        }
        verify(&self.config, &vault, &vault.backup(&name).await?, scratch).await
    }
}

impl Backups {
    pub const METHODS: MethodTable = MethodTable {
        service: "roost.backup.v1.Backups",
        api: Api::Internal,
        rows: &[
            // For admins, because new backups push out the kept ones.
            Row::log("StartBackup"),
            Row::leader("ListBackups").unaudited().viewer(),
            Row::leader("VerifyBackup").unaudited().operator(),
            Row::log("RemoveBackup"),
        ],
    };
}

#[tonic::async_trait]
impl backups_server::Backups for Backups {
    async fn start_backup(&self, request: Request<StartBackupRequest>) -> Answer<StartBackupResponse> {
        grpc(self.start(&Call::of(&request)?).await)
    }

    async fn list_backups(&self, request: Request<ListBackupsRequest>) -> Answer<ListBackupsResponse> {
        grpc(self.list(&Call::of(&request)?).await)
    }

    async fn verify_backup(&self, request: Request<VerifyBackupRequest>) -> Answer<VerifyBackupResponse> {
        Ok(Response::new(VerifyBackupResponse { verification: self.poll(request.into_inner())? }))
    }

    async fn remove_backup(&self, request: Request<RemoveBackupRequest>) -> Answer<RemoveBackupResponse> {
        let (call, name) = (Call::of(&request)?, request.into_inner().name);
        let done = |reply| match reply {
            Reply::Backup(BackupReply::Done) => Ok(RemoveBackupResponse {}),
            other => Err(other),
        };
        grpc(self.metastore.propose(&call, Command::Backup(BackupCommand::Remove { name }), done).await)
    }
}
