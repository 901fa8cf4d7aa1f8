//! The time ticks of all WALs. As in Milvus, they are timestamps of the coordinator, which are fetched in batches that
//! soon expire. Nothing is fetched while nothing is appended.

use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use parking_lot::Mutex;
use roost_cluster::leader::tso::LOGICAL_BITS;
use roost_state_machine::pb::rootcoord::AllocTimestampRequest;
use roost_state_machine::pb::rootcoord::root_coord_client::RootCoordClient;
use roost_state_machine::pb::streaming::StreamingCode;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use super::wal::WalError;
use super::world::World;

const BATCH_SIZE: u32 = 1000;
const BATCH_LIFETIME: Duration = Duration::from_millis(50);

#[derive(Debug, Default)]
pub struct Ticks {
    batch: Mutex<Batch>,
    wanted: Notify,
    granted: watch::Sender<()>,
}

#[derive(Debug, Default)]
struct Batch {
    unused: Range<u64>,
    expires_at: Option<Instant>,
    last_taken: u64,
}

impl Ticks {
    /// The error of an append that must wait for the next batch. Producers repeat an append that is fenced.
    pub fn exhausted() -> WalError {
        WalError::new(StreamingCode::ChannelFenced, "the node waits for timestamps of the coordinator")
    }

    /// Takes `count` consecutive ticks from `barrier` on, and returns the first. Asks for a batch if it fails.
    pub fn take(&self, count: u64, barrier: u64) -> Result<u64, WalError> {
        let mut batch = self.batch.lock();
        let first = batch.unused.start.max(barrier);
        let is_fresh = batch.expires_at.is_some_and(|expiry| Instant::now() <= expiry);
        if !is_fresh || batch.unused.end.saturating_sub(first) < count {
            self.wanted.notify_one();
            return Err(Self::exhausted());
        }
        batch.unused.start = first + count;
        batch.last_taken = first + count - 1;
        Ok(first)
    }

    pub fn last_taken(&self) -> u64 {
        self.batch.lock().last_taken
    }

    /// Replaces the batch. Returns by how much it goes back behind the ticks that were taken, if it does.
    pub fn grant(&self, ticks: Range<u64>, lifetime: Duration) -> Option<u64> {
        let mut batch = self.batch.lock();
        let regression = batch.last_taken.checked_sub(ticks.start);
        batch.unused = ticks;
        batch.expires_at = Some(Instant::now() + lifetime);
        self.granted.send_replace(());
        regression
    }

    /// Signals each new batch.
    pub fn grants(&self) -> watch::Receiver<()> {
        self.granted.subscribe()
    }
}

/// Fetches a batch whenever an append lacks ticks. Never returns.
pub async fn supply(world: Arc<World>) {
    let ticks = world.wals.ticks();
    let mut taken_before = None;
    loop {
        ticks.wanted.notified().await;
        // A barrier that is ahead of the coordinator must not make this loop spin.
        if taken_before.replace(ticks.last_taken()) == Some(ticks.last_taken()) {
            tokio::time::sleep(BATCH_LIFETIME).await;
        }
        let batch = fetch(&world).await;
        // The appends that failed meanwhile are served by this batch.
        let _ = futures::FutureExt::now_or_never(ticks.wanted.notified());
        if let Some(regression) = ticks.grant(batch, BATCH_LIFETIME) {
            let ms = regression >> LOGICAL_BITS;
            world.wals.record_violation(format!("timestamps went back by {ms} ms, behind the ticks in the WALs"));
        }
        world.owners.send_replace(());
    }
}

async fn fetch(world: &World) -> Range<u64> {
    let allocate = |link| async move {
        let request = AllocTimestampRequest { count: BATCH_SIZE, ..AllocTimestampRequest::default() };
        let reply = RootCoordClient::new(link).alloc_timestamp(request).await?.into_inner();
        if reply.count == 0 {
            return Err(tonic::Status::unavailable(format!("no timestamps: {:?}", reply.status)));
        }
        Ok(reply.timestamp..reply.timestamp + u64::from(reply.count))
    };
    world.coordinator.insist(allocate).await
}

/// The present time as a tick, for reports of delays. Real nodes have one because they append ticks all the time.
pub fn clock_tick() -> u64 {
    let now_ms = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis());
    u64::try_from(now_ms).unwrap_or(0) << LOGICAL_BITS
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ticks_stay_within_what_the_coordinator_granted() {
        let ticks = Ticks::default();
        let lifetime = Duration::from_secs(3600);
        assert_eq!(ticks.take(1, 0), Err(Ticks::exhausted()));
        assert_eq!(ticks.grant(10..20, lifetime), None);
        assert_eq!(ticks.take(2, 0), Ok(10));
        assert_eq!(ticks.take(1, 20), Err(Ticks::exhausted()), "the barrier is beyond the batch");
        assert_eq!(ticks.take(1, 19), Ok(19));
        assert_eq!(ticks.take(1, 0), Err(Ticks::exhausted()));
        assert_eq!(ticks.grant(15..30, lifetime), Some(4), "it went back");
    }
}
