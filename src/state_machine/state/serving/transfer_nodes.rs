//! Implements Milvus' legacy TransferNode: lowers the source group's `requests` and raises the target's.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::placement::DEFAULT_GROUP;
use super::{Recorded, group};
use crate::error::Rejection;
use crate::state::{Apply, ApplyError, CommandContext, Flags};

/// Shrinks `source` and grows `target` by `count` nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TransferNodes {
    pub source: String,
    pub target: String,
    pub count: i32,
}

impl Apply for TransferNodes {
    const NAME: &'static str = "transfer_nodes";
    type Reply = Recorded;

    fn flags(&self) -> Flags {
        Flags::LONG_RUNNING
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<Recorded, ApplyError> {
        let TransferNodes { ref source, ref target, count } = *self;
        if source == target {
            let message = "source resource group and target resource group should not be the same, resource group:";
            return Err(Rejection::invalid(format!("{message} {source}")).into());
        }
        if count <= 0 {
            let expected = "NumNode > 0".to_owned();
            let actual = format!("invalid NumNode {count}");
            return Err(Rejection::ParameterUnexpected { expected, actual, detail: String::new() }.into());
        }
        let mut groups = group::all(ctx.txn)?;
        for name in [source, target] {
            if !groups.contains_key(name) {
                return Err(Rejection::ResourceGroupNotFound { group: name.clone() }.into());
            }
        }
        let reduce = |number: i32| number.saturating_sub(count).max(0);
        if let Some(group) = groups.get_mut(source) {
            let nodes = group.nodes.len() as u64;
            let wanted = u64::from(count.unsigned_abs());
            if nodes < wanted {
                return Err(Rejection::TooFewNodes { group: source.clone(), nodes, wanted }.into());
            }
            group.requests = reduce(group.requests);
            if source != DEFAULT_GROUP {
                group.limits = reduce(group.limits);
            }
        }
        if let Some(group) = groups.get_mut(target) {
            group.requests = group.requests.saturating_add(count);
            group.limits = group.limits.max(group.requests);
        }
        group::save(ctx, Some(groups))
    }
}

impl fmt::Display for TransferNodes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "transfer {} nodes from resource group {} to {}", self.count, self.source, self.target)
    }
}
