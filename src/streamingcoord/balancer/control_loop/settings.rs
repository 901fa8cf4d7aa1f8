//! Applies configuration changes while the balancer runs.

use std::sync::Arc;
use std::time::Duration;

use roost_config::Config;
use tokio::time::{Interval, MissedTickBehavior, interval};

use super::ControlLoop;
use crate::balancer::Balancer;
use crate::balancer::metrics::PlanTrigger;
use crate::policy::{Policy, VChannelFair};

/// Returns the configured policy, or the default if this binary lacks it. A member with other custom policies may have
/// accepted the setting, and channels must still be assigned.
pub(super) fn policy(balancer: &Balancer, config: &Config) -> Arc<dyn Policy> {
    let name = &config.streaming.balancer_policy;
    let Some(policy) = balancer.deps.policies.get(name) else {
        tracing::error!(policy = name, "streaming.balancer_policy names no policy of this program; using the default");
        return Arc::new(VChannelFair);
    };
    policy
}

impl ControlLoop<'_> {
    /// Returns the timer for the periodic checks. Its first tick fires immediately.
    pub(super) fn new_ticker(&self) -> Interval {
        let mut ticker = interval(Duration::from_millis(self.config.streaming.balancer_check_interval_ms));
        ticker.set_missed_tick_behavior(MissedTickBehavior::Delay);
        ticker
    }

    pub(super) fn reload_settings(&mut self, ticker: &mut Interval) {
        let previous = std::mem::replace(&mut self.config, self.balancer.deps.config.get());
        let old = &previous.streaming;
        let new = &self.config.streaming;
        if old == new {
            return;
        }
        self.channels_configured &= old.pchannels == new.pchannels && old.topics == new.topics;
        self.policy = policy(self.balancer, &self.config);
        *ticker = self.new_ticker();
        self.triggers.insert(PlanTrigger::Settings);
    }
}
