//! Tracks recent node and assignment failures, with exponential backoff. This state lives only in the leader's memory,
//! so the next leader starts afresh.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use roost_platform::process::backoff::Backoff;

use crate::limits;

/// The latest failure, and the backoff that applies to the next consecutive one.
#[derive(Clone, Debug)]
struct Failure {
    backoff: Backoff,
    until: Instant,
    reason: String,
}

impl Failure {
    /// Whether the next failure counts as consecutive.
    fn is_recent(&self, now: Instant) -> bool {
        now < self.until + limits::NODE_BACKOFF_MAX
    }

    fn new(previous: Option<&Failure>, now: Instant, reason: &str, min: Duration, max: Duration) -> Self {
        let mut backoff = previous.map_or(Backoff::new(min, max), |previous| previous.backoff);
        Failure { until: now + backoff.next_delay(), backoff, reason: reason.to_owned() }
    }
}

/// Recent failures by node and by channel.
#[derive(Debug, Default)]
pub struct FailureTracker {
    nodes: BTreeMap<i64, Failure>,
    /// Failed attempts to open a channel, by channel and node.
    rejections: BTreeMap<(String, i64), Failure>,
    /// The current or expired reassignment backoff of each channel.
    backoffs: BTreeMap<String, Failure>,
    /// For each channel, the latest pchannel term in which its owner was found not to serve it.
    lost_terms: BTreeMap<String, i64>,
}

impl FailureTracker {
    pub fn record_unreachable(&mut self, node: i64, now: Instant, reason: &str) {
        let min = limits::NODE_BACKOFF_MIN;
        let max = limits::NODE_BACKOFF_MAX;
        // Simultaneous failures count as one.
        if self.nodes.get(&node).is_none_or(|failure| failure.until <= now) {
            let failure = Failure::new(self.nodes.get(&node), now, reason, min, max);
            self.nodes.insert(node, failure);
        }
    }

    /// Records that the node failed to open the channel, which then backs off before it is reassigned.
    pub fn record_failure(&mut self, channel: &str, node: i64, now: Instant, reason: &str) {
        let min = limits::NODE_BACKOFF_MIN;
        let max = limits::NODE_BACKOFF_MAX;
        let key = (channel.to_owned(), node);
        let failure = Failure::new(self.rejections.get(&key), now, reason, min, max);
        self.rejections.insert(key, failure);
        let min = limits::ASSIGN_RETRY_MIN;
        let max = limits::ASSIGN_RETRY_MAX;
        let failure = Failure::new(self.backoffs.get(channel), now, reason, min, max);
        self.backoffs.insert(channel.to_owned(), failure);
    }

    /// Records that the node opened the channel under this term but does not serve it. Counts as one failure per term.
    pub fn record_lost(&mut self, channel: &str, term: i64, node: i64, now: Instant) {
        if self.lost_terms.insert(channel.to_owned(), term) != Some(term) {
            self.record_failure(channel, node, now, "it did not serve it");
        }
    }

    pub fn record_reachable(&mut self, node: i64) {
        self.nodes.remove(&node);
    }

    /// Ends the channel's backoff. Earlier rejections are kept for a while, or a channel that is pinned to a failing
    /// node would flap between nodes.
    pub fn record_success(&mut self, channel: &str, now: Instant) {
        if let Some(waiting) = self.backoffs.get_mut(channel) {
            waiting.until = waiting.until.min(now);
        }
    }

    /// Returns why the node is avoided, if it is.
    pub fn avoid_reason(&self, node: i64, now: Instant) -> Option<&str> {
        self.nodes.get(&node).filter(|failure| failure.until > now).map(|failure| failure.reason.as_str())
    }

    /// Returns why the node recently failed to open the channel, while that backoff lasts.
    pub fn rejection(&self, channel: &str, node: i64, now: Instant) -> Option<&str> {
        let failure = self.rejections.get(&(channel.to_owned(), node))?;
        (failure.until > now).then_some(failure.reason.as_str())
    }

    pub fn is_backing_off(&self, channel: &str, now: Instant) -> bool {
        self.backoffs.get(channel).is_some_and(|failure| failure.until > now)
    }

    /// Returns when the next backoff expires.
    pub fn next_retry_at(&self, now: Instant) -> Option<Instant> {
        let waiting = self.backoffs.values().map(|failure| failure.until);
        let nodes = self.nodes.values().map(|failure| failure.until);
        let rejections = self.rejections.values().map(|failure| failure.until);
        waiting.chain(nodes).chain(rejections).filter(|until| *until > now).min()
    }

    /// Deletes dead nodes and old failures.
    pub fn prune(&mut self, is_alive: impl Fn(i64) -> bool, now: Instant) {
        self.nodes.retain(|node, _| is_alive(*node));
        self.rejections.retain(|(_, node), failure| is_alive(*node) && failure.is_recent(now));
        self.backoffs.retain(|_, failure| failure.is_recent(now));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_failures_extend_the_pause_until_the_node_answers() {
        let mut failures = FailureTracker::default();
        let start = Instant::now();
        failures.record_unreachable(1, start, "gone");
        failures.record_unreachable(1, start, "gone too");
        assert_eq!(failures.avoid_reason(1, start), Some("gone"), "calls that fail together are one failure");
        let later = start + limits::NODE_BACKOFF_MIN;
        assert_eq!(failures.avoid_reason(1, later), None);
        failures.record_unreachable(1, later, "still");
        assert_eq!(failures.avoid_reason(1, later + limits::NODE_BACKOFF_MIN), Some("still"));
        assert_eq!(failures.next_retry_at(later), Some(later + 2 * limits::NODE_BACKOFF_MIN));
        failures.record_reachable(1);
        assert_eq!((failures.avoid_reason(1, later), failures.next_retry_at(later)), (None, None));
    }

    #[test]
    fn a_rejected_channel_waits_until_it_is_taken() {
        let mut failures = FailureTracker::default();
        let now = Instant::now();
        failures.record_failure("a", 1, now, "no");
        failures.record_failure("b", 1, now, "no");
        assert!(failures.is_backing_off("a", now) && !failures.is_backing_off("a", now + limits::ASSIGN_RETRY_MIN));
        assert!(failures.rejection("a", 1, now).is_some() && failures.rejection("a", 2, now).is_none());
        failures.record_success("a", now);
        assert!(!failures.is_backing_off("a", now) && failures.is_backing_off("b", now));
        assert!(failures.rejection("a", 1, now).is_some(), "another node may have taken it");
        let later = now + limits::NODE_BACKOFF_MIN;
        failures.prune(|_| true, later);
        assert!(failures.rejection("a", 1, later).is_none());
        failures.record_failure("a", 1, later, "no");
        assert!(failures.rejection("a", 1, later + limits::NODE_BACKOFF_MIN).is_some(), "for longer the second time");
        let much_later = later + 3 * limits::NODE_BACKOFF_MAX;
        failures.prune(|_| true, much_later);
        assert!(failures.rejections.is_empty() && failures.backoffs.is_empty());
        failures.record_failure("b", 1, much_later, "no");
        failures.prune(|_| false, much_later);
        assert!(failures.rejections.is_empty());
    }

    #[test]
    fn a_channel_that_is_lost_repeatedly_waits_longer() {
        let mut failures = FailureTracker::default();
        let now = Instant::now();
        failures.record_lost("a", 2, 1, now);
        failures.record_lost("a", 2, 1, now);
        let after = |times: u32| now + times * limits::ASSIGN_RETRY_MIN;
        assert!(failures.is_backing_off("a", now) && !failures.is_backing_off("a", after(1)));
        assert_eq!(failures.rejection("a", 1, now), Some("it did not serve it"));
        failures.record_success("a", now);
        failures.record_lost("a", 3, 1, now);
        assert!(failures.is_backing_off("a", after(1)) && !failures.is_backing_off("a", after(2)));
    }
}
