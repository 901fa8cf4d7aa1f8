//! Changes the configuration of resource groups. Rules, error codes and messages match Milvus.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use super::group_config::GroupConfig;
use super::placement::GroupMap;
use super::{Recorded, group};
use crate::error::Rejection;
use crate::pb::store::ResourceGroup;
use crate::state::{Apply, ApplyError, CommandContext, Flags};

/// Updates all of the groups or none.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UpdateResourceGroups {
    pub groups: Vec<(String, GroupConfig)>,
}

impl Apply for UpdateResourceGroups {
    const NAME: &'static str = "update_resource_groups";
    type Reply = Recorded;

    fn flags(&self) -> Flags {
        Flags::LONG_RUNNING
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<Recorded, ApplyError> {
        let mut groups = group::all(ctx.txn)?;
        for (name, config) in &self.groups {
            if !groups.contains_key(name) {
                return Err(Rejection::ResourceGroupNotFound { group: name.clone() }.into());
            }
            config.check(name, &groups)?;
        }
        if ctx.rules.detects_group_renames() {
            hand_over_nodes(&mut groups, &self.groups);
        }
        for (name, config) in &self.groups {
            if let Some(group) = groups.get_mut(name) {
                let nodes = std::mem::take(&mut group.nodes);
                let created = group.created;
                *group = ResourceGroup { nodes, created, ..config.to_row(name) };
            }
        }
        group::save(ctx, Some(groups))
    }
}

impl fmt::Display for UpdateResourceGroups {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "update {} resource groups", self.groups.len())
    }
}

/// Treats an update that empties a group and gives its requests and limits to an empty group as a rename. The nodes
/// move together, so that their replica can follow them without loading anything.
fn hand_over_nodes(groups: &mut GroupMap, changes: &[(String, GroupConfig)]) {
    let changes: BTreeMap<&String, &GroupConfig> = changes.iter().map(|(name, config)| (name, config)).collect();
    for (name, _) in changes.iter().filter(|(_, config)| config.limits == 0) {
        let Some(old) = groups.get(*name).filter(|old| old.requests > 0).cloned() else { continue };
        let is_successor = |(name, config): &(&&String, &&GroupConfig)| {
            config.requests == old.requests
                && config.limits == old.limits
                && groups.get(**name).is_some_and(|group| group.nodes.is_empty())
        };
        let Some((successor, _)) = changes.iter().find(is_successor) else { continue };
        groups.entry(old.name).and_modify(|group| group.nodes.clear());
        groups.entry((*successor).clone()).and_modify(|group| group.nodes = old.nodes);
    }
}
