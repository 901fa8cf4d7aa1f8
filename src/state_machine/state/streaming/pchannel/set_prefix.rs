//! Names the pchannels of a new cluster.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::Founded;
use super::publish::{GENERATION, publish};
use super::read::streaming_meta;
use super::validate::display_name;
use crate::error::Rejection;
use crate::state::catalog::channel;
use crate::state::catalog::name;
use crate::state::engine::limits::MAX_CHANNEL_PREFIX_BYTES;
use crate::state::{Apply, ApplyError, CommandContext, Flags};

/// Sets the pchannel name prefix, once per cluster. Existing names do not change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetChannelPrefix {
    /// The part of the name before `_` and the number.
    pub prefix: String,
}

impl Apply for SetChannelPrefix {
    const NAME: &'static str = "name_pchannels";
    type Reply = Founded;

    fn flags(&self) -> Flags {
        Flags::empty()
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<Founded, ApplyError> {
        let prefix = &self.prefix;
        let is_printable = |byte: u8| byte.is_ascii_graphic();
        if prefix.is_empty() || prefix.len() > MAX_CHANNEL_PREFIX_BYTES || !prefix.bytes().all(is_printable) {
            return Err(Rejection::invalid(format!("{} is no name of channels", display_name(prefix))).into());
        }
        let mut meta = streaming_meta(ctx.txn)?;
        if meta.generation > 0 {
            return Ok(Founded { changed: false });
        }
        if meta.pchannels == 0 && !channel::ever_allocated(ctx.txn)? {
            meta.channel_prefix.clone_from(prefix);
        }
        meta.generation = GENERATION;
        publish(ctx, &mut meta, false);
        Ok(Founded { changed: true })
    }
}

impl fmt::Display for SetChannelPrefix {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "name pchannels {}", name::escape(&self.prefix))
    }
}
