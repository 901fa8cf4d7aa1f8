//! Commits the configured pchannel names and count, and creates the channels. Existing channels are never changed.

use std::time::{Duration, Instant};

use roost_cluster::call_error::CallError;
use roost_state_machine::error::Rejection;
use roost_state_machine::state::engine::limits::MAX_PCHANNELS_ADDED;
use roost_state_machine::state::{ChannelNames, PChannelCommand};

use super::ControlLoop;
use crate::balancer::snapshot::streaming_nodes;

/// Delay between attempts to commit the channel configuration. A new cluster rejects it during its first second.
const CONFIGURE_RETRY_DELAY: Duration = Duration::from_secs(1);

impl ControlLoop<'_> {
    /// Commits the channel configuration and returns whether channels may be created. Older members support only the
    /// default channels, so a custom configuration must wait until they are upgraded.
    pub(super) async fn configure_channels(&mut self) -> Result<bool, CallError> {
        if self.channels_configured {
            return Ok(true);
        }
        let prefix = self.balancer.channel_prefix.clone();
        let is_default = prefix == ChannelNames::default().prefix();
        self.has_prefix = self.has_prefix || self.try_propose(PChannelCommand::SetPrefix { prefix }).await?;
        let change = self.config.streaming.channel_change(&self.leader.view()?.streaming()?);
        let has_channels = match change {
            Some(command) => self.try_propose(command).await?,
            None => true,
        };
        self.channels_configured = self.has_prefix && has_channels;
        if self.channels_configured {
            self.warn_on_config_mismatch()?;
            return Ok(true);
        }
        self.retry_at = Some(Instant::now() + CONFIGURE_RETRY_DELAY);
        Ok(self.leader.view()?.streaming()?.pchannels > 0 || (has_channels && is_default))
    }

    /// Returns false if some member does not support the command yet.
    async fn try_propose(&self, command: PChannelCommand) -> Result<bool, CallError> {
        match self.propose(command).await {
            Ok(_) => Ok(true),
            Err(CallError::Rejected(Rejection::NotSupported { .. })) => Ok(false),
            Err(error) => Err(error),
        }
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
        } else if stored.topics.is_empty() && names.prefix() != self.balancer.channel_prefix {
            let configured = &self.balancer.channel_prefix;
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
            if stored.pchannels == 0 && streaming_nodes(&view, &self.balancer.nodes.exited())?.is_empty() {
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
            self.propose(PChannelCommand::Add { names: chunk.to_vec() }).await?;
        }
        Ok(true)
    }
}
