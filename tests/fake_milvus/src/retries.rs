//! The pauses between the attempts of a call to the coordinator.

use std::time::Duration;

use roost_platform::process::backoff::Backoff;
use tokio::time::Instant;

use crate::limits;

/// Milvus' `grpc.client.maxBackoff`.
const PAUSE_MAX: Duration = Duration::from_secs(10);

/// Stays quick during an election, and reaches Milvus' longest pause only in a long outage.
pub struct Retries {
    backoff: Backoff,
    since: Instant,
}

impl Retries {
    pub fn start() -> Self {
        Retries { backoff: Backoff::new(limits::RETRY_MIN, limits::RETRY_MAX), since: Instant::now() }
    }

    pub async fn pause(&mut self) {
        let in_outage = (self.since.elapsed() / 20).min(PAUSE_MAX);
        tokio::time::sleep(self.backoff.next_delay().max(in_outage)).await;
    }
}
