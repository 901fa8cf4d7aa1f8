//! `roostctl snapshot restore`, and what every offline restore shares: the node that it is for, and the replacement of
//! that node's data.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use roost_raft::types::Member;
use serde::Serialize;

use crate::Context;
use crate::confirm::confirm;
use crate::exit::Failure;
use crate::member::{MemberArg, check_distinct};
use crate::node_config::{self, ConfigFiles};
use crate::output::{Report, facts, warn};
use roost_core::cluster::data_dir;
use roost_core::cluster::restore::{self, Restore};
use roost_core::config::{self, Config, HostPort};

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
pub struct Target {
    pub data_dir: PathBuf,
    pub node_id: u64,
    pub members: BTreeMap<u64, Member>,
}

impl NodeArgs {
    /// Reads the configuration as the node does.
    pub fn configuration(&self) -> Result<Config, Failure> {
        self.files.load(self.node_id, self.data_dir.clone())
    }

    /// Returns the node that the options name, or else the configuration.
    pub fn target(&self) -> Result<Target, Failure> {
        match (&self.data_dir, self.node_id) {
            (Some(data_dir), Some(node_id)) if !self.files.are_given() => self.among(&[], data_dir.clone(), node_id),
            _ => self.target_in(&self.configuration()?),
        }
    }

    /// Returns the node of its [`Self::configuration`].
    pub fn target_in(&self, config: &Config) -> Result<Target, Failure> {
        let data_dir = config.node.data_dir.clone();
        if !config.joins() {
            return self.among(&config.cluster.initial_members, data_dir, config.node.id);
        }
        let listed = config.listed_members();
        let members = self.voters(&listed);
        let id_at = |peer: HostPort| members.iter().find(|(_, at)| at.peer == peer.as_str()).map(|(id, _)| *id);
        let advertised = config.locate().map_err(|error| Failure::Usage(error.to_string()))?.peer;
        let unlisted = Failure::Usage(format!("this node, {advertised}, is not listed: start it empty, and it joins"));
        let node_id = id_at(advertised).or_else(|| id_at(config.own_entry().ok()?)).ok_or(unlisted)?;
        self.among(&listed, data_dir, node_id)
    }

    fn voters(&self, configured: &[config::Member]) -> BTreeMap<u64, Member> {
        match self.members.is_empty() {
            true => configured.iter().map(entry).collect(),
            false => self.members.iter().map(MemberArg::to_entry).collect(),
        }
    }

    fn among(&self, configured: &[config::Member], data_dir: PathBuf, node_id: u64) -> Result<Target, Failure> {
        check_distinct(&self.members)?;
        let members = self.voters(configured);
        if members.is_empty() {
            let text = "the configuration has no cluster.initial_members: add them, or name each voter with --member";
            return Err(Failure::Usage(text.to_owned()));
        }
        if !members.contains_key(&node_id) {
            return Err(Failure::Usage(format!("--node-id {node_id} is not one of the members")));
        }
        Ok(Target { data_dir, node_id, members })
    }
}

fn entry(listed: &config::Member) -> (u64, Member) {
    let [peer, client, internal] = [&listed.peer, &listed.client, &listed.internal].map(|at| at.as_str().to_owned());
    (listed.id, Member { peer, client, internal })
}

const LATER_CHANGES: &str = "collections and partitions that are newer than the restored state lose their rows, and \
                             collections that were dropped since then may lose their unflushed writes. Unflushed \
                             writes that the retention of Kafka or Pulsar has deleted are lost without an error";

impl Target {
    /// Refuses a running node, says what a restore loses, and asks before data is replaced.
    pub fn confirm(&self, context: &Context) -> Result<(), Failure> {
        let dir = &self.data_dir;
        data_dir::check_unused(dir).map_err(|error| self.failed(&error))?;
        warn(LATER_CHANGES);
        if !data_dir::has_data(dir) {
            return Ok(());
        }
        confirm(context.yes, &format!("{} contains data. Replace it with the restored node?", dir.display()))
    }

    /// Replaces the node's data with the state in a snapshot file.
    pub fn restore(&self, file: &Path) -> Result<Restored, Failure> {
        self.replace(|folder| {
            let (node_id, members) = (self.node_id, self.members.clone());
            let request = Restore { file: file.to_owned(), data_dir: folder.to_owned(), node_id, members };
            restore::restore(&request).map_err(|error| io::Error::other(format!("{}: {error}", file.display())))
        })
    }

    /// Replaces the node's data with what `make` writes into a new folder.
    pub fn replace(&self, make: impl FnOnce(&Path) -> io::Result<restore::Restored>) -> Result<Restored, Failure> {
        let done = data_dir::replace(&self.data_dir, make).map_err(|error| self.failed(&error))?;
        Ok(Restored {
            data_dir: self.data_dir.display().to_string(),
            node_id: self.node_id,
            cluster_id: done.made.cluster_id.to_string(),
            index: done.made.index,
            replaced: done.old.map(|path| path.display().to_string()),
        })
    }

    fn failed(&self, error: &io::Error) -> Failure {
        Failure::io(format_args!("cannot restore into {}", self.data_dir.display()), error)
    }
}

#[derive(Debug, Serialize)]
pub struct Restored {
    data_dir: String,
    node_id: u64,
    cluster_id: String,
    index: u64,
    replaced: Option<String>,
}

impl Report for Restored {
    fn table(&self) -> String {
        let mut pairs = vec![
            ("data_dir", self.data_dir.clone()),
            ("node", self.node_id.to_string()),
            ("cluster", format!("{} (must be the same on all nodes)", self.cluster_id)),
            ("index", self.index.to_string()),
        ];
        pairs.extend(self.replaced.clone().map(|old| ("old data", old)));
        facts(&pairs)
    }
}
