//! Sets the number of pchannels, or the topics that they use.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::Founded;
use super::publish::publish;
use super::read::streaming_meta;
use super::validate::{check_count, display_name};
use crate::error::Rejection;
use crate::state::catalog::channel;
use crate::state::catalog::channel::{ChannelNames, PCHANNELS};
use crate::state::engine::limits::MAX_PCHANNELS_ADDED;
use crate::state::{Apply, ApplyError, CommandContext, Flags};

/// Sets the initial pchannels: the pre-created message queue `topics`, or else `count` generated names. Once a
/// pchannel is in use, this can only extend an existing topic list. Idempotent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetChannels {
    pub count: u16,
    pub topics: Vec<String>,
}

impl Apply for SetChannels {
    const NAME: &'static str = "set_pchannels";
    type Reply = Founded;

    fn flags(&self) -> Flags {
        Flags::IDEMPOTENT | Flags::LONG_RUNNING
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<Founded, ApplyError> {
        let SetChannels { count, ref topics } = *self;
        check_count(topics.len(), MAX_PCHANNELS_ADDED)?;
        if !(1..=PCHANNELS).contains(&count) {
            let detail = format!("a cluster begins with 1 to {PCHANNELS} pchannels, not {count}");
            return Err(Rejection::invalid(detail).into());
        }
        if let Some(topic) = topics.iter().find(|topic| !ChannelNames::is_valid_topic(topic)) {
            return Err(Rejection::invalid(format!("{} is no name of a pchannel", display_name(topic))).into());
        }
        let old = streaming_meta(ctx.txn)?;
        let mut meta = old.clone();
        if channel::is_layout_fixed(ctx.txn)? {
            if !meta.topics.is_empty() {
                add_missing(&mut meta.topics, topics);
            }
        } else {
            meta.topics.clear();
            add_missing(&mut meta.topics, topics);
            let len = u32::try_from(meta.topics.len()).ok().filter(|len| *len > 0);
            meta.initial_pchannels = len.unwrap_or(count.into());
        }
        let changed = meta != old;
        if changed {
            publish(ctx, &mut meta, true);
        }
        Ok(Founded { changed })
    }
}

impl fmt::Display for SetChannels {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "set pchannels count={} topics={}", self.count, self.topics.len())
    }
}

fn add_missing(existing: &mut Vec<String>, topics: &[String]) {
    for topic in topics {
        if existing.len() < MAX_PCHANNELS_ADDED && !existing.contains(topic) {
            existing.push(topic.clone());
        }
    }
}
