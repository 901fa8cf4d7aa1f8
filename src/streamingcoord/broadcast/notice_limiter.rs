//! Limits how often notices are sent. On Woodpecker each batch adds two objects to the control channel's WAL, and a new
//! reader fetches all objects of the open segment. A steady trickle would delay every load on that pchannel.

use std::time::Duration;

use tokio::time::Instant;

/// The time between batches once the burst is used up.
pub(super) const BATCH_INTERVAL: Duration = Duration::from_secs(5);
/// After a quiet period, this many batches are sent without delay.
pub(super) const BATCH_BURST: u32 = 32;
/// This many notices are always sent at once, well before their callers are throttled.
const FULL_BATCH: usize = super::change_barrier::NOTICES_QUEUED_MAX / 2;

/// A token bucket with one token for each batch.
#[derive(Default)]
pub(super) struct NoticeLimiter {
    full_at: Option<Instant>,
}

impl NoticeLimiter {
    /// Returns how long the `queued` notices must wait for more, or `None` if they may be sent now.
    pub(super) fn delay(&self, now: Instant, queued: usize) -> Option<Duration> {
        let until_token = self.until_full(now).saturating_sub(BATCH_INTERVAL * (BATCH_BURST - 1));
        (queued < FULL_BATCH && !until_token.is_zero()).then_some(until_token)
    }

    pub(super) fn record_batch(&mut self, now: Instant) {
        let until_full = self.until_full(now) + BATCH_INTERVAL;
        self.full_at = Some(now + until_full.min(BATCH_INTERVAL * BATCH_BURST));
    }

    fn until_full(&self, now: Instant) -> Duration {
        self.full_at.map_or(Duration::ZERO, |full_at| full_at.saturating_duration_since(now))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn small_batches_are_few_and_none_waits_long(
            batches in prop::collection::vec((0..2000_u64, 1..2 * FULL_BATCH), 1..300),
        ) {
            let began = Instant::now();
            let mut limiter = NoticeLimiter::default();
            let mut now = began;
            let mut small = 0_u32;
            for (sent, (pause_ms, queued)) in (0..).zip(batches) {
                now += Duration::from_millis(pause_ms);
                if let Some(delay) = limiter.delay(now, queued) {
                    prop_assert!(delay <= BATCH_INTERVAL && queued < FULL_BATCH && BATCH_BURST <= sent);
                    now += delay;
                }
                prop_assert_eq!(limiter.delay(now, queued), None);
                limiter.record_batch(now);
                small += u32::from(queued < FULL_BATCH);
                prop_assert!(BATCH_INTERVAL * small.saturating_sub(BATCH_BURST) <= now - began);
            }
        }
    }
}
