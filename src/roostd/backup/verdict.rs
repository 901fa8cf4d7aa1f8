//! Stores the result of an operator's verification with its backup, so that lists and health checks show it.

use std::time::Instant;

use roost_cluster::backup_store::{BackupStore, ReadError, verify};
use roost_cluster::call::Call;
use roost_cluster::call_error::CallError;
use roost_state_machine::limits;
use roost_state_machine::pb::backup::Verification;
use roost_state_machine::state::cluster::backup::{self, BACKUPS, RecordVerification};

use super::BackupService;

impl BackupService {
    /// Verifies a backup, by default the newest one. The verification may outlast `call`.
    pub(super) async fn verify_and_record(&self, call: Call, mut name: String) -> Result<Verification, String> {
        let ctx = &self.ctx;
        let store = BackupStore::open(&ctx.config).await?;
        let scratch = ctx.acquire_scratch_dir().await?;
        if name.is_empty() {
            let retained = ctx.read(backup::list_retained).map_err(|error| error.to_string())?;
            name = retained.into_iter().next().ok_or("there is no backup")?.name;
        }
        let result = async { verify(&ctx.config, &store, &store.backup(&name).await?, scratch).await }.await;
        let fault = match &result {
            Ok(Verification { missing_files: 0, .. }) => String::new(),
            Ok(found) => format!("the object store lacks {} of its {} files", found.missing_files, found.files),
            Err(ReadError::Damaged(reason)) => reason.clone(),
            Err(ReadError::Inconclusive(reason)) => return Err(reason.clone()),
        };
        let call = Call { deadline: Instant::now() + limits::CALL_TIMEOUT_DEFAULT, ..call };
        if let Err(error) = self.record(&call, name, fault).await {
            tracing::warn!(?error, "could not record the verification of a backup");
        }
        result.map_err(|error| error.to_string())
    }

    async fn record(&self, call: &Call, name: String, fault: String) -> Result<(), CallError> {
        let is_news = self.ctx.read(|read| BACKUPS.get(read, &name))?.is_some_and(|row| row.fault != fault);
        let command = RecordVerification { name, fault };
        if is_news && self.metastore.local_view()?.rules()?.records_backup_verifications() {
            self.metastore.propose(call, command).await?;
        }
        Ok(())
    }
}
