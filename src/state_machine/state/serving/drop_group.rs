//! Drops a resource group. Rules, error codes and messages match Milvus.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::load::allowed_groups;
use super::placement::DEFAULT_GROUP;
use super::{Recorded, group};
use crate::error::Rejection;
use crate::state::engine::tables::DATABASES;
use crate::state::{Apply, ApplyError, CommandContext, Flags};

/// Dropping a missing group succeeds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DropResourceGroup {
    pub name: String,
}

impl Apply for DropResourceGroup {
    const NAME: &'static str = "drop_resource_group";
    type Reply = Recorded;

    fn flags(&self) -> Flags {
        Flags::LONG_RUNNING
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<Recorded, ApplyError> {
        let name = self.name.as_str();
        let mut groups = group::all(ctx.txn)?;
        let Some(group) = groups.get(name) else { return Ok(Recorded { changed: false }) };
        let reject = |expected: &str, detail: String| {
            let expected = expected.to_owned();
            let actual = name.to_owned();
            Err(Rejection::ParameterUnexpected { expected, actual, detail }.into())
        };
        let reject_default =
            || reject("not default resource group", "default resource group is not deletable".to_owned());
        if name == DEFAULT_GROUP && !ctx.rules.group_drop_checks_replicas_first() {
            return reject_default();
        }
        if let Some(collection) = group::replica_counts(ctx.txn, name)?.keys().next() {
            return Err(Rejection::ParameterUnexpected {
                expected: "empty resource group".to_owned(),
                actual: format!("resource group {name} has collection {collection} loaded"),
                detail: format!("some replicas still loaded in resource group[{name}], release it first"),
            }
            .into());
        }
        if name == DEFAULT_GROUP {
            return reject_default();
        }
        if let Some(id) = allowed_groups::listing_database(ctx.txn, name)? {
            let database = DATABASES.require(ctx.txn, &id)?.name;
            return reject("not reserved resource group", format!("the ceilings of database {database} list it"));
        }
        if group.limits != 0 {
            return reject("not empty resource group", "resource group's limits node num is not 0".to_owned());
        }
        if let Some(node) = group.nodes.first() {
            return reject("not empty resource group", format!("node {node} is still in the resource group"));
        }
        for other in groups.values() {
            for (field, peers) in [("TransferFrom", &other.transfer_from), ("TransferTo", &other.transfer_to)] {
                if peers.iter().any(|peers| peers == name) {
                    let message = format!("resource group {name} is used by {}'s `{field}`", other.name);
                    let detail = format!("{message}, remove that configuration first");
                    return reject(&format!("not `{field}` of resource group"), detail);
                }
            }
        }
        groups.remove(name);
        group::save(ctx, Some(groups))
    }
}

impl fmt::Display for DropResourceGroup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "drop resource group {}", self.name)
    }
}
