//! Recovers from a permanent loss of quorum, by turning a surviving node into the only voter of a new cluster.
//!
//! The lost nodes may have committed entries that the survivor lacks, and Milvus' processes may have acted on them. The
//! state after the survivor's last entry is therefore treated as a backup, and goes through the normal restore.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use roost_raft::recover::{ReplayedState, replay};
use roost_raft::types::NodeId;
use roost_state_machine::state::Roost;

use super::data_dir::{self, ReplaceOutcome};
use super::restore::{RestoredCluster, rewrite_state};

/// The subdirectory of the data directory in which the Raft log is replayed.
const WORK_DIR: &str = "recover.work";

/// The survivor's state in the old cluster, and the new cluster restored from it.
#[derive(Debug)]
pub struct RecoveredCluster {
    pub survivor: ReplayedState,
    pub restored: RestoredCluster,
}

/// Recovers the stopped node in `dir`, whose id must match `node_id` if given. A failure changes nothing.
pub fn recover(dir: &Path, node_id: Option<NodeId>) -> io::Result<ReplaceOutcome<RecoveredCluster>> {
    let work = dir.join(WORK_DIR);
    data_dir::replace(dir, |staging| {
        data_dir::remove(&work)?;
        let recovered = replay(dir, &work, node_id, Roost).and_then(|survivor| bootstrap_cluster(survivor, staging));
        data_dir::remove(&work)?;
        recovered
    })
}

fn bootstrap_cluster(survivor: ReplayedState, staging: &Path) -> io::Result<RecoveredCluster> {
    let file = survivor.file.clone();
    let node_id = survivor.node_id;
    let members = BTreeMap::from([(node_id, survivor.member.clone())]);
    let restored = roost_raft::restore::restore_survivor(&file, staging, node_id, &members, rewrite_state)?;
    Ok(RecoveredCluster { survivor, restored })
}
