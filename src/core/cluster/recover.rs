//! Turns the disk of a node that has survived its majority into the only voter of a new cluster.
//!
//! The lost nodes may have committed entries that the survivor lacks, and Milvus' processes may have acted on them. So
//! the state after the survivor's last entry is treated as a backup, and takes the path of every restore.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use roost_raft::recover::{Replayed, replay};
use roost_raft::types::NodeId;

use super::data_dir::{self, Replaced};
use super::restore::{Restored, rewrite};
use crate::state::Roost;

/// The folder in the data directory where the log is executed.
const WORK: &str = "recover.work";

/// The old cluster as the survivor had it, and the new one.
#[derive(Debug)]
pub struct Recovered {
    pub survivor: Replayed,
    pub restored: Restored,
}

/// Replaces the data of the stopped node in `dir`, which must be `node_id` if that is given. A failure changes nothing.
pub fn recover(dir: &Path, node_id: Option<NodeId>) -> io::Result<Replaced<Recovered>> {
    let work = dir.join(WORK);
    data_dir::replace(dir, |folder| {
        data_dir::remove(&work)?;
        let recovered = replay(dir, &work, node_id, Roost).and_then(|survivor| found_cluster(survivor, folder));
        data_dir::remove(&work)?;
        recovered
    })
}

fn found_cluster(survivor: Replayed, folder: &Path) -> io::Result<Recovered> {
    let (file, node_id) = (survivor.file.clone(), survivor.node_id);
    let members = BTreeMap::from([(node_id, survivor.member.clone())]);
    let restored = roost_raft::restore::restore_survivor(&file, folder, node_id, &members, rewrite)?;
    Ok(Recovered { survivor, restored })
}
