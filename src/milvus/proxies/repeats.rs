//! Repeats the invalidations of passwords. A proxy caches a password when its check ends, even if the password has been
//! invalidated since the check began. It would then accept the old password, and refuse the new one, for good.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::{Instant, sleep_until};

use super::invalidation::Invalidation;

/// A check takes a tenth of a second, but much longer on a proxy at which many calls miss the cache at once.
const DELAYS: [Duration; 2] = [Duration::from_secs(3), Duration::from_secs(30)];

#[derive(Default)]
pub(super) struct RepeatedInvalidations {
    due: BTreeSet<(Instant, Invalidation)>,
}

impl RepeatedInvalidations {
    pub fn schedule(&mut self, items: &[Invalidation]) {
        let now = Instant::now();
        for item in items.iter().filter(|item| matches!(item, Invalidation::User(_))) {
            self.due.extend(DELAYS.map(|delay| (now + delay, item.clone())));
        }
    }

    /// Waits until some are due. Cancelling the wait loses none.
    pub async fn next(&mut self) -> Vec<Invalidation> {
        let Some(&(first, _)) = self.due.first() else { return std::future::pending().await };
        sleep_until(first).await;
        let now = Instant::now();
        self.due.extract_if(.., |(due, _)| *due <= now).map(|(_, item)| item).collect()
    }
}
