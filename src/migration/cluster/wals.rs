//! Detects the WAL type of each pchannel, and the etcd prefixes under which Woodpecker stores its metadata.

use std::collections::BTreeSet;

use prost::Message;
use roost_state_machine::pb::common::WalName;
use roost_state_machine::state::keyspace::woodpecker;
use roost_state_machine::state::streaming::pchannel::RecoveryCheckpoint;

use crate::streaming::PCHANNELS;
use crate::{MetaKv, MigrationReport, Result};

const WOODPECKER: &str = "woodpecker";

pub(crate) struct Wals {
    pchannels: BTreeSet<String>,
    /// The prefixes under which Woodpecker may have keys.
    pub(super) prefixes: BTreeSet<String>,
}

impl Wals {
    pub(crate) fn detect(meta: &MetaKv<'_>) -> Result<Self> {
        let names = meta.scan(PCHANNELS).map(|entry| Ok(entry?.suffix().to_owned()));
        let pchannels = names.collect::<Result<_>>()?;
        let mut prefixes = woodpecker::default_prefixes(meta.root_path);
        for pair in meta.keys.scan(format!("{}/", meta.root_path).as_bytes()) {
            let (key, _) = pair?;
            prefixes.extend(woodpecker::infer_prefix(&key, meta.root_path, &pchannels).map(str::to_owned));
        }
        Ok(Wals { pchannels, prefixes })
    }

    pub(crate) fn has_keys_under_root(&self, meta: &MetaKv<'_>) -> Result<bool> {
        let mut under_root = self.prefixes.iter().filter(|prefix| *prefix != woodpecker::DEFAULT_PREFIX);
        Ok(under_root.find_map(|prefix| meta.keys.scan(prefix.as_bytes()).next()).transpose()?.is_some())
    }

    /// Records the WAL types, and refuses the import if the keys of an opened Woodpecker WAL cannot be found.
    pub(super) fn check(&self, meta: &MetaKv<'_>, report: &mut MigrationReport) -> Result<()> {
        let setting = meta.get_key(&format!("{}/config/mqtype", meta.root_path))?;
        let setting = setting.map(|entry| String::from_utf8_lossy(&entry.value).to_lowercase());
        let setting = setting.filter(|kind| kind != "default");
        let mut keyless = Vec::new();
        for name in &self.pchannels {
            // A streaming node saves this checkpoint when it first opens the WAL.
            let Some(checkpoint) = meta.get(&format!("streamingnode-meta/wal/{name}/consume-checkpoint"))? else {
                continue;
            };
            let kind = wal_type(&checkpoint.value).or_else(|| setting.clone());
            if kind.as_deref() == Some(WOODPECKER) && !self.has_keys(meta, name)? {
                keyless.push(name);
            }
            report.needs.wals.extend(kind);
        }
        // RocksMQ is always reported: in cluster mode, nodes do not even start with that setting.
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
                woodpecker::DEFAULT_PREFIX,
                meta.root_path
            ));
        }
        Ok(())
    }

    fn has_keys(&self, meta: &MetaKv<'_>, pchannel: &str) -> Result<bool> {
        let lookup = |prefix: &String| meta.get_key(&format!("{prefix}logs/{pchannel}")).transpose();
        Ok(self.prefixes.iter().find_map(lookup).transpose()?.is_some())
    }
}

/// Nodes open the WAL type recorded in the checkpoint, regardless of their configuration.
fn wal_type(checkpoint: &[u8]) -> Option<String> {
    let kind = RecoveryCheckpoint::decode(checkpoint).ok()?.message_id?.wal_name();
    (kind != WalName::Unknown).then(|| kind.as_str_name().to_lowercase())
}
