//! The offline part of `snapshot restore` and `backup restore`: identifies the target node and replaces its data.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use roost_cluster::backup_store::{SCRATCH_DIR, ScratchDir};
use roost_cluster::data_dir;
use roost_cluster::restore::{self, RestoreOptions};
use roost_config::{self as config, Config, HostPort};
use roost_raft::types::Member;
use roost_state_machine::pb::store::AccessRemoval;
use serde::Serialize;

use crate::confirm::confirm;
use crate::context::Context;
use crate::exit::CtlError;
use crate::member::{MemberArg, check_distinct};
use crate::node_config::{self, ConfigFiles};
use crate::output::{Report, format_pairs, warn};

/// The node to restore. Options override its configuration.
#[derive(clap::Args, Debug)]
pub struct NodeArgs {
    #[command(flatten)]
    files: ConfigFiles,
    /// The node's data directory (node.data_dir)
    #[arg(long, value_name = "DIR", required_unless_present_any = node_config::OPTIONS)]
    pub data_dir: Option<PathBuf>,
    /// Id of the node that will use the directory; one of the members (node.id)
    #[arg(long, value_name = "NODE_ID", required_unless_present_any = node_config::OPTIONS)]
    #[arg(value_parser = clap::value_parser!(u64).range(1..))]
    pub node_id: Option<u64>,
    /// A voter of the new cluster; repeat the option for each, with the same list for every node
    /// (cluster.join or cluster.initial_members)
    #[arg(long = "member", value_name = "id=N,peer=H:P,client=H:P,internal=H:P")]
    #[arg(required_unless_present_any = node_config::OPTIONS)]
    pub members: Vec<MemberArg>,
}

/// One node of the new cluster.
#[derive(Debug)]
pub struct RestoreTarget {
    pub data_dir: PathBuf,
    pub node_id: u64,
    pub members: BTreeMap<u64, Member>,
}

impl NodeArgs {
    /// Reads the configuration as the node does.
    pub fn load_config(&self) -> Result<Config, CtlError> {
        self.files.load(self.node_id, self.data_dir.clone())
    }

    /// Returns the target node from the options alone if they suffice, and otherwise with its configuration.
    pub fn target(&self) -> Result<(RestoreTarget, Option<Config>), CtlError> {
        match (&self.data_dir, self.node_id) {
            (Some(data_dir), Some(node_id)) if !self.files.is_set() => {
                Ok((self.build_target(&[], data_dir.clone(), node_id)?, None))
            }
            _ => {
                let config = self.load_config()?;
                Ok((self.target_from_config(&config)?, Some(config)))
            }
        }
    }

    /// Returns the target node for a `config` from [`Self::load_config`].
    pub fn target_from_config(&self, config: &Config) -> Result<RestoreTarget, CtlError> {
        let data_dir = config.node.data_dir.clone();
        if !config.uses_join() {
            return self.build_target(&config.cluster.initial_members, data_dir, config.node.id);
        }
        let configured = config.join_members();
        let members = self.voters(&configured);
        let find_id = |peer: HostPort| members.iter().find(|(_, node)| node.peer == peer.as_str()).map(|(id, _)| *id);
        let advertised = config.locate_self().map_err(|error| CtlError::Usage(error.to_string()))?.peer;
        let not_listed =
            CtlError::Usage(format!("this node, {advertised}, is not listed: start it empty, and it joins"));
        let node_id = find_id(advertised).or_else(|| find_id(config.local_join_entry().ok()?)).ok_or(not_listed)?;
        self.build_target(&configured, data_dir, node_id)
    }

    fn voters(&self, configured: &[config::MemberConfig]) -> BTreeMap<u64, Member> {
        if self.members.is_empty() {
            configured.iter().map(to_entry).collect()
        } else {
            self.members.iter().map(MemberArg::to_entry).collect()
        }
    }

    fn build_target(
        &self,
        configured: &[config::MemberConfig],
        data_dir: PathBuf,
        node_id: u64,
    ) -> Result<RestoreTarget, CtlError> {
        check_distinct(&self.members)?;
        let members = self.voters(configured);
        if members.is_empty() {
            let text = "the configuration has no cluster.initial_members: add them, or name each voter with --member";
            return Err(CtlError::Usage(text.to_owned()));
        }
        if !members.contains_key(&node_id) {
            return Err(CtlError::Usage(format!("--node-id {node_id} is not one of the members")));
        }
        Ok(RestoreTarget { data_dir, node_id, members })
    }
}

fn to_entry(member: &config::MemberConfig) -> (u64, Member) {
    let [peer, client, internal] = [&member.peer, &member.client, &member.internal].map(|a| a.as_str().to_owned());
    (member.id, Member { peer, client, internal })
}

/// Uses the data directory, because a container may have no writable space outside its volume.
pub fn create_scratch_dir(data_dir: &Path) -> Result<ScratchDir, CtlError> {
    std::fs::create_dir_all(data_dir).map_err(|error| CtlError::io(data_dir.display(), &error))?;
    ScratchDir::new(data_dir.join(SCRATCH_DIR), None).map_err(CtlError::Failed)
}

const DATA_LOSS_WARNING: &str = "collections and partitions that are newer than the restored state lose their rows, \
                             and collections that were dropped since then lose the writes since then";

impl RestoreTarget {
    /// Fails if the node is running, warns about the data loss, and prompts before existing data is replaced.
    pub fn confirm(&self, ctx: &Context) -> Result<(), CtlError> {
        let dir = &self.data_dir;
        data_dir::check_unused(dir).map_err(|error| self.io_error(&error))?;
        warn(DATA_LOSS_WARNING);
        if !data_dir::has_data(dir) {
            return Ok(());
        }
        confirm(ctx.yes, &format!("{} contains data. Replace it with the restored node?", dir.display()))
    }

    /// Replaces the node's data with the state in a snapshot file, less the access that was removed since.
    pub fn restore(&self, file: &Path, removals: &[AccessRemoval]) -> Result<RestoredNode, CtlError> {
        let populate = |dir: &Path| {
            let node_id = self.node_id;
            let members = self.members.clone();
            let request = RestoreOptions { file: file.to_owned(), data_dir: dir.to_owned(), node_id, members };
            restore::restore_without(&request, removals)
                .map_err(|error| io::Error::other(format!("{}: {error}", file.display())))
        };
        let result = data_dir::replace(&self.data_dir, populate).map_err(|error| self.io_error(&error))?;
        Ok(RestoredNode {
            data_dir: self.data_dir.display().to_string(),
            node_id: self.node_id,
            cluster_id: result.output.cluster_id.to_string(),
            index: result.output.index,
            replaced: result.old_dir.map(|path| path.display().to_string()),
        })
    }

    fn io_error(&self, error: &io::Error) -> CtlError {
        CtlError::io(format_args!("cannot restore into {}", self.data_dir.display()), error)
    }
}

#[derive(Debug, Serialize)]
pub struct RestoredNode {
    data_dir: String,
    node_id: u64,
    cluster_id: String,
    index: u64,
    replaced: Option<String>,
}

impl Report for RestoredNode {
    fn table(&self) -> String {
        let mut pairs = vec![
            ("data_dir", self.data_dir.clone()),
            ("node", self.node_id.to_string()),
            ("cluster", format!("{} (must be the same on all nodes)", self.cluster_id)),
            ("index", self.index.to_string()),
        ];
        pairs.extend(self.replaced.clone().map(|old| ("old data", old)));
        format_pairs(&pairs)
    }
}
