//! Settles the names of physical channels once, by the first leader that can. Existing channels keep their names.

use std::time::Instant;

use roost_core::cluster::call_error::CallError;
use roost_core::error::Rejection;
use roost_core::state::{ChannelNames, PChannelCommand};

use super::LeaderState;
use std::time::Duration;

/// Pause before the names of channels are settled again. A new cluster can settle them after its first second.
const CHANNEL_NAMES_RETRY: Duration = Duration::from_secs(1);

impl LeaderState<'_> {
    /// Returns whether channels may be created. Older members support only the default names, so other names must wait
    /// for them.
    pub(super) async fn name_channels(&mut self) -> Result<bool, CallError> {
        if self.named {
            return Ok(true);
        }
        let wanted = self.balancer.channel_prefix.clone();
        match self.propose(PChannelCommand::SetPrefix { prefix: wanted.clone() }).await {
            Ok(_) => self.named = true,
            Err(CallError::Rejected(Rejection::NotSupported { .. })) => {
                self.retry_at = Some(Instant::now() + CHANNEL_NAMES_RETRY);
                let is_there = self.leader.view()?.streaming()?.pchannels > 0;
                return Ok(is_there || wanted == ChannelNames::default().prefix());
            }
            Err(error) => return Err(error),
        }
        let names = self.leader.view()?.channel_names()?;
        if names.prefix() != wanted {
            let kept = names.prefix();
            tracing::warn!(kept, configured = wanted, "existing physical channels keep their names");
        }
        Ok(true)
    }
}
