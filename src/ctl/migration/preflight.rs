//! Compares what the old cluster needs with Roost's settings. The metadata alone would import well, and the fault would
//! show only when the nodes have started, and the old etcd may no longer be used.

use roost_core::objects::sample::LOCAL_PLACE;
use roost_core::pb::migration::CheckSettingsResponse;
use roost_migration::Needs;
use serde::Serialize;

use super::calls::Calls;
use crate::exit::{Failure, one_line};
use crate::output::warn;

/// Files in one call, so that a distant store answers within `--timeout`.
const FILES_AT_ONCE: usize = 128;
const ROCKSMQ: &str = "the log is RocksMQ, which only a standalone Milvus can open, and Roost cannot change it: switch \
                       the running Milvus to Woodpecker first (docs/migration.md, \"A standalone Milvus\")";

/// The result of a look for a sample of the recorded files.
#[derive(Debug, Serialize)]
pub struct Files {
    pub store: String,
    pub checked: usize,
    pub missing: Vec<String>,
}

#[derive(Debug, Default, Serialize)]
pub struct Preflight {
    /// Why the cluster would not work after the import. They fail a dry run.
    #[serde(skip)]
    pub obstacles: Vec<String>,
    /// What is wrong under Milvus too, so that the move does not make it worse.
    pub warnings: Vec<String>,
    /// `None` if the store has not told.
    pub files: Option<Files>,
}

impl Preflight {
    /// Finds what needs no Roost.
    pub fn new(needs: &Needs) -> Self {
        let obstacles = Vec::from_iter(needs.wals.contains("rocksmq").then(|| ROCKSMQ.to_owned()));
        Preflight { obstacles, ..Preflight::default() }
    }

    /// Adds what the leader finds. `is_running`: Milvus had sessions when its keys were read.
    pub async fn ask(&mut self, calls: &Calls<'_>, needs: &Needs, is_running: bool) -> Result<(), Failure> {
        let files = needs.files.files();
        let Some(answer) = look_for(calls, &files).await? else {
            warn("this cluster's version of Roost cannot check its object store and its names: upgrade it first");
            return Ok(());
        };
        self.obstacles.extend(other_channels(needs, &answer));
        self.obstacles.extend(other_wal(needs, &answer.wal));
        self.obstacles.extend(doubled_root(needs, &answer));
        self.judge_store(answer, files.len(), is_running);
        Ok(())
    }

    fn judge_store(&mut self, answer: CheckSettingsResponse, checked: usize, is_running: bool) {
        const ADVICE: &str =
            "give Roost's object_storage the address, bucket, root path and key of Milvus' minio settings";
        let CheckSettingsResponse { store, missing_files: missing, store_error, .. } = answer;
        if !store_error.is_empty() {
            let error = one_line(&store_error);
            return self.obstacles.push(format!(
                "Roost cannot look for the recorded files in {store}: raise --timeout if it is slow, or \
                 {ADVICE} ({error})"
            ));
        }
        let race =
            if is_running { ". If Milvus has deleted them since its keys were read, read them anew" } else { "" };
        match missing.first() {
            None => {}
            Some(first) if missing.len() == checked => self.obstacles.push(format!(
                "{store} has none of the {checked} recorded files that Roost looked for, such as {first}: {ADVICE}"
            )),
            Some(first) => self.warnings.push(format!(
                "{store} lacks {} of the {checked} recorded files that Roost looked for, such as {first}: put them \
                 back, or their collections will not load{race}",
                missing.len()
            )),
        }
        self.files = Some(Files { store, checked, missing });
    }
}

/// Joins the answers of several calls, up to the first error of the store.
async fn look_for(calls: &Calls<'_>, files: &[String]) -> Result<Option<CheckSettingsResponse>, Failure> {
    let mut chunks = files.chunks(FILES_AT_ONCE);
    let Some(mut all) = calls.check_settings(chunks.next().unwrap_or_default()).await? else { return Ok(None) };
    while let Some(chunk) = chunks.next().filter(|_| all.store_error.is_empty()) {
        let Some(answer) = calls.check_settings(chunk).await? else { return Ok(None) };
        all.missing_files.extend(answer.missing_files);
        all.store_error = answer.store_error;
    }
    Ok(Some(all))
}

/// One common name is enough, because Milvus keeps the channels of its earlier settings.
fn other_channels(needs: &Needs, own: &CheckSettingsResponse) -> Option<String> {
    let theirs = needs.pchannels.first()?;
    let names = if own.topics.is_empty() { vec![format!("{}_0", own.channel_prefix)] } else { own.topics.clone() };
    let ours = names.first()?;
    names.iter().all(|name| !needs.pchannels.contains(name)).then(|| {
        format!(
            "Milvus' channels have names like {theirs}, but Roost's settings give {ours}: set milvus.cluster_name and \
             milvus.dml_channel_prefix as in Milvus' msgChannel.chanNamePrefix, or streaming.topics as in its \
             common.topicNames"
        )
    })
}

fn doubled_root(needs: &Needs, own: &CheckSettingsResponse) -> Option<String> {
    const ADVICE: &str = "Milvus 3.0.0 and 3.0.1 keep the rows of a local store where Roost does not look, and only a \
                          standalone moves them: upgrade it to 3.0.2 or later first";
    let is_affected = needs.doubles_local_root && own.store.starts_with(LOCAL_PLACE) && !own.missing_files.is_empty();
    is_affected.then(|| ADVICE.to_owned())
}

fn other_wal(needs: &Needs, own: &str) -> Option<String> {
    let theirs = needs.wals.first().filter(|_| !own.is_empty() && !needs.wals.contains(own))?;
    Some(format!(
        "Milvus' log is {theirs}, but Roost's streaming.wal (mq.type) is {own}, so Roost would not start again: \
         correct it"
    ))
}

#[cfg(test)]
mod tests {
    use roost_core::config::{ObjectStorage, StorageKind};

    use super::*;

    #[test]
    fn only_missing_files_of_a_local_store_demand_the_upgrade() {
        let is_demanded = |doubles_local_root, kind, missing: usize| {
            let store = roost_core::objects::sample::place(&ObjectStorage { kind, ..Default::default() });
            let own = CheckSettingsResponse { store, missing_files: vec!["f".into(); missing], ..Default::default() };
            doubled_root(&Needs { doubles_local_root, ..Default::default() }, &own).is_some()
        };
        assert!(is_demanded(true, StorageKind::Local, 1));
        assert!(!is_demanded(true, StorageKind::Local, 0) && !is_demanded(true, StorageKind::Remote, 1));
        assert!(!is_demanded(false, StorageKind::Local, 1));
    }
}
