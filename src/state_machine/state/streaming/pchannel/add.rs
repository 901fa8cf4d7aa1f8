//! Creates pchannels.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::Added;
use super::publish::publish;
use super::read::{find, streaming_meta};
use super::validate::{check_count, display_name};
use crate::error::Rejection;
use crate::pb::store;
use crate::pb::store::PChannelState;
use crate::state::catalog::channel::ChannelNames;
use crate::state::engine::limits::MAX_PCHANNELS_ADDED;
use crate::state::engine::tables::PCHANNEL_ROWS;
use crate::state::streaming::wal_change;
use crate::state::{Apply, ApplyError, CommandContext, Flags};

/// The term of a pchannel that was never assigned.
pub const FIRST_TERM: i64 = 1;

/// Creates the missing pchannels. Idempotent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AddPChannels {
    pub names: Vec<String>,
}

impl Apply for AddPChannels {
    const NAME: &'static str = "add_pchannels";
    type Reply = Added;

    fn flags(&self) -> Flags {
        Flags::LONG_RUNNING
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<Added, ApplyError> {
        check_count(self.names.len(), MAX_PCHANNELS_ADDED)?;
        let mut meta = streaming_meta(ctx.txn)?;
        let mut added = 0;
        let naming = ChannelNames::read(ctx.txn)?;
        for name in &self.names {
            let Some(number) = naming.number(name) else {
                return Err(Rejection::invalid(format!("{} is no name of a pchannel", display_name(name))).into());
            };
            if find(ctx.txn, name)?.is_some() {
                continue;
            }
            let row = store::PChannel {
                name: name.clone(),
                term: FIRST_TERM,
                state: PChannelState::Uninitialized.into(),
                changed_ms: ctx.now_ms,
                wal: wal_change::wal_of_new_channel(&meta),
                ..store::PChannel::default()
            };
            PCHANNEL_ROWS.put(ctx.txn, name, &row);
            meta.pchannels = meta.pchannels.max(u32::from(number) + 1);
            added += 1;
        }
        if meta.control_channel.is_empty() {
            meta.control_channel = naming.name(0);
        }
        if added > 0 {
            publish(ctx, &mut meta, true);
        }
        Ok(Added { count: added })
    }
}

impl fmt::Display for AddPChannels {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "add pchannels count={}", self.names.len())
    }
}
