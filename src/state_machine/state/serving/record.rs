//! Records what query nodes have loaded.

use std::collections::BTreeSet;
use std::{fmt, io};

use roost_machine::kv::Read;
use serde::{Deserialize, Serialize};

use super::Recorded;
use super::load::row::is_load_current;
use crate::pb::store;
use crate::state::cluster::{journal, worker};
use crate::state::engine::tables::SERVINGS;
use crate::state::{Apply, ApplyError, CommandContext, Event, Flags};

/// Fields that are `None` stay as they are.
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

impl Apply for RecordServing {
    const NAME: &'static str = "record_serving";
    type Reply = Recorded;

    fn flags(&self) -> Flags {
        Flags::empty()
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<Recorded, ApplyError> {
        let collection_id = self.collection_id;
        let old = SERVINGS.get_or_default(ctx.txn, &collection_id)?;
        if (old.is_idle() && self.replicas.is_some()) || !is_load_current(ctx.txn, collection_id, self.load_ts)? {
            return Ok(Recorded { changed: false });
        }
        let mut row = store::Serving { collection_id, ..old.clone() };
        if let Some(target) = &self.target {
            row.target_version = target.version;
            row.channels.clone_from(&target.channels);
            row.partitions.clone_from(&target.partitions);
        }
        if let Some(waiting) = self.waiting {
            row.waiting = waiting.partitions;
            row.percent = waiting.percent;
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
        if row.channels != old.channels || row.partitions != old.partitions || row.replicas != old.replicas {
            ctx.events.push(Event::ServingChanged { collection_id });
        }
        if withdraws_delegator(ctx.txn, &old, &row)? {
            ctx.events.push(Event::DelegatorWithdrawn);
        }
        Ok(Recorded { changed })
    }
}

/// Whether `new` lacks a delegator whose node is still registered. That serves its old target until it is released.
fn withdraws_delegator(read: &dyn Read, old: &store::Serving, new: &store::Serving) -> io::Result<bool> {
    fn published(row: &store::Serving) -> BTreeSet<(&str, i64)> {
        let delegators = row.replicas.iter().flat_map(|replica| &replica.delegators);
        delegators.map(|delegator| (delegator.channel.as_str(), delegator.node)).collect()
    }
    for (_, node) in published(old).difference(&published(new)) {
        if worker::find(read, *node, store::WorkerRole::QueryNode)?.is_some() {
            return Ok(true);
        }
    }
    Ok(false)
}

impl fmt::Display for RecordServing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "record serving collection={}", self.collection_id)?;
        if let Some(target) = &self.target {
            write!(f, " target={}", target.version)?;
        }
        if let Some(PartitionProgress { partitions, percent }) = self.waiting {
            write!(f, " waiting={partitions} percent={percent}")?;
        }
        self.replicas.as_ref().map_or(Ok(()), |replicas| write!(f, " replicas={}", replicas.len()))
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
