//! QueryCoord's replicated state. The leader collects the query nodes' reports and persists what a new leader and the
//! proxies need immediately: the current target, the delegator of each vchannel, and the load progress.
//!
//! - `group`: the configured resource groups; `placement`: the assignment of query nodes to groups;
//! - `transfer`: replica transfers between groups; `idle`: collections that are released until their next search;
//! - `unserved`: changes that delegators may still lack.

mod group;
mod idle;
pub mod load;
mod placement;
mod transfer;
pub(super) mod unserved;

use std::fmt;
use std::io;

use roost_machine::kv::Txn;
use serde::{Deserialize, Serialize};

use crate::pb::store;
use crate::state::cluster::journal;
use crate::state::engine::context::{ApplyError, CommandContext, CommandResult};
use crate::state::engine::event::Event;
use crate::state::engine::reply::Reply;
use crate::state::engine::tables::{BALANCE, LOADS, SERVINGS};
use crate::state::serving::load::{ClusterReplicas, LoadSettings};

pub use group::{
    ChangeReplicas, DEFAULT_GROUP, GroupConfig, UNBOUNDED, all as groups, needs_placement, replica_counts,
};
pub use idle::{IDLE_RELEASE_SINCE, IDLE_TIMEOUT_KEYS, idle_timeout};
pub use placement::{GroupMap, group_label, place_nodes};
pub use transfer::TransferReplicas;
pub use unserved::{ConfirmChanges, MIN_VERSION_SINCE};

/// The first apply version that records which collections use the extended deadline for delegator switches.
pub const SLOW_SWITCHES_SINCE: u32 = 12;

/// The Raft log stores variants by index: only append variants, never reorder, change or remove them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ServingCommand {
    Record(RecordServing),
    /// Creating the same group again succeeds.
    CreateGroup {
        name: String,
        config: GroupConfig,
    },
    /// Updates all of the groups or none.
    UpdateGroups {
        groups: Vec<(String, GroupConfig)>,
    },
    /// Dropping a missing group succeeds.
    DropGroup {
        name: String,
    },
    /// Shrinks `source` and grows `target` by `count` nodes.
    TransferNodes {
        source: String,
        target: String,
        count: i32,
    },
    /// Proposed by the leader when nodes have joined or left: records the group of each node.
    PlaceNodes,
    ChangeReplicas(ChangeReplicas),
    /// Changes the replicas of the listed collections, if loaded. Without `settings`, each uses its own properties.
    ConfigureLoads {
        collections: Vec<i64>,
        settings: Option<LoadSettings>,
    },
    /// Sets the query node balancing options. Fields that are `None` stay as they are.
    SetBalance {
        policy: Option<String>,
        suspended: Option<bool>,
    },
    /// Stores the cluster-wide replica settings once loaded collections match them. Automatic loads use them too.
    SetClusterReplicas(ClusterReplicas),
    /// Proposed by the leader once the replicas added by a load can serve. `load_ts` is as in [`RecordServing`].
    CompleteReplicas {
        collection_id: i64,
        load_ts: u64,
    },
    TransferReplicas(TransferReplicas),
    /// Records whether delegators may be switching under the extended deadline, which a new leader must then wait out.
    SetSlowSwitches {
        collection_id: i64,
        are_slow: bool,
    },
    /// Makes a collection idle, unless a load request is pending. `load_ts` is as in [`RecordServing`].
    ReleaseIdle {
        collection_id: i64,
        load_ts: u64,
    },
    /// Begins to load an idle collection again. `ts` is later than the version of any data on query nodes.
    Wake {
        collection_id: i64,
        ts: u64,
    },
    ConfirmChanges(ConfirmChanges),
}

/// Variants are stored by index: only append them, never reorder, change or remove them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ServingReply {
    /// The reply to every command.
    Recorded {
        /// False if nothing changed, or if the load has changed since.
        changed: bool,
    },
}

/// Records what query nodes have loaded. Fields that are `None` stay as they are.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordServing {
    pub collection_id: i64,
    /// The load's `updated_ts` as seen by the proposer. If the load has changed since, the command is a no-op.
    pub load_ts: u64,
    pub target: Option<ServedTarget>,
    pub waiting: Option<PartitionProgress>,
    pub replicas: Option<Vec<ServedReplica>>,
}

/// The collection's current target.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServedTarget {
    pub version: i64,
    /// Sorted in ascending order, as is `partitions`.
    pub channels: Vec<String>,
    pub partitions: Vec<i64>,
}

/// The number of partitions that are still loading, and their progress.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionProgress {
    pub partitions: u32,
    pub percent: u32,
}

/// The nodes of a replica; see `store::ServingReplica`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServedReplica {
    pub id: i64,
    pub nodes: Vec<i64>,
    pub streaming_nodes: Vec<i64>,
    /// The vchannel, the node, and whether the node can serve requests.
    pub delegators: Vec<(String, i64, bool)>,
}

impl ServingCommand {
    /// Returns the name for metrics and traces.
    pub fn name(&self) -> &'static str {
        match self {
            ServingCommand::Record(_) => "record_serving",
            ServingCommand::CreateGroup { .. } => "create_resource_group",
            ServingCommand::UpdateGroups { .. } => "update_resource_groups",
            ServingCommand::DropGroup { .. } => "drop_resource_group",
            ServingCommand::TransferNodes { .. } => "transfer_nodes",
            ServingCommand::PlaceNodes => "place_nodes",
            ServingCommand::ChangeReplicas(_) => "change_replicas",
            ServingCommand::ConfigureLoads { .. } => "configure_loads",
            ServingCommand::SetBalance { .. } => "set_balance",
            ServingCommand::SetClusterReplicas(_) => "set_cluster_replicas",
            ServingCommand::CompleteReplicas { .. } => "complete_replicas",
            ServingCommand::TransferReplicas(_) => "transfer_replicas",
            ServingCommand::SetSlowSwitches { .. } => "set_slow_switches",
            ServingCommand::ReleaseIdle { .. } => "release_idle",
            ServingCommand::Wake { .. } => "wake_collection",
            ServingCommand::ConfirmChanges(_) => "confirm_served_changes",
        }
    }

    pub(super) fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> CommandResult {
        match self {
            ServingCommand::Record(command) => command.apply(ctx),
            ServingCommand::CreateGroup { name, config } => group::create(ctx, name, config),
            ServingCommand::UpdateGroups { groups } => group::update(ctx, groups),
            ServingCommand::DropGroup { name } => group::drop(ctx, name),
            ServingCommand::TransferNodes { source, target, count } => group::transfer(ctx, source, target, *count),
            ServingCommand::PlaceNodes => group::save(ctx, None),
            ServingCommand::ChangeReplicas(command) => command.apply(ctx),
            ServingCommand::ConfigureLoads { collections, settings } => {
                load::configure(ctx, collections, settings.as_ref()).map(|changed| ServingReply::Recorded { changed })
            }
            ServingCommand::SetBalance { policy, suspended } => set_balance(ctx, policy.as_ref(), *suspended),
            ServingCommand::SetClusterReplicas(replicas) => set_cluster_replicas(ctx, replicas),
            ServingCommand::CompleteReplicas { collection_id, load_ts } => {
                complete_replicas(ctx.txn, *collection_id, *load_ts)
            }
            ServingCommand::TransferReplicas(command) => command.apply(ctx),
            ServingCommand::SetSlowSwitches { collection_id, are_slow } => {
                set_slow_switches(ctx.txn, *collection_id, *are_slow)
            }
            ServingCommand::ReleaseIdle { collection_id, load_ts } => idle::release(ctx, *collection_id, *load_ts),
            ServingCommand::Wake { collection_id, ts } => idle::wake(ctx, *collection_id, *ts),
            ServingCommand::ConfirmChanges(command) => command.apply(ctx),
        }
        .map(Reply::Serving)
    }
}

fn set_balance(
    ctx: &mut CommandContext<'_, '_>,
    policy: Option<&String>,
    suspended: Option<bool>,
) -> Result<ServingReply, ApplyError> {
    let old = BALANCE.get_or_default(ctx.txn, &())?;
    let policy = policy.unwrap_or(&old.policy).clone();
    let new = store::Balance { policy, suspended: suspended.unwrap_or(old.suspended), ..old.clone() };
    BALANCE.put(ctx.txn, &(), &new);
    ctx.events.push(Event::ServingChanged { collection_id: Event::CLUSTER_WIDE });
    Ok(ServingReply::Recorded { changed: new != old })
}

fn set_cluster_replicas(
    ctx: &mut CommandContext<'_, '_>,
    config: &ClusterReplicas,
) -> Result<ServingReply, ApplyError> {
    let old = BALANCE.get_or_default(ctx.txn, &())?;
    let new = store::Balance {
        replicas: config.settings.replicas,
        resource_groups: config.settings.groups.clone(),
        replicas_forced: config.forced,
        ..old.clone()
    };
    BALANCE.put(ctx.txn, &(), &new);
    Ok(ServingReply::Recorded { changed: new != old })
}

/// Whether the load exists and has not changed since `load_ts`.
fn is_load_current(txn: &Txn<'_>, collection_id: i64, load_ts: u64) -> io::Result<bool> {
    Ok(LOADS.get(txn, &collection_id)?.is_some_and(|load| load.updated_ts == load_ts))
}

fn complete_replicas(txn: &mut Txn<'_>, collection_id: i64, load_ts: u64) -> Result<ServingReply, ApplyError> {
    let mut row = SERVINGS.get_or_default(txn, &collection_id)?;
    let changed = !row.awaited_replicas.is_empty() && is_load_current(txn, collection_id, load_ts)?;
    if changed {
        row.awaited_replicas.clear();
        SERVINGS.put(txn, &collection_id, &row);
    }
    Ok(ServingReply::Recorded { changed })
}

fn set_slow_switches(txn: &mut Txn<'_>, collection_id: i64, are_slow: bool) -> Result<ServingReply, ApplyError> {
    let row = SERVINGS.get_or_default(txn, &collection_id)?;
    let changed = row.has_slow_switches != are_slow && LOADS.get(txn, &collection_id)?.is_some();
    if changed {
        SERVINGS.put(txn, &collection_id, &store::Serving { collection_id, has_slow_switches: are_slow, ..row });
    }
    Ok(ServingReply::Recorded { changed })
}

impl RecordServing {
    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<ServingReply, ApplyError> {
        let collection_id = self.collection_id;
        let old = SERVINGS.get_or_default(ctx.txn, &collection_id)?;
        if (old.is_idle() && self.replicas.is_some()) || !is_load_current(ctx.txn, collection_id, self.load_ts)? {
            return Ok(ServingReply::Recorded { changed: false });
        }
        let mut row = store::Serving { collection_id, ..old.clone() };
        if let Some(target) = &self.target {
            row.target_version = target.version;
            row.channels.clone_from(&target.channels);
            row.partitions.clone_from(&target.partitions);
        }
        if let Some(waiting) = self.waiting {
            (row.waiting, row.percent) = (waiting.partitions, waiting.percent);
            if row.waiting == 0 {
                row.is_whole_awaited = false;
                row.requested_partitions.clear();
            }
        }
        if let Some(replicas) = &self.replicas {
            row.replicas = replicas.iter().map(store::ServingReplica::from).collect();
        }
        if !row.is_idle() && row.unserved_channel().is_none() {
            row.set_residency(store::Residency::Resident);
        }
        let changed = row != old;
        if changed {
            SERVINGS.put(ctx.txn, &collection_id, &row);
        }
        if row.partitions != old.partitions {
            let detail = format!("{} partitions", row.partitions.len());
            journal::event(journal::LOAD, "completed", collection_id)
                .collection(collection_id)
                .detail(detail)
                .write(ctx)?;
        }
        // Progress is read on request, so it needs no event.
        if (&row.channels, &row.partitions, &row.replicas) != (&old.channels, &old.partitions, &old.replicas) {
            ctx.events.push(Event::ServingChanged { collection_id });
        }
        Ok(ServingReply::Recorded { changed })
    }
}

impl From<&ServedReplica> for store::ServingReplica {
    fn from(replica: &ServedReplica) -> Self {
        let delegator = |(channel, node, serviceable): &(String, i64, bool)| store::Delegator {
            channel: channel.clone(),
            node: *node,
            serviceable: *serviceable,
        };
        store::ServingReplica {
            id: replica.id,
            nodes: replica.nodes.clone(),
            streaming_nodes: replica.streaming_nodes.clone(),
            delegators: replica.delegators.iter().map(delegator).collect(),
        }
    }
}

/// Records that more partitions of a loaded collection are to be loaded.
pub(super) fn wait_for_partitions(txn: &mut Txn<'_>, collection_id: i64, partitions: u32) -> io::Result<()> {
    if partitions > 0
        && let Some(mut row) = SERVINGS.get(txn, &collection_id)?
    {
        (row.waiting, row.percent) = (row.waiting.saturating_add(partitions), 0);
        SERVINGS.put(txn, &collection_id, &row);
    }
    Ok(())
}

/// Records that a load of the whole collection waits for the partitions that are being loaded, if there are any.
pub(super) fn wait_for_collection(txn: &mut Txn<'_>, collection_id: i64) -> io::Result<()> {
    if let Some(row) = SERVINGS.get(txn, &collection_id)?.filter(|row| row.waiting > 0) {
        SERVINGS.put(txn, &collection_id, &store::Serving { is_whole_awaited: true, ..row });
    }
    Ok(())
}

/// Records the replicas that a load adds to an already serving collection. A first load waits for all replicas anyway.
pub(super) fn wait_for_replicas(txn: &mut Txn<'_>, old: &store::Load, new: &store::Load) -> io::Result<()> {
    let Some(mut row) = SERVINGS.get(txn, &new.collection_id)?.filter(|row| row.target_version != 0) else {
        return Ok(());
    };
    let is_awaited = |r: &&store::Replica| !old.replicas.contains(r) || row.awaited_replicas.contains(&r.id);
    row.awaited_replicas = new.replicas.iter().filter(is_awaited).map(|replica| replica.id).collect();
    SERVINGS.put(txn, &new.collection_id, &row);
    Ok(())
}

impl fmt::Display for ServingCommand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ServingCommand::Record(RecordServing { collection_id, target, waiting, replicas, .. }) => {
                write!(f, "record serving collection={collection_id}")?;
                if let Some(target) = target {
                    write!(f, " target={}", target.version)?;
                }
                if let Some(PartitionProgress { partitions, percent }) = waiting {
                    write!(f, " waiting={partitions} percent={percent}")?;
                }
                replicas.as_ref().map_or(Ok(()), |replicas| write!(f, " replicas={}", replicas.len()))
            }
            ServingCommand::CreateGroup { name, config } => write!(f, "create resource group {name} {config}"),
            ServingCommand::UpdateGroups { groups } => write!(f, "update {} resource groups", groups.len()),
            ServingCommand::DropGroup { name } => write!(f, "drop resource group {name}"),
            ServingCommand::TransferNodes { source, target, count } => {
                write!(f, "transfer {count} nodes from resource group {source} to {target}")
            }
            ServingCommand::PlaceNodes => write!(f, "place query nodes in resource groups"),
            ServingCommand::ConfigureLoads { collections, .. } => write!(f, "configure {} loads", collections.len()),
            ServingCommand::SetBalance { policy, suspended } => {
                write!(f, "balance policy={policy:?} suspended={suspended:?}")
            }
            ServingCommand::SetClusterReplicas(ClusterReplicas { settings, forced }) => {
                write!(f, "cluster replicas={} groups={} forced={forced}", settings.replicas, settings.groups.len())
            }
            ServingCommand::ChangeReplicas(ChangeReplicas { collection_id, groups, .. }) => {
                write!(f, "change replicas collection={collection_id} replicas={}", groups.len())
            }
            ServingCommand::CompleteReplicas { collection_id, .. } => {
                write!(f, "complete replicas collection={collection_id}")
            }
            ServingCommand::TransferReplicas(TransferReplicas { collection_id, source, target, count, .. }) => {
                write!(f, "transfer {count} replicas of collection {collection_id} from {source} to {target}")
            }
            ServingCommand::SetSlowSwitches { collection_id, are_slow } => {
                write!(f, "slow switches collection={collection_id} are_slow={are_slow}")
            }
            ServingCommand::ReleaseIdle { collection_id, .. } => write!(f, "release idle collection={collection_id}"),
            ServingCommand::Wake { collection_id, .. } => write!(f, "wake collection={collection_id}"),
            ServingCommand::ConfirmChanges(ConfirmChanges { collection_id, min_version, .. }) => {
                write!(f, "confirm served changes collection={collection_id} min_version={min_version}")
            }
        }
    }
}
