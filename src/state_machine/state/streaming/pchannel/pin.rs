//! Keeps a pchannel on one streaming node.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::Pinned;
use super::publish::publish;
use super::read::{find, streaming_meta, streaming_node};
use super::validate::display_name;
use crate::error::Rejection;
use crate::state::catalog::name;
use crate::state::engine::tables::PCHANNEL_ROWS;
use crate::state::{Apply, ApplyError, CommandContext, Flags};

/// Pins the pchannel to this node on an operator's request. `None` removes the pin.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PinPChannel {
    pub name: String,
    pub node: Option<i64>,
}

impl Apply for PinPChannel {
    const NAME: &'static str = "pin_pchannel";
    type Reply = Pinned;

    fn flags(&self) -> Flags {
        Flags::empty()
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<Pinned, ApplyError> {
        let Some(mut row) = find(ctx.txn, &self.name)? else {
            return Err(Rejection::invalid(format!("there is no pchannel {}", display_name(&self.name))).into());
        };
        if let Some(id) = self.node
            && streaming_node(ctx.txn, id)?.is_none()
        {
            return Err(Rejection::invalid(format!("there is no live streaming node {id}")).into());
        }
        let pinned = self.node.unwrap_or(0);
        let changed = row.pinned != pinned;
        if changed {
            row.pinned = pinned;
            PCHANNEL_ROWS.put(ctx.txn, &row.name, &row);
            let mut meta = streaming_meta(ctx.txn)?;
            publish(ctx, &mut meta, true);
        }
        Ok(Pinned { changed })
    }
}

impl fmt::Display for PinPChannel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = name::escape(&self.name);
        match self.node {
            Some(node) => write!(f, "pin pchannel {name} node={node}"),
            None => write!(f, "unpin pchannel {name}"),
        }
    }
}
