//! Moves replicas of a loaded collection to another resource group. Rules, error codes and messages match Milvus.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::load::replicas;
use super::placement::GroupMap;
use super::{Recorded, group};
use crate::error::Rejection;
use crate::pb::store;
use crate::state::catalog::collection;
use crate::state::engine::tables::LOADS;
use crate::state::{Apply, ApplyError, CommandContext, Flags};

/// The replicas are chosen when the command is applied, so that concurrent changes do not undo each other.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TransferReplicas {
    pub collection_id: i64,
    pub source: String,
    pub target: String,
    pub count: i64,
    /// Hybrid timestamp of the change.
    pub ts: u64,
}

impl Apply for TransferReplicas {
    const NAME: &'static str = "transfer_replicas";
    type Reply = Recorded;

    fn flags(&self) -> Flags {
        Flags::LONG_RUNNING
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<Recorded, ApplyError> {
        let row = collection::find_by_id(ctx.txn, self.collection_id)?;
        let load = LOADS.get(ctx.txn, &row.id)?;
        let groups = self.replica_groups(&group::all(ctx.txn)?, load.as_ref(), &row.name)?;
        let changed = replicas::check_and_change(ctx, self.collection_id, &groups, self.ts)?;
        Ok(Recorded { changed })
    }
}

impl fmt::Display for TransferReplicas {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let TransferReplicas { collection_id, source, target, count, .. } = self;
        write!(f, "transfer {count} replicas of collection {collection_id} from {source} to {target}")
    }
}

impl TransferReplicas {
    /// Returns the group of each replica of `load` after the transfer. `collection` is the name to use in errors.
    pub fn replica_groups(
        &self,
        groups: &GroupMap,
        load: Option<&store::Load>,
        collection: &str,
    ) -> Result<Vec<String>, Rejection> {
        self.check(groups)?;
        let TransferReplicas { source, target, count, .. } = self;
        let Some(load) = load else {
            return Err(Rejection::CollectionNotLoaded { collection: collection.to_owned(), detail: String::new() });
        };
        let mut assigned: Vec<String> = load.replicas.iter().map(|replica| replica.resource_group.clone()).collect();
        let count = usize::try_from(*count).unwrap_or(usize::MAX);
        if count > assigned.len() {
            let detail = "the number of replicas to transfer is greater than the number of replicas in the collection";
            return Err(unexpected(&count.to_string(), assigned.len().to_string(), detail));
        }
        let in_source: Vec<&mut String> = assigned.iter_mut().filter(|group| *group == source).collect();
        if in_source.len() < count {
            let message = format!("only found [{}] replicas of collection [{collection}]", in_source.len());
            let actual = format!("{message} in source resource group [{source}], but {count} require");
            let expected = "NumReplica not greater than the number of replica in source resource group";
            return Err(unexpected(expected, actual, ""));
        }
        for group in in_source.into_iter().take(count) {
            target.clone_into(group);
        }
        Ok(assigned)
    }

    fn check(&self, groups: &GroupMap) -> Result<(), Rejection> {
        let TransferReplicas { source, target, count, .. } = self;
        if let Some(group) = [source, target].into_iter().find(|group| !groups.contains_key(*group)) {
            return Err(Rejection::ResourceGroupNotFound { group: group.clone() });
        }
        if source == target {
            let message = "source resource group and target resource group should not be the same, resource group:";
            return Err(Rejection::invalid(format!("{message} {source}")));
        }
        if *count <= 0 {
            return Err(unexpected("NumReplica > 0", format!("invalid NumReplica {count}"), ""));
        }
        Ok(())
    }
}

fn unexpected(expected: &str, actual: String, detail: &str) -> Rejection {
    Rejection::ParameterUnexpected { expected: expected.to_owned(), actual, detail: detail.to_owned() }
}
