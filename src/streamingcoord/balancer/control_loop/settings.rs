//! Follows changes of the settings while the balancer runs.

use std::sync::Arc;
use std::time::Duration;

use roost_core::config::Config;
use tokio::time::{Interval, MissedTickBehavior, interval};

use super::LeaderState;
use crate::balancer::Balancer;
use crate::balancer::metrics::Cause;
use crate::policy::{Policy, VChannelFair};

/// Returns the configured policy. Another node may have accepted a name that this program lacks, and channels must be
/// assigned all the same.
pub(super) fn policy(balancer: &Balancer, config: &Config) -> Arc<dyn Policy> {
    let name = &config.streaming.balancer_policy;
    let Some(policy) = balancer.policies.get(name) else {
        tracing::error!(policy = name, "streaming.balancer_policy names no policy of this program; using the default");
        return Arc::new(VChannelFair);
    };
    policy
}

impl LeaderState<'_> {
    /// Returns the timer of the periodic checks. Its first tick is at once.
    pub(super) fn check_interval(&self) -> Interval {
        let mut check = interval(Duration::from_millis(self.config.streaming.balancer_check_interval_ms));
        check.set_missed_tick_behavior(MissedTickBehavior::Delay);
        check
    }

    pub(super) fn adopt_settings(&mut self, check: &mut Interval) {
        let before = std::mem::replace(&mut self.config, self.balancer.config.get());
        let (old, new) = (&before.streaming, &self.config.streaming);
        if old == new {
            return;
        }
        self.named &= old.pchannels == new.pchannels && old.topics == new.topics;
        self.policy = policy(self.balancer, &self.config);
        *check = self.check_interval();
        self.due.insert(Cause::Settings);
    }
}
