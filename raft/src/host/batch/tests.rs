//! When an entry is sent, and how many commands it carries.

use std::time::Duration;

use super::*;
use crate::host::batch_estimator::{BACKOFF_MAX, WAIT_FACTOR};

type Queue = mpsc::UnboundedReceiver<QueuedProposal>;
const LATENCY: Duration = Duration::from_millis(4);

fn new_batcher(limits: BatchLimits) -> (Arc<ProposalBatcher>, Queue) {
    let batcher = ProposalBatcher::new(limits);
    let queue = batcher.receiver.lock().take().unwrap();
    (Arc::new(batcher), queue)
}

fn enqueue(batcher: &ProposalBatcher, bytes: usize) {
    let permit = Arc::new(Semaphore::new(1)).try_acquire_owned().unwrap();
    let (tx, _) = oneshot::channel();
    batcher.enqueue(QueuedProposal { command: vec![0; bytes].into(), term: None, _permit: permit, tx });
}

/// Sends an entry of `commands` commands that takes [`LATENCY`], while no other command is queued.
async fn send_entry(batcher: &ProposalBatcher, commands: usize) {
    let permit = batcher.slots.clone().acquire_owned().await.unwrap();
    let slot = batcher.start_entry(permit, commands, WaitOutcome::Skipped);
    tokio::time::advance(LATENCY).await;
    drop(slot);
}

/// Returns how many commands were sent together, and after what time.
async fn next_batch(batcher: &ProposalBatcher, receiver: &mut Queue) -> (usize, Duration) {
    let first = receiver.recv().await.unwrap();
    let sent_at = Instant::now();
    let (batch, _, overflow) = batcher.collect_batch(first, receiver).await;
    assert!(overflow.is_none());
    (batch.len(), sent_at.elapsed())
}

#[tokio::test(start_paused = true)]
async fn a_lone_command_is_sent_at_once_unless_others_wait() {
    let (batcher, mut queue) = new_batcher(BatchLimits::default());
    send_entry(&batcher, 1).await;
    let slot = batcher.try_acquire_slot().expect("there is no other caller");
    assert!(batcher.try_acquire_slot().is_none(), "an entry is in flight");
    enqueue(&batcher, 1);
    drop(slot);
    assert!(batcher.try_acquire_slot().is_none(), "another command waits");
    assert_eq!(next_batch(&batcher, &mut queue).await, (1, Duration::ZERO));
    send_entry(&batcher, 1).await;
    assert!(batcher.try_acquire_slot().is_some());
}

#[tokio::test(start_paused = true)]
async fn an_entry_is_sent_as_soon_as_nearly_all_callers_are_back() {
    let (batcher, mut queue) = new_batcher(BatchLimits::default());
    send_entry(&batcher, 20).await;
    assert!(batcher.try_acquire_slot().is_none(), "the first command of a returning group is not sent alone");
    let producer = batcher.clone();
    tokio::spawn(async move {
        for _ in 0..4 {
            for _ in 0..5 {
                enqueue(&producer, 1);
            }
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    });
    let (size, elapsed) = next_batch(&batcher, &mut queue).await;
    assert_eq!(size, 20, "18 commands are enough, and all that wait are sent");
    assert!(elapsed < LATENCY, "{elapsed:?}");
}

#[tokio::test(start_paused = true)]
async fn callers_that_do_not_return_are_not_waited_for_twice() {
    let (batcher, mut queue) = new_batcher(BatchLimits::default());
    send_entry(&batcher, 20).await;
    enqueue(&batcher, 1);
    let (size, elapsed) = next_batch(&batcher, &mut queue).await;
    assert_eq!(size, 1);
    assert!(elapsed >= LATENCY && elapsed <= LATENCY * (WAIT_FACTOR + 1), "{elapsed:?}");
    send_entry(&batcher, size).await;
    assert!(batcher.try_acquire_slot().is_some(), "callers that are gone delay nothing");
}

/// Proposes `per_round_trip` commands per [`LATENCY`], evenly spaced, until `entries` entries are sent. Returns how
/// many entries waited, and their average wait.
async fn run_open_loop(entries: usize, per_round_trip: u32) -> (usize, Duration) {
    let (batcher, mut queue) = new_batcher(BatchLimits::default());
    let pace = LATENCY / per_round_trip;
    let producer = batcher.clone();
    let producer = tokio::spawn(async move {
        loop {
            enqueue(&producer, 1);
            tokio::time::sleep(pace).await;
        }
    });
    let mut waits = 0;
    let mut waited = Duration::ZERO;
    for _ in 0..entries {
        let first = queue.recv().await.unwrap();
        let permit = batcher.slots.clone().acquire_owned().await.unwrap();
        let sent_at = Instant::now();
        let (batch, wait, _) = batcher.collect_batch(first, &mut queue).await;
        waits += usize::from(wait != WaitOutcome::Skipped);
        waited += sent_at.elapsed();
        let slot = batcher.start_entry(permit, batch.len(), wait);
        tokio::time::sleep(LATENCY).await;
        drop(slot);
    }
    producer.abort();
    (waits, waited / u32::try_from(entries).unwrap())
}

#[tokio::test(start_paused = true)]
async fn callers_with_their_own_pace_are_soon_not_waited_for() {
    let (waits, waited) = run_open_loop(500, 4).await;
    assert!(waits <= 500 / 32, "{waits}");
    assert!(waited <= LATENCY / 8, "{waited:?}");
}

#[tokio::test(start_paused = true)]
async fn returning_callers_are_waited_for_again_after_others_did_not_return() {
    let (batcher, mut queue) = new_batcher(BatchLimits::default());
    // No caller proposes again, until the backoff reaches its maximum.
    for _ in 0..500 {
        send_entry(&batcher, 20).await;
        enqueue(&batcher, 1);
        let first = queue.recv().await.unwrap();
        let (batch, wait, _) = batcher.collect_batch(first, &mut queue).await;
        let permit = batcher.slots.clone().acquire_owned().await.unwrap();
        drop(batcher.start_entry(permit, batch.len(), wait));
    }
    assert_eq!(batcher.estimator.backoff.load(Ordering::Relaxed), BACKOFF_MAX);
    // From now on all twenty callers propose again shortly after their reply.
    let mut sizes = Vec::new();
    for _ in 0..2 * BACKOFF_MAX {
        send_entry(&batcher, 20).await;
        enqueue(&batcher, 1);
        let producer = batcher.clone();
        let rest = tokio::spawn(async move {
            tokio::time::sleep(LATENCY / 4).await;
            for _ in 0..19 {
                enqueue(&producer, 1);
            }
        });
        let first = queue.recv().await.unwrap();
        let (batch, wait, _) = batcher.collect_batch(first, &mut queue).await;
        sizes.push(batch.len());
        let permit = batcher.slots.clone().acquire_owned().await.unwrap();
        drop(batcher.start_entry(permit, batch.len(), wait));
        rest.await.unwrap();
        while queue.try_recv().is_ok() {
            batcher.estimator.queued.fetch_sub(1, Ordering::Relaxed);
        }
    }
    assert!(sizes.iter().rev().take(8).all(|size| *size == 20), "{sizes:?}");
}

#[tokio::test(start_paused = true)]
async fn settings_bound_the_wait_and_the_size() {
    let limits = BatchLimits { commands_max: 5, wait_max: Duration::ZERO };
    let (batcher, mut queue) = new_batcher(limits);
    send_entry(&batcher, 20).await;
    for _ in 0..7 {
        enqueue(&batcher, 1);
    }
    assert_eq!(next_batch(&batcher, &mut queue).await.0, 5);
    let (size, elapsed) = next_batch(&batcher, &mut queue).await;
    assert_eq!(size, 2);
    // The timer's own granularity.
    assert!(elapsed <= Duration::from_millis(1), "{elapsed:?}");
}

#[tokio::test(start_paused = true)]
async fn a_command_that_does_not_fit_begins_the_next_entry() {
    let (batcher, mut queue) = new_batcher(BatchLimits::default());
    for _ in 0..3 {
        enqueue(&batcher, BATCH_BYTES_MAX / 2);
    }
    let first = queue.recv().await.unwrap();
    let (batch, _, overflow) = batcher.collect_batch(first, &mut queue).await;
    assert_eq!((batch.len(), overflow.is_some()), (2, true));
    assert_eq!(batcher.estimator.queued.load(Ordering::Relaxed), 1);
}
