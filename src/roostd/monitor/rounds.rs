//! Lets a caller trigger a background loop early and wait for a round that started after the call.

use std::time::Duration;

use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout};

#[derive(Debug, Default)]
pub(super) struct RoundTrigger {
    requested: Notify,
    /// The start time of the last round that published its result.
    published: watch::Sender<Option<Instant>>,
}

impl RoundTrigger {
    /// Requests a new round and returns whether it finished within `max_wait`.
    pub async fn run_now(&self, max_wait: Duration) -> bool {
        let called_at = Instant::now();
        let mut published = self.published.subscribe();
        self.requested.notify_one();
        timeout(max_wait, published.wait_for(|started| *started >= Some(called_at))).await.is_ok()
    }

    pub fn mark_published(&self, started: Instant) {
        self.published.send_replace(Some(started));
    }

    /// Returns once a round is requested, but not before `min_delay`, so that callers cannot keep the loop busy.
    pub async fn wait_for_request(&self, min_delay: Duration) {
        sleep(min_delay).await;
        self.requested.notified().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_round_that_is_under_way_does_not_count() {
        let rounds = RoundTrigger::default();
        let second = Duration::from_secs(1);
        let started = Instant::now();
        let looping = async {
            loop {
                let started = Instant::now();
                sleep(2 * second).await;
                rounds.mark_published(started);
                rounds.wait_for_request(second).await;
            }
        };
        let calling = async {
            sleep(second).await;
            (rounds.run_now(10 * second).await, started.elapsed(), rounds.run_now(second).await)
        };
        let result = tokio::select! { () = looping => unreachable!(), result = calling => result };
        assert_eq!(result, (true, 5 * second, false));
    }
}
