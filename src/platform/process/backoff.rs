//! Exponential backoff for retry loops.

use std::time::Duration;

use tokio::sync::watch;

/// Sleeps for `delay`, or until a change arrives. A closed channel sleeps the full delay, so the caller does not spin.
pub async fn sleep_until_change<T>(delay: Duration, changes: &mut watch::Receiver<T>) {
    tokio::select! {
        biased;
        Ok(()) = changes.changed() => {}
        () = tokio::time::sleep(delay) => {}
    }
}

/// A retry delay that grows with each attempt, up to a maximum.
#[derive(Clone, Copy, Debug)]
pub struct Backoff {
    initial: Duration,
    current: Duration,
    max: Duration,
    growth_percent: u32,
}

impl Backoff {
    /// Creates a backoff whose delay doubles with each attempt.
    pub const fn new(initial: Duration, max: Duration) -> Self {
        Backoff { initial, current: initial, max, growth_percent: 100 }
    }

    /// Grows the delay by this percentage instead of doubling it.
    pub const fn with_growth(self, growth_percent: u32) -> Self {
        Backoff { growth_percent, ..self }
    }

    /// Returns the delay before the next attempt, and increases the following one.
    pub fn next_delay(&mut self) -> Duration {
        let delay = self.current;
        self.current = delay.saturating_add(delay.saturating_mul(self.growth_percent) / 100).min(self.max);
        delay
    }

    /// Returns the next delay without advancing.
    pub const fn peek(&self) -> Duration {
        self.current
    }

    /// Restarts from the initial delay, after a success.
    pub const fn reset(&mut self) {
        self.current = self.initial;
    }

    /// Jumps to the maximum delay, for failures that a quick retry does not resolve.
    pub const fn skip_to_max(&mut self) {
        self.current = self.max;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_double_up_to_the_maximum_and_begin_again_after_a_success() {
        let ms = Duration::from_millis;
        let mut backoff = Backoff::new(ms(10), ms(35));
        assert_eq!(
            [backoff.next_delay(), backoff.next_delay(), backoff.peek(), backoff.next_delay()],
            [ms(10), ms(20), ms(35), ms(35)]
        );
        backoff.reset();
        assert_eq!(backoff.next_delay(), ms(10));
        backoff.skip_to_max();
        assert_eq!(backoff.next_delay(), ms(35));
    }

    #[tokio::test(start_paused = true)]
    async fn a_change_ends_the_pause_and_a_closed_channel_does_not() {
        let (sender, mut changes) = watch::channel(());
        let began = tokio::time::Instant::now();
        let delay = Duration::from_secs(1);
        sender.send(()).unwrap();
        sleep_until_change(delay, &mut changes).await;
        assert!(began.elapsed() < delay);
        drop(sender);
        sleep_until_change(delay, &mut changes).await;
        assert!(began.elapsed() >= delay);
    }

    #[test]
    fn pauses_grow_by_the_chosen_share() {
        let mut backoff = Backoff::new(Duration::from_millis(40), Duration::from_millis(100)).with_growth(50);
        assert_eq!([(); 4].map(|()| backoff.next_delay().as_millis()), [40, 60, 90, 100]);
    }
}
