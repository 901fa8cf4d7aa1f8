//! The plan of one run: its cluster, who uses it, and what goes wrong when. It is plain data, which a seed draws or a
//! file gives. Any part of a plan is a plan too, so a failing one shrinks by omission.

mod draw;
mod trouble;

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use rand::{Rng, RngExt};
use serde::{Deserialize, Serialize};

pub use draw::Limits;
pub use trouble::{Kind, Port, Scope, Trouble};

/// The host of the users. Roost's nodes have their numbers, from 1.
pub const USERS_HOST: u8 = 0;
/// The host of all of Milvus' processes.
pub const WORKERS_HOST: u8 = 100;

pub const STREAMING_NODES: [u8; 2] = [1, 2];
pub const QUERY_NODES: [u8; 2] = [3, 4];
pub const DATA_NODES: [u8; 2] = [5, 6];
pub const PROXIES: [u8; 2] = [7, 8];
pub const WORKERS: [u8; 8] = [1, 2, 3, 4, 5, 6, 7, 8];

pub const MILVUS_2: &str = "2.6.20";
pub const MILVUS_3: &str = "3.0.0";
/// With this setting, a dropped collection may soon be gone for good.
pub const DROP_TOLERANCE: &str = "object_storage.gc_drop_tolerance_ms";

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Plan {
    /// Then all troubles end, and the users finish their work.
    pub seconds: f64,
    pub cluster: Setup,
    pub users: Vec<UserPlan>,
    pub troubles: Vec<Trouble>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Setup {
    pub nodes: u8,
    pub milvus: String,
    /// The WALs are Pulsar's, which accept appends of a former owner.
    pub is_unfenced: bool,
    /// The kinds of WAL that the operator changes to.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub wals: Vec<String>,
    /// The nodes begin with the last release's apply version.
    pub is_older: bool,
    /// Loaded segments take no memory, but their loads reserve much.
    pub maps_files: bool,
    /// The users' keys lie among those of the streaming nodes, so an import or a move takes them along.
    pub has_node_keys: bool,
    pub row_bytes: u64,
    pub settings: BTreeMap<String, String>,
}

impl Default for Setup {
    fn default() -> Self {
        Setup {
            nodes: 3,
            milvus: MILVUS_3.into(),
            is_unfenced: false,
            wals: Vec::new(),
            is_older: false,
            maps_files: false,
            has_node_keys: false,
            row_bytes: 64,
            settings: BTreeMap::new(),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct UserPlan {
    pub role: Role,
    /// The second at which it begins.
    #[serde(default)]
    pub at: f64,
    /// The longest pause between two actions, in seconds.
    pub pause: f64,
    /// What a tenant or an operator chooses from. An action that is listed twice is twice as likely.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub does: Vec<Action>,
    /// It takes each action once, in this order.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub in_order: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Role {
    /// Has an account and a database, in which it writes and queries a few collections.
    Tenant,
    /// Gets a right, loses it, and keeps trying to use it.
    Guest,
    Operator,
    /// Asks for problems, and verifies files, backups and tables.
    Auditor,
    /// Competes with its like for keys of the etcd API.
    Keys,
    /// Competes with its like for names of collections.
    Catalog,
    Watcher,
    Leases,
    /// Allocates timestamps and ids.
    Numbers,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Action {
    // Of a tenant's writers, which also insert.
    Delete,
    Flush,
    Import,
    TwoPhaseImport,
    // Of a tenant.
    Create,
    Drop,
    Undrop,
    Reload,
    Reindex,
    ReplaceIndex,
    Idle,
    AddPartition,
    DropPartition,
    Truncate,
    Alias,
    Compact,
    AddField,
    DropField,
    AddFunction,
    AddText,
    Snapshot,
    ExportSnapshot,
    RestoreMoment,
    // Of an operator.
    Routine,
    FlushAll,
    Lead,
    Balance,
    Withdraw,
    DenyWrites,
    Collect,
    SwitchStorage,
    ChangeWal,
    UpgradeMilvus,
    Upgrade,
    Backup,
    Restore,
    Recover,
    Drill,
    Export,
    Move,
}

impl Plan {
    pub fn parse(text: &str) -> anyhow::Result<Plan> {
        Ok(serde_yaml_ng::from_str(text)?)
    }

    pub fn length(&self) -> Duration {
        Duration::from_secs_f64(self.seconds)
    }
}

/// Prints YAML with a line for each user and each trouble.
impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fn line(value: &impl Serialize) -> Result<String, fmt::Error> {
            serde_json::to_string(value).map_err(|_| fmt::Error)
        }
        writeln!(f, "seconds: {}\ncluster: {}\nusers: [", self.seconds, line(&self.cluster)?)?;
        self.users.iter().try_for_each(|user| writeln!(f, "  {},", line(user)?))?;
        writeln!(f, "]\ntroubles: [")?;
        self.troubles.iter().try_for_each(|trouble| writeln!(f, "  {},", line(trouble)?))?;
        writeln!(f, "]")
    }
}

/// Draws a number so that each order of magnitude between the bounds is equally likely. It has three decimals.
pub fn logarithmic(rng: &mut impl Rng, least: f64, most: f64) -> f64 {
    let drawn = rng.random_range(least.ln()..=most.max(least).ln()).exp();
    (drawn * 1e3).round() / 1e3
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_printed_plan_is_read_back() {
        for seed in 0..50 {
            let plan = Plan::draw(seed, &Limits { seconds: 1e4, is_in_real_time: false, has_real_nodes: false });
            assert_eq!(Plan::parse(&plan.to_string()).unwrap(), plan);
        }
        assert!(Plan::parse("troubles: [{ kind: fly }]").is_err());
    }
}
