//! `roostctl cluster recover`: after a permanent quorum loss, makes a new cluster from a survivor's data, offline.

use std::path::PathBuf;

use roost_cluster::data_dir::{self, ReplaceOutcome};
use roost_cluster::recover::{RecoveredCluster, recover};
use serde::Serialize;

use crate::confirm::confirm;
use crate::context::Context;
use crate::exit::CtlError;
use crate::node_config::{self, ConfigFiles};
use crate::output::{Report, format_pairs};

pub const HELP: &str = "\
Use it only if a majority of the voters is permanently lost, and only on one node: the survivor with the newest Raft
log. Stop all nodes of the old cluster first. The command applies the node's whole Raft log, and makes the node the
only voter of a cluster with a new id. Writes that never reached this node are lost. As after a restore, ids and
revisions skip ahead, and no files are deleted until `gc release`. The old data is kept in DIR/replaced-<time>. If the
command is interrupted, repeat it. Then start the node, and the others with empty directories. Without cluster.join,
they need `member add` and `member promote`.
JSON: {\"data_dir\", \"node_id\", \"old_cluster_id\", \"applied_index\": before the command, \"last_log_index\",
       \"cluster_id\", \"replaced\": folder with the old data}";

#[derive(clap::Args, Debug)]
pub struct RecoverArgs {
    #[command(flatten)]
    files: ConfigFiles,
    /// The node's data directory (node.data_dir)
    #[arg(long, value_name = "DIR", required_unless_present_any = node_config::OPTIONS)]
    data_dir: Option<PathBuf>,
}

impl RecoverArgs {
    /// Returns the data directory, and the node id that the configuration expects to find in it.
    fn resolve_node(self) -> Result<(PathBuf, Option<u64>), CtlError> {
        match self.data_dir {
            Some(dir) if !self.files.is_set() => Ok((dir, None)),
            data_dir => {
                let node = self.files.load(None, data_dir)?.node;
                Ok((node.data_dir, Some(node.id).filter(|id| *id != 0)))
            }
        }
    }
}

pub fn run(ctx: &Context, args: RecoverArgs) -> Result<(), CtlError> {
    let (dir, node_id) = args.resolve_node()?;
    let dir_name = dir.display().to_string();
    let to_error = |error| CtlError::io(format_args!("cannot recover {dir_name}"), &error);
    if !data_dir::has_data(&dir) {
        return Err(CtlError::Failed(format!("{dir_name} contains no data of a node")));
    }
    data_dir::check_unused(&dir).map_err(to_error)?;
    let question = format!(
        "Make the node in {dir_name} the only voter of a new cluster? Writes that it lacks are lost, and the other \
         nodes must never start from their old disks again."
    );
    confirm(ctx.yes, &question)?;
    let ReplaceOutcome { output: RecoveredCluster { survivor, restored }, old_dir } =
        recover(&dir, node_id).map_err(to_error)?;
    ctx.output.print(&RecoveryReport {
        data_dir: dir_name,
        node_id: survivor.node_id,
        old_cluster_id: survivor.cluster_id.to_string(),
        applied_index: survivor.applied_index,
        last_log_index: survivor.last_log_index,
        cluster_id: restored.cluster_id.to_string(),
        replaced: old_dir.map(|path| path.display().to_string()),
    })
}

#[derive(Debug, Serialize)]
struct RecoveryReport {
    data_dir: String,
    node_id: u64,
    old_cluster_id: String,
    applied_index: u64,
    last_log_index: u64,
    cluster_id: String,
    replaced: Option<String>,
}

impl Report for RecoveryReport {
    fn table(&self) -> String {
        let executed = self.last_log_index.saturating_sub(self.applied_index);
        let mut pairs = vec![
            ("data_dir", self.data_dir.clone()),
            ("node", self.node_id.to_string()),
            ("old cluster", self.old_cluster_id.clone()),
            ("log", format!("ended at {}; {executed} entries were executed now", self.last_log_index)),
            ("new cluster", self.cluster_id.clone()),
        ];
        pairs.extend(self.replaced.clone().map(|old| ("old data", old)));
        format_pairs(&pairs)
    }
}
