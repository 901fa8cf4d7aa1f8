//! Settles the names and the number of physical channels, and creates them. Existing channels stay as they are.

use std::time::{Duration, Instant};

use roost_core::cluster::call_error::CallError;
use roost_core::error::Rejection;
use roost_core::state::limits::MAX_PCHANNELS_ADDED;
use roost_core::state::{ChannelNames, PChannelCommand};

use super::LeaderState;
use crate::balancer::snapshot::streaming_nodes;

/// Pause before the names of channels are settled again. A new cluster can settle them after its first second.
const CHANNEL_NAMES_RETRY: Duration = Duration::from_secs(1);

impl LeaderState<'_> {
    /// Returns whether channels may be created. Older members support only the default channels, so others must wait
    /// for them.
    pub(super) async fn name_channels(&mut self) -> Result<bool, CallError> {
        if self.named {
            return Ok(true);
        }
        let prefix = self.balancer.channel_prefix.clone();
        let is_usual = prefix == ChannelNames::default().prefix();
        self.has_prefix = self.has_prefix || self.settle(PChannelCommand::SetPrefix { prefix }).await?;
        let change = self.config.streaming.channel_change(&self.leader.view()?.streaming()?);
        let has_channels = match change {
            Some(command) => self.settle(command).await?,
            None => true,
        };
        self.named = self.has_prefix && has_channels;
        if self.named {
            self.warn_of_kept_channels()?;
            return Ok(true);
        }
        self.retry_at = Some(Instant::now() + CHANNEL_NAMES_RETRY);
        Ok(self.leader.view()?.streaming()?.pchannels > 0 || (has_channels && is_usual))
    }

    /// Returns false if some member does not know the command yet.
    async fn settle(&self, command: PChannelCommand) -> Result<bool, CallError> {
        match self.propose(command).await {
            Ok(_) => Ok(true),
            Err(CallError::Rejected(Rejection::NotSupported { .. })) => Ok(false),
            Err(error) => Err(error),
        }
    }

    fn warn_of_kept_channels(&self) -> Result<(), CallError> {
        let view = self.leader.view()?;
        let stored = view.streaming()?;
        let names = view.channel_names()?;
        let wanted = &self.config.streaming;
        if stored.topics.is_empty() != wanted.topics.is_empty() {
            tracing::warn!(first = names.of(0), "existing physical channels keep their names despite streaming.topics");
        } else if stored.topics.is_empty() && names.prefix() != self.balancer.channel_prefix {
            let configured = &self.balancer.channel_prefix;
            tracing::warn!(kept = names.prefix(), configured, "existing physical channels keep their names");
        }
        let configured = if wanted.topics.is_empty() { wanted.pchannels.into() } else { wanted.topics.len() };
        let kept = usize::from(stored.carrying_pchannels());
        if kept > configured {
            tracing::warn!(kept, configured, "existing physical channels are never removed");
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
            let wanted = match stored.topics.len() {
                // Collections may be on more channels than are configured now.
                0 => self.config.streaming.pchannels.max(stored.carrying_pchannels()),
                topics => u16::try_from(topics).unwrap_or(u16::MAX),
            };
            let known = view.channel_names()?;
            (u16::try_from(stored.pchannels).unwrap_or(u16::MAX)..wanted).map(|number| known.of(number)).collect()
        };
        for chunk in names.chunks(MAX_PCHANNELS_ADDED) {
            self.propose(PChannelCommand::Add { names: chunk.to_vec() }).await?;
        }
        Ok(true)
    }
}
