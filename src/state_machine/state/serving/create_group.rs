//! Creates a resource group. Rules, error codes and messages match Milvus.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::group_config::GroupConfig;
use super::{Recorded, group};
use crate::error::Rejection;
use crate::pb::store::ResourceGroup;
use crate::state::engine::limits::{MAX_NAME_BYTES, MAX_RESOURCE_GROUPS, test_scaled};
use crate::state::{Apply, ApplyError, CommandContext, Flags};

/// Creating the same group again succeeds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CreateResourceGroup {
    pub name: String,
    pub config: GroupConfig,
}

impl Apply for CreateResourceGroup {
    const NAME: &'static str = "create_resource_group";
    type Reply = Recorded;

    fn flags(&self) -> Flags {
        Flags::LONG_RUNNING
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<Recorded, ApplyError> {
        let CreateResourceGroup { name, config } = self;
        if name.is_empty() {
            return Err(Rejection::missing("resource group name couldn't be empty").into());
        }
        if name.len() > MAX_NAME_BYTES {
            return Err(Rejection::invalid(format!("the name of a resource group has {} bytes", name.len())).into());
        }
        let mut groups = group::all(ctx.txn)?;
        if let Some(old) = groups.get(name) {
            if (ResourceGroup { nodes: Vec::new(), created: 0, ..old.clone() }) == config.to_row(name) {
                return Ok(Recorded { changed: false });
            }
            return Err(Rejection::ResourceGroupExists { group: name.clone() }.into());
        }
        if groups.len() >= test_scaled(MAX_RESOURCE_GROUPS) {
            let limit = u64::try_from(test_scaled(MAX_RESOURCE_GROUPS)).unwrap_or(u64::MAX);
            return Err(Rejection::ResourceGroupLimit { group: name.clone(), limit }.into());
        }
        config.check(name, &groups)?;
        let created = if ctx.rules.records_group_creation() { ctx.index } else { 0 };
        groups.insert(name.clone(), ResourceGroup { created, ..config.to_row(name) });
        group::save(ctx, Some(groups))
    }
}

impl fmt::Display for CreateResourceGroup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "create resource group {} {}", self.name, self.config)
    }
}
