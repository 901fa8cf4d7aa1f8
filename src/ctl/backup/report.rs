//! What `roostctl backup` prints.

use roost_state_machine::pb::backup::Verification;
use roost_state_machine::pb::store::Backup;
use serde::Serialize;

use crate::data::{format_time, non_empty};
use crate::exit::one_line;
use crate::output::{Report, format_pairs, table};
use crate::snapshot::restore::RestoredNode;

#[derive(Debug, Serialize)]
pub(super) struct BackupView {
    pub name: String,
    pub time_ms: u64,
    pub bytes: u64,
    pub index: u64,
    pub cluster_id: String,
    pub node_id: u64,
    pub missing: bool,
    pub fault: Option<String>,
    pub unflushed: Option<String>,
}

impl From<Backup> for BackupView {
    fn from(Backup { name, begun_ms, bytes, index, cluster_id, node_id, fault, unflushed, .. }: Backup) -> Self {
        BackupView {
            name,
            time_ms: begun_ms,
            bytes,
            index,
            cluster_id,
            node_id,
            missing: false,
            fault: non_empty(fault),
            unflushed: non_empty(unflushed),
        }
    }
}

impl Report for BackupView {
    fn table(&self) -> String {
        let BackupView { name, bytes, index, unflushed, .. } = self;
        let flaw =
            unflushed.as_ref().map(|reason| format!("\nit is incomplete: {}", one_line(reason))).unwrap_or_default();
        format!("backup {name} is written and verified: {bytes} bytes, up to entry {index}{flaw}")
    }
}

#[derive(Debug, Serialize)]
pub(super) struct BackupList {
    pub backups: Vec<BackupView>,
}

impl Report for BackupList {
    fn table(&self) -> String {
        let row = |view: &BackupView| {
            let state = match &view.fault {
                _ if view.missing => "missing".to_owned(),
                Some(fault) => format!("failed its verification: {}", one_line(fault)),
                None if view.unflushed.is_some() => "incomplete".to_owned(),
                None => "kept".to_owned(),
            };
            vec![view.name.clone(), format_time(view.time_ms), view.bytes.to_string(), view.node_id.to_string(), state]
        };
        table(&["NAME", "TIME", "BYTES", "NODE", "STATE"], self.backups.iter().map(row))
    }
}

impl Report for Verification {
    fn table(&self) -> String {
        let mut pairs = vec![
            ("backup", format!("{} restores", self.name)),
            ("collections", self.collections.to_string()),
            ("segments", self.segments.to_string()),
            ("files", format!("{}, of which {} are missing", self.files, self.missing_files)),
        ];
        pairs.extend(self.examples.iter().map(|file| ("missing", one_line(file))));
        format_pairs(&pairs)
    }
}

#[derive(Debug, Serialize)]
pub(super) struct RestoreReport {
    pub name: String,
    /// The number of later removals of access that were applied.
    pub removals: usize,
    #[serde(flatten)]
    pub node: RestoredNode,
}

impl Report for RestoreReport {
    fn table(&self) -> String {
        let RestoreReport { name, removals, node } = self;
        format!("backup {name} is restored, with {removals} later removals of access\n{}", node.table())
    }
}
