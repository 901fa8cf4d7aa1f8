//! Pauses between attempts that grow while attempts fail.

use std::time::Duration;

use tokio::sync::watch;

/// Waits for a change, at most for `pause`. A closed channel waits it out, so that the caller's loop does not spin.
pub async fn pause_until_change<T>(pause: Duration, changes: &mut watch::Receiver<T>) {
    tokio::select! {
        biased;
        Ok(()) = changes.changed() => {}
        () = tokio::time::sleep(pause) => {}
    }
}

/// Each pause is longer than the previous one, up to a maximum.
#[derive(Clone, Copy, Debug)]
pub struct Backoff {
    first: Duration,
    current: Duration,
    max: Duration,
    growth_percent: u32,
}

impl Backoff {
    /// Each pause is twice as long as the previous one.
    pub const fn new(first: Duration, max: Duration) -> Self {
        Backoff { first, current: first, max, growth_percent: 100 }
    }

    /// Each pause is longer than the previous one by this share instead.
    pub const fn growing_by(self, growth_percent: u32) -> Self {
        Backoff { growth_percent, ..self }
    }

    /// Returns the pause before the next attempt, and lengthens the one after it.
    pub fn pause(&mut self) -> Duration {
        let pause = self.current;
        self.current = pause.saturating_add(pause.saturating_mul(self.growth_percent) / 100).min(self.max);
        pause
    }

    /// Returns the pause before the next attempt and leaves it as it is.
    pub const fn peek(&self) -> Duration {
        self.current
    }

    /// Begins again with the first pause, after a success.
    pub const fn reset(&mut self) {
        self.current = self.first;
    }

    /// Continues with the longest pause, for failures that a quick retry does not resolve.
    pub const fn slow_down(&mut self) {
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
            [backoff.pause(), backoff.pause(), backoff.peek(), backoff.pause()],
            [ms(10), ms(20), ms(35), ms(35)]
        );
        backoff.reset();
        assert_eq!(backoff.pause(), ms(10));
        backoff.slow_down();
        assert_eq!(backoff.pause(), ms(35));
    }

    #[tokio::test(start_paused = true)]
    async fn a_change_ends_the_pause_and_a_closed_channel_does_not() {
        let (sender, mut changes) = watch::channel(());
        let (began, pause) = (tokio::time::Instant::now(), Duration::from_secs(1));
        sender.send(()).unwrap();
        pause_until_change(pause, &mut changes).await;
        assert!(began.elapsed() < pause);
        drop(sender);
        pause_until_change(pause, &mut changes).await;
        assert!(began.elapsed() >= pause);
    }

    #[test]
    fn pauses_grow_by_the_chosen_share() {
        let mut backoff = Backoff::new(Duration::from_millis(40), Duration::from_millis(100)).growing_by(50);
        assert_eq!([(); 4].map(|()| backoff.pause().as_millis()), [40, 60, 90, 100]);
    }
}
