//! Checks Roost's settings against the old cluster's requirements before an import. A mismatch would not fail the
//! import itself. It would surface only after the nodes have started, when the old etcd must no longer be used.

use std::time::Duration;

use roost_migration::ImportRequirements;
use roost_platform::objects::sample::LOCAL_LOCATION_PREFIX;
use roost_state_machine::pb::migration::CheckSettingsResponse;
use roost_state_machine::state::upgrade::Rules;
use serde::Serialize;
use tokio::time::{Instant, sleep};

use super::api::MigrationApi;
use crate::exit::{CtlError, one_line};
use crate::limits::CTL_RETRY_DELAY;

/// A new cluster raises its apply version a moment after its first election.
const VERSION_WAIT: Duration = Duration::from_secs(5);
/// Small enough for a remote object store to respond within `--timeout`.
const FILES_PER_CALL: usize = 128;
const ROCKSMQ_ERROR: &str = "the WAL is RocksMQ, which only a standalone Milvus can open, and Roost cannot change it: \
    switch the running Milvus to Woodpecker first (docs/migration.md, \"A standalone Milvus\")";

/// The result of checking the object store for a sample of the files that the metadata references.
#[derive(Debug, Serialize)]
pub struct FileCheck {
    pub store: String,
    pub checked: usize,
    pub missing: Vec<String>,
}

#[derive(Debug, Default, Serialize)]
pub struct Preflight {
    /// Problems that would break the cluster after the import. They fail a dry run.
    #[serde(skip)]
    pub obstacles: Vec<String>,
    /// Problems that already exist under Milvus, which the migration does not make worse.
    pub warnings: Vec<String>,
    /// `None` if the object store could not be checked.
    pub files: Option<FileCheck>,
}

impl Preflight {
    /// Runs the checks that need no Roost cluster.
    pub fn new(needs: &ImportRequirements) -> Self {
        let obstacles = Vec::from_iter(needs.wals.contains("rocksmq").then(|| ROCKSMQ_ERROR.to_owned()));
        Preflight { obstacles, ..Preflight::default() }
    }

    /// Adds the results of the leader's checks. `is_running` is true if Milvus had sessions when its keys were read.
    pub async fn check_with_leader(
        &mut self,
        api: &MigrationApi<'_>,
        needs: &ImportRequirements,
        is_running: bool,
    ) -> Result<(), CtlError> {
        let files = needs.files.files();
        let response = check_in_chunks(api, &files).await?;
        self.obstacles.extend(channel_mismatch(needs, &response));
        self.obstacles.extend(wal_mismatch(needs, &response.wal));
        self.obstacles.extend(doubled_root_error(needs, &response));
        if needs.keeps_root_password && !can_keep_password(api, response.apply_version).await? {
            let advice = "finish the upgrade of Roost, or change that password in Milvus";
            self.obstacles.push(format!("this version of Roost would give root Milvus' published password: {advice}"));
        }
        self.record_file_check(response, files.len(), is_running);
        Ok(())
    }

    fn record_file_check(&mut self, response: CheckSettingsResponse, checked: usize, is_running: bool) {
        const ADVICE: &str =
            "give Roost's object_storage the address, bucket, root path and key of Milvus' minio settings";
        let CheckSettingsResponse { store, missing_files: missing, store_error, .. } = response;
        if !store_error.is_empty() {
            let error = one_line(&store_error);
            return self.obstacles.push(format!(
                "Roost cannot look for the recorded files in {store}: raise --timeout if it is slow, or \
                 {ADVICE} ({error})"
            ));
        }
        let race_hint =
            if is_running { ". If Milvus has deleted them since its keys were read, read them anew" } else { "" };
        match missing.first() {
            None => {}
            Some(first) if missing.len() == checked => self.obstacles.push(format!(
                "{store} has none of the {checked} recorded files that Roost looked for, such as {first}: {ADVICE}"
            )),
            Some(first) => self.warnings.push(format!(
                "{store} lacks {} of the {checked} recorded files that Roost looked for, such as {first}: put them \
                 back, or their collections will not load{race_hint}",
                missing.len()
            )),
        }
        self.files = Some(FileCheck { store, checked, missing });
    }
}

async fn can_keep_password(api: &MigrationApi<'_>, mut apply_version: u32) -> Result<bool, CtlError> {
    let deadline = Instant::now() + VERSION_WAIT;
    while !Rules::at(apply_version).migration_keeps_passwords() && Instant::now() < deadline {
        sleep(CTL_RETRY_DELAY).await;
        apply_version = api.check_settings(&[]).await?.apply_version;
    }
    Ok(Rules::at(apply_version).migration_keeps_passwords())
}

/// Checks the files in several calls and merges the responses. Stops at the first object store error.
async fn check_in_chunks(api: &MigrationApi<'_>, files: &[String]) -> Result<CheckSettingsResponse, CtlError> {
    let mut chunks = files.chunks(FILES_PER_CALL);
    let mut merged = api.check_settings(chunks.next().unwrap_or_default()).await?;
    while let Some(chunk) = chunks.next().filter(|_| merged.store_error.is_empty()) {
        let response = api.check_settings(chunk).await?;
        merged.missing_files.extend(response.missing_files);
        merged.store_error = response.store_error;
    }
    Ok(merged)
}

/// One matching channel name is enough, because Milvus also keeps the channels from its earlier settings.
fn channel_mismatch(needs: &ImportRequirements, roost: &CheckSettingsResponse) -> Option<String> {
    let theirs = needs.pchannels.first()?;
    let names =
        if roost.topics.is_empty() { vec![format!("{}_0", roost.channel_prefix)] } else { roost.topics.clone() };
    let ours = names.first()?;
    names.iter().all(|name| !needs.pchannels.contains(name)).then(|| {
        format!(
            "Milvus' channels have names like {theirs}, but Roost's settings give {ours}: set milvus.cluster_name and \
             milvus.dml_channel_prefix as in Milvus' msgChannel.chanNamePrefix, or streaming.topics as in its \
             common.topicNames"
        )
    })
}

/// Detects data from a Milvus version that prepends the root path twice when it writes to local storage.
fn doubled_root_error(needs: &ImportRequirements, roost: &CheckSettingsResponse) -> Option<String> {
    const ADVICE: &str = "Milvus 3.0.0 and 3.0.1 keep the rows of a local store where Roost does not look, and only a \
                          standalone moves them: upgrade it to 3.0.2 or later first";
    let is_affected =
        needs.doubles_local_root && roost.store.starts_with(LOCAL_LOCATION_PREFIX) && !roost.missing_files.is_empty();
    is_affected.then(|| ADVICE.to_owned())
}

fn wal_mismatch(needs: &ImportRequirements, ours: &str) -> Option<String> {
    let theirs = needs.wals.first().filter(|_| !ours.is_empty() && !needs.wals.contains(ours))?;
    Some(format!(
        "Milvus' WAL is {theirs}, but Roost's streaming.wal (mq.type) is {ours}, so Roost would not start again: \
         correct it"
    ))
}

#[cfg(test)]
mod tests {
    use roost_config::{ObjectStoreConfig, StorageKind};

    use super::*;

    #[test]
    fn only_missing_files_of_a_local_store_demand_the_upgrade() {
        let needs_upgrade = |doubles_local_root, kind, missing: usize| {
            let store =
                roost_platform::objects::sample::describe_location(&ObjectStoreConfig { kind, ..Default::default() });
            let roost = CheckSettingsResponse { store, missing_files: vec!["f".into(); missing], ..Default::default() };
            doubled_root_error(&ImportRequirements { doubles_local_root, ..Default::default() }, &roost).is_some()
        };
        assert!(needs_upgrade(true, StorageKind::Local, 1));
        assert!(!needs_upgrade(true, StorageKind::Local, 0) && !needs_upgrade(true, StorageKind::Remote, 1));
        assert!(!needs_upgrade(false, StorageKind::Local, 1));
    }
}
