//! Lets a call wait for a round of a loop that begins after the call, and makes that round begin early.

use std::time::Duration;

use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout};

#[derive(Debug, Default)]
pub(super) struct Rounds {
    wanted: Notify,
    /// When the last round began that has published its result.
    published: watch::Sender<Option<Instant>>,
}

impl Rounds {
    /// Returns whether such a round has ended in time.
    pub async fn next(&self, wait: Duration) -> bool {
        let (called, mut published) = (Instant::now(), self.published.subscribe());
        self.wanted.notify_one();
        timeout(wait, published.wait_for(|began| *began >= Some(called))).await.is_ok()
    }

    pub fn note_published(&self, began: Instant) {
        self.published.send_replace(Some(began));
    }

    /// Ends when a call waits, but not before `least`, so that many callers cannot keep the loop busy.
    pub async fn wanted_after(&self, least: Duration) {
        sleep(least).await;
        self.wanted.notified().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_round_that_is_under_way_does_not_count() {
        let (rounds, second) = (Rounds::default(), Duration::from_secs(1));
        let began = Instant::now();
        let looping = async {
            loop {
                let began = Instant::now();
                sleep(2 * second).await;
                rounds.note_published(began);
                rounds.wanted_after(second).await;
            }
        };
        let calling = async {
            sleep(second).await;
            (rounds.next(10 * second).await, began.elapsed(), rounds.next(second).await)
        };
        let found = tokio::select! { () = looping => unreachable!(), found = calling => found };
        assert_eq!(found, (true, 5 * second, false));
    }
}
