//! Commits the settings that commands need when they queue tasks, whenever they differ from those in the log.

use std::time::Duration;

use roost_core::cluster::call_error::CallError;
use roost_core::config::Config;
use roost_core::state::task::TaskRules;
use roost_core::state::{Command, TaskCommand};

use crate::shared::Shared;

/// The end of an upgrade, which allows the command, wakes no task.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);

/// Runs until it is cancelled.
pub(super) async fn run(shared: &Shared) {
    let mut changes = shared.config.changes();
    loop {
        if let Err(error) = commit(shared).await {
            tracing::debug!(%error, "could not commit the settings of tasks; retrying");
        }
        _ = tokio::time::timeout(LOOK_INTERVAL, changes.changed()).await;
    }
}

async fn commit(shared: &Shared) -> Result<(), CallError> {
    let wanted = rules(&shared.config.get());
    let command = TaskCommand::Configure(wanted);
    let is_due = {
        let view = shared.leader.view()?;
        view.tasks().rules()? != wanted && view.apply_version()? >= Command::Task(command.clone()).min_apply_version()
    };
    if is_due {
        shared.propose(command).await?;
    }
    Ok(())
}

/// All numbers are positive, like those that the log returns.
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
