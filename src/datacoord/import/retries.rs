//! Recognizes a repeated import by its idempotency key. The state machine decides; see its `import::keys`.

use roost_cluster::call_error::CallError;
use roost_cluster::rpc::handler::CallContext;
use roost_cluster::rpc::idempotency::IMPORT_OPTION;
use roost_state_machine::error::Rejection;
use roost_state_machine::pb::internal::ImportRequestInternal;
use roost_state_machine::state::ImportCommand;
use roost_state_machine::state::data::import::{IdempotencyKey, SubmitImport, SubmitImportOnce};

use crate::DataCoord;

/// Returns the key from the call's metadata, or else from its options.
pub(super) fn key_of(ctx: &CallContext<ImportRequestInternal>) -> Result<Option<IdempotencyKey>, Rejection> {
    let request = &ctx.message;
    let option = request.options.iter().find(|option| option.key == IMPORT_OPTION && !option.value.is_empty());
    let key = ctx.idempotency_key.as_ref().or(option.map(|option| &option.value));
    let paths = request.files.iter().flat_map(|file| &file.paths);
    key.map(|key| IdempotencyKey::new(key, paths, &request.partition_i_ds)).transpose()
}

pub(super) fn command(mut submit: SubmitImport, has_two_phases: bool, key: Option<IdempotencyKey>) -> ImportCommand {
    submit.options.retain(|(name, _)| name != IMPORT_OPTION);
    match key {
        Some(key) => ImportCommand::SubmitOnce(Box::new(SubmitImportOnce { submit, has_two_phases, key })),
        None if has_two_phases => ImportCommand::SubmitInTwoPhases(Box::new(submit)),
        None => ImportCommand::Submit(Box::new(submit)),
    }
}

impl DataCoord {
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
