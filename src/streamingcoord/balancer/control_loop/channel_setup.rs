//! Commits the configured pchannel names and count, and creates the channels. Existing channels are never changed.

use roost_cluster::call_error::CallError;
use roost_state_machine::state::engine::limits::MAX_PCHANNELS_ADDED;
use roost_state_machine::state::streaming::pchannel::{AddPChannels, SetChannelPrefix};

use super::ControlLoop;
use crate::balancer::snapshot::streaming_nodes;

impl ControlLoop<'_> {
    /// Commits the channel configuration, once a term and whenever it has changed.
    pub(super) async fn configure_channels(&mut self) -> Result<(), CallError> {
        if self.channels_configured {
            return Ok(());
        }
        self.leader.propose(SetChannelPrefix { prefix: self.balancer.deps.channel_prefix.clone() }).await?;
        let change = self.config.streaming.channel_change(&self.leader.view()?.streaming()?);
        if let Some(change) = change {
            self.leader.propose(change).await?;
        }
        self.channels_configured = true;
        self.warn_on_config_mismatch()
    }

    fn warn_on_config_mismatch(&self) -> Result<(), CallError> {
        let view = self.leader.view()?;
        let stored = view.streaming()?;
        let names = view.channel_names()?;
        let config = &self.config.streaming;
        if stored.topics.is_empty() != config.topics.is_empty() {
            tracing::warn!(
                first = names.name(0),
                "existing physical channels keep their names despite streaming.topics"
            );
        } else if stored.topics.is_empty() && names.prefix() != self.balancer.deps.channel_prefix {
            let configured = &self.balancer.deps.channel_prefix;
            tracing::warn!(kept = names.prefix(), configured, "existing physical channels keep their names");
        }
        let configured = if config.topics.is_empty() { config.pchannels.into() } else { config.topics.len() };
        let current = usize::from(stored.pchannel_count());
        if current > configured {
            tracing::warn!(current, configured, "existing physical channels are never removed");
        }
        Ok(())
    }

    /// Creates the configured channels once there is a node for them. Returns whether there are any channels.
    pub(super) async fn add_channels(&mut self) -> Result<bool, CallError> {
        let names: Vec<String> = {
            let view = self.leader.view()?;
            let stored = view.streaming()?;
            if stored.pchannels == 0 && streaming_nodes(&view, &self.balancer.deps.nodes.exited())?.is_empty() {
                return Ok(false);
            }
            let count = match stored.topics.len() {
                // Collections may be on more channels than are configured now.
                0 => self.config.streaming.pchannels.max(stored.pchannel_count()),
                topics => u16::try_from(topics).unwrap_or(u16::MAX),
            };
            let naming = view.channel_names()?;
            (u16::try_from(stored.pchannels).unwrap_or(u16::MAX)..count).map(|number| naming.name(number)).collect()
        };
        for chunk in names.chunks(MAX_PCHANNELS_ADDED) {
            self.leader.propose(AddPChannels { names: chunk.to_vec() }).await?;
        }
        Ok(true)
    }
}
