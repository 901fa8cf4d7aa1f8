//! Commits the settings that the state machine needs to queue tasks, whenever they differ from the committed values.

use std::io;
use std::time::Duration;

use roost_cluster::call_error::CallError;
use roost_config::Config;
use roost_state_machine::state::cluster::worker::{Feature, was_used};
use roost_state_machine::state::data::task::{TaskRules, UseStorageV3};

use crate::context::TermContext;
use crate::writes_storage_v3;

/// Storage V3 also waits for the versions of Milvus' nodes, and a failed proposal is retried.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

pub(super) async fn run(ctx: &TermContext) {
    let mut changes = ctx.config.subscribe();
    loop {
        if let Err(error) = commit(ctx).await {
            tracing::debug!(%error, "could not commit the settings of tasks; retrying");
        }
        _ = tokio::time::timeout(POLL_INTERVAL, changes.changed()).await;
    }
}

async fn commit(ctx: &TermContext) -> Result<(), CallError> {
    let desired = rules(&ctx.config.get());
    let is_due = ctx.leader.view()?.tasks().rules()? != desired;
    if is_due {
        ctx.leader.propose(desired).await?;
    }
    if is_storage_v3_new(ctx)? {
        ctx.leader.propose(UseStorageV3).await?;
    }
    Ok(())
}

fn is_storage_v3_new(ctx: &TermContext) -> io::Result<bool> {
    let view = ctx.leader.view()?;
    Ok(writes_storage_v3(&view, &ctx.config.get().tasks)? && !was_used(view.as_ref(), Feature::StorageV3)?)
}

/// Clamps all values to at least 1, to match the values that the state machine returns.
fn rules(config: &Config) -> TaskRules {
    TaskRules {
        min_indexed_rows: config.index.min_segment_rows.max(1).into(),
        files_per_scan: config.tasks.import_files_per_scan.max(1),
        import_task_bytes: i64::try_from(config.tasks.import_task_bytes).unwrap_or(i64::MAX).max(1),
        ids_per_value: config.tasks.import_ids_per_value.max(1).into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_settings_need_no_command() {
        assert_eq!(rules(&Config::default()), TaskRules::default());
    }
}
