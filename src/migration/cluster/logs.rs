//! The logs of the pchannels: their kinds, and the folders in which Woodpecker describes them.

use std::collections::BTreeSet;

use prost::Message;
use roost_core::pb::common::WalName;
use roost_core::state::pchannel::RecoveryCheckpoint;
use roost_core::state::woodpecker;

use crate::streaming::PCHANNELS;
use crate::{Meta, Report, Result};

const WOODPECKER: &str = "woodpecker";

pub(crate) struct Logs {
    pchannels: BTreeSet<String>,
    /// Where Woodpecker may have keys.
    pub(super) folders: BTreeSet<String>,
}

impl Logs {
    pub(crate) fn find(meta: &Meta<'_>) -> Result<Self> {
        let names = meta.scan(PCHANNELS).map(|entry| Ok(entry?.rest().to_owned()));
        let pchannels = names.collect::<Result<_>>()?;
        let mut folders = woodpecker::usual_folders(meta.root_path);
        for pair in meta.keys.scan(format!("{}/", meta.root_path).as_bytes()) {
            let (key, _) = pair?;
            folders.extend(woodpecker::folder_shown_by(&key, meta.root_path, &pchannels).map(str::to_owned));
        }
        Ok(Logs { pchannels, folders })
    }

    pub(crate) fn are_below_root(&self, meta: &Meta<'_>) -> Result<bool> {
        let mut below = self.folders.iter().filter(|folder| *folder != woodpecker::USUAL);
        Ok(below.find_map(|folder| meta.keys.scan(folder.as_bytes()).next()).transpose()?.is_some())
    }

    /// Notes the kinds of the logs, and refuses a used log of Woodpecker whose keys would stay behind.
    pub(super) fn check(&self, meta: &Meta<'_>, report: &mut Report) -> Result<()> {
        let setting = meta.get_key(&format!("{}/config/mqtype", meta.root_path))?;
        let setting = setting.map(|entry| String::from_utf8_lossy(&entry.value).to_lowercase());
        let setting = setting.filter(|kind| kind != "default");
        let mut keyless = Vec::new();
        for name in &self.pchannels {
            // A node saves it when it first opens the log.
            let Some(checkpoint) = meta.get(&format!("streamingnode-meta/wal/{name}/consume-checkpoint"))? else {
                continue;
            };
            let kind = kind_of(&checkpoint.value).or_else(|| setting.clone());
            if kind.as_deref() == Some(WOODPECKER) && !self.has_keys(meta, name)? {
                keyless.push(name);
            }
            report.needs.wals.extend(kind);
        }
        // Nodes of a cluster do not even start with the setting RocksMQ.
        if report.needs.wals.is_empty() || setting.as_deref() == Some("rocksmq") {
            report.needs.wals.extend(setting);
        }
        report.needs.pchannels.clone_from(&self.pchannels);
        if let Some(first) = keyless.first() {
            report.refusals.add(format!(
                "pchannels on Woodpecker have no keys ({}, such as logs/{first}) below {} or {}/, so it would \
                 acknowledge rows that it does not store: import from the etcd that has them, with an account that \
                 may read them",
                keyless.len(),
                woodpecker::USUAL,
                meta.root_path
            ));
        }
        Ok(())
    }

    fn has_keys(&self, meta: &Meta<'_>, pchannel: &str) -> Result<bool> {
        let log = |folder: &String| meta.get_key(&format!("{folder}logs/{pchannel}")).transpose();
        Ok(self.folders.iter().find_map(log).transpose()?.is_some())
    }
}

/// Nodes open the kind of log that the checkpoint names, whatever their settings are.
fn kind_of(checkpoint: &[u8]) -> Option<String> {
    let kind = RecoveryCheckpoint::decode(checkpoint).ok()?.message_id?.wal_name();
    (kind != WalName::Unknown).then(|| kind.as_str_name().to_lowercase())
}
