//! `roostctl cluster recover`: works offline, on the directory of a node that has survived its majority.

use std::path::PathBuf;

use serde::Serialize;

use crate::Context;
use crate::confirm::confirm;
use crate::exit::Failure;
use crate::node_config::{self, ConfigFiles};
use crate::output::{Report, facts};
use roost_core::cluster::data_dir::{self, Replaced};
use roost_core::cluster::recover::{Recovered, recover};

pub const HELP: &str = "\
Use it only if a majority of the voters is lost for good, and only on one node: the survivor with the newest log. Stop
all nodes of the old cluster first. The command executes the node's whole log, and makes the node the only voter of a
cluster with a new id. Writes that never reached this node are lost. As after a restore, ids and revisions skip ahead,
and no files are deleted until `gc release`. The old data is kept in DIR/replaced-<time>. If the command is interrupted,
repeat it. Then start the node, and the others with empty directories. Without cluster.join, they need `member add`
and `member promote`.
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
    /// Returns the data directory, and the node that the configuration expects there.
    fn node(self) -> Result<(PathBuf, Option<u64>), Failure> {
        match self.data_dir {
            Some(dir) if !self.files.are_given() => Ok((dir, None)),
            data_dir => {
                let node = self.files.load(None, data_dir)?.node;
                Ok((node.data_dir, Some(node.id).filter(|id| *id != 0)))
            }
        }
    }
}

pub fn run(context: &Context, args: RecoverArgs) -> Result<(), Failure> {
    let (dir, node_id) = args.node()?;
    let shown = dir.display().to_string();
    let failed = |error| Failure::io(format_args!("cannot recover {shown}"), &error);
    if !data_dir::has_data(&dir) {
        return Err(Failure::Failed(format!("{shown} contains no data of a node")));
    }
    data_dir::check_unused(&dir).map_err(failed)?;
    let question = format!(
        "Make the node in {shown} the only voter of a new cluster? Writes that it lacks are lost, and the other nodes \
         must never start from their old disks again."
    );
    confirm(context.yes, &question)?;
    let Replaced { made: Recovered { survivor, restored }, old } = recover(&dir, node_id).map_err(failed)?;
    context.output.print(&Recovery {
        data_dir: shown,
        node_id: survivor.node_id,
        old_cluster_id: survivor.cluster_id.to_string(),
        applied_index: survivor.applied_index,
        last_log_index: survivor.last_log_index,
        cluster_id: restored.cluster_id.to_string(),
        replaced: old.map(|folder| folder.display().to_string()),
    })
}

#[derive(Debug, Serialize)]
struct Recovery {
    data_dir: String,
    node_id: u64,
    old_cluster_id: String,
    applied_index: u64,
    last_log_index: u64,
    cluster_id: String,
    replaced: Option<String>,
}

impl Report for Recovery {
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
        facts(&pairs)
    }
}
