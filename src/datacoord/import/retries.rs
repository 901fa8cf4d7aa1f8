//! Recognizes a repeated import by its idempotency key. The state machine decides; see its `import::keys`.

use roost_cluster::call::Call;
use roost_cluster::call_error::CallError;
use roost_cluster::rpc::handler::CallContext;
use roost_cluster::rpc::idempotency::IMPORT_OPTION;
use roost_raft::injected_bug;
use roost_state_machine::error::Rejection;
use roost_state_machine::pb::internal::ImportRequestInternal;
use roost_state_machine::state::data::import::{
    IdempotencyKey, SubmitImport, SubmitImportInTwoPhases, SubmitImportOnce, Submitted,
};

use crate::DataCoord;

/// Returns the key from the call's metadata, or else from its options.
pub(super) fn key_of(ctx: &CallContext<ImportRequestInternal>) -> Result<Option<IdempotencyKey>, Rejection> {
    let request = &ctx.message;
    let option = request.options.iter().find(|option| option.key == IMPORT_OPTION && !option.value.is_empty());
    let key = ctx.idempotency_key.as_ref().or(option.map(|option| &option.value));
    let key = key.filter(|_| !injected_bug::is_active("import-ignores-key"));
    let paths = request.files.iter().flat_map(|file| &file.paths);
    key.map(|key| IdempotencyKey::new(key, paths, &request.partition_i_ds)).transpose()
}

impl DataCoord {
    /// Starts a job, unless the key already has one.
    pub(super) async fn submit_import(
        &self,
        call: &Call,
        mut submit: SubmitImport,
        has_two_phases: bool,
        key: Option<IdempotencyKey>,
    ) -> Result<Submitted, CallError> {
        submit.options.retain(|(name, _)| name != IMPORT_OPTION);
        match key {
            Some(key) => self.metastore.propose(call, Box::new(SubmitImportOnce { submit, has_two_phases, key })).await,
            None if has_two_phases => {
                self.metastore.propose(call, SubmitImportInTwoPhases { import: Box::new(submit) }).await
            }
            None => self.metastore.propose(call, Box::new(submit)).await,
        }
    }

    /// Returns the job of an earlier attempt. A retry must find it even if the import would not be accepted anymore,
    /// for example because the files of a backup are gone.
    pub(super) async fn earlier_import(
        &self,
        ctx: &CallContext<ImportRequestInternal>,
        key: Option<&IdempotencyKey>,
    ) -> Result<Option<i64>, CallError> {
        let Some(key) = key else { return Ok(None) };
        Ok(self.metastore.view(&ctx.call).await?.imports().job_of_key(ctx.message.collection_id, key)??)
    }
}
