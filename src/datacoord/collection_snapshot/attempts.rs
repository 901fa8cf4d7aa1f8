//! What the attempts of all jobs that copy or read files share: their slots, their retries and their commits.

use std::time::Duration;

use roost_cluster::call_error::CallError;
use roost_platform::objects::copier::CopyError;
use roost_platform::process::backoff::Backoff;
use roost_state_machine::error::Rejection;
use roost_state_machine::state::data::collection_snapshot::FailSnapshotJob;
use roost_state_machine::state::{Apply, Command};
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::Instant;

use crate::context::TermContext;

/// How many exports the leader copies at once, and how many tasks of restores. It bounds the memory for files.
pub(super) const SLOTS: usize = 2;
/// How many files one of these reads or copies at once.
pub(super) const CONCURRENT_FILES: usize = 8;
pub(super) const BACKOFF_MIN: Duration = Duration::from_millis(200);
pub(super) const BACKOFF_MAX: Duration = Duration::from_secs(10);
/// A job fails after this many transient errors in a row, which take more than a minute.
const FAULTS_MAX: u32 = 20;
/// An attempt that has lasted longer than any request has made progress, and ends such a row.
const PROGRESS_TIME: Duration = Duration::from_secs(600);
/// How often one file is tried before its error ends the job's attempt.
const FILE_ATTEMPTS: u32 = 4;
const FILE_BACKOFF_MIN: Duration = Duration::from_millis(50);
/// A file is not tried again after this time. A store that hangs would otherwise outlast `PROGRESS_TIME`.
const FILE_RETRY_TIME: Duration = Duration::from_secs(30);

/// One of the `SLOTS`. It is never `None`, because nothing closes the semaphores.
pub(super) type JobSlot<'s> = Option<SemaphorePermit<'s>>;

/// Repeats an attempt until it succeeds. Returns `None` if it has failed the job instead.
pub(super) async fn retry_or_fail<'s, T, F>(
    ctx: &TermContext,
    job: i64,
    slots: &'s Semaphore,
    attempt: impl Fn(JobSlot<'s>) -> F,
) -> Option<T>
where
    F: Future<Output = Result<T, CopyError>>,
{
    loop {
        let reason = match retry_in_slot(job, slots, &attempt).await {
            Ok(value) => return Some(value),
            Err(error) => error.to_string(),
        };
        if ctx.leader.propose(FailSnapshotJob { job, reason }).await.is_ok() {
            return None;
        }
        tokio::time::sleep(BACKOFF_MAX).await;
    }
}

/// Each attempt queues anew, so that a failing job does not keep the others waiting.
async fn retry_in_slot<'s, T, F>(
    job: i64,
    slots: &'s Semaphore,
    attempt: &impl Fn(JobSlot<'s>) -> F,
) -> Result<T, CopyError>
where
    F: Future<Output = Result<T, CopyError>>,
{
    let mut backoff = Backoff::new(BACKOFF_MIN, BACKOFF_MAX);
    let mut faults = 0;
    loop {
        let slot = slots.acquire().await.ok();
        // The time in the queue is no progress.
        let started = Instant::now();
        let error = match attempt(slot).await {
            Ok(value) => return Ok(value),
            Err(error) => error,
        };
        faults = if started.elapsed() > PROGRESS_TIME { 1 } else { faults + 1 };
        tracing::info!(job, %error, faults, "an attempt to restore or export a snapshot has failed");
        if faults >= FAULTS_MAX || matches!(error, CopyError::Permanent(_)) {
            return Err(error);
        }
        tokio::time::sleep(backoff.next_delay()).await;
    }
}

/// Repeats the work on one file. A job's attempt begins again with its first file, so without this a job with many
/// files would never end on a store that fails a few requests.
pub(super) async fn retry_file<T, F>(attempt: impl Fn() -> F) -> Result<T, CopyError>
where
    F: Future<Output = Result<T, CopyError>>,
{
    let mut backoff = Backoff::new(FILE_BACKOFF_MIN, BACKOFF_MAX);
    let started = Instant::now();
    for _ in 1..FILE_ATTEMPTS {
        match attempt().await {
            Err(CopyError::Transient(error)) if started.elapsed() < FILE_RETRY_TIME => {
                tracing::debug!(%error, "retrying a file of a snapshot");
            }
            result => return result,
        }
        tokio::time::sleep(backoff.next_delay()).await;
    }
    attempt().await
}

/// Proposes a step of a job. A rejection of its content is permanent, unlike one by a full disk.
pub(super) async fn commit(ctx: &TermContext, command: impl Apply + Into<Command>) -> Result<(), CopyError> {
    match ctx.leader.propose(command).await {
        Err(CallError::Rejected(reason @ (Rejection::ParameterInvalid { .. } | Rejection::Unimplemented { .. }))) => {
            Err(refused(reason))
        }
        Ok(_) => Ok(()),
        Err(error) => Err(CopyError::Transient(error.to_string())),
    }
}

pub(super) fn refused(reason: Rejection) -> CopyError {
    CopyError::Permanent(reason.to_string())
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use futures::StreamExt;
    use futures::stream::FuturesUnordered;

    use super::*;

    /// Returns the result, and the number of attempts. Each attempt takes `seconds`.
    async fn retry_after(failures: u32, seconds: u64, error: &CopyError) -> (Result<(), CopyError>, u32) {
        let attempts = Cell::new(0);
        let attempt = || async {
            tokio::time::sleep(Duration::from_secs(seconds)).await;
            attempts.set(attempts.get() + 1);
            if attempts.get() > failures { Ok(()) } else { Err(error.clone()) }
        };
        (retry_file(attempt).await, attempts.get())
    }

    #[tokio::test(start_paused = true)]
    async fn a_file_is_retried_a_few_times_unless_its_error_is_permanent_or_slow() {
        let busy = CopyError::Transient("busy".into());
        let missing = CopyError::Permanent("missing".into());
        assert_eq!(retry_after(3, 1, &busy).await, (Ok(()), 4));
        assert_eq!(retry_after(4, 1, &busy).await, (Err(busy.clone()), 4));
        assert_eq!(retry_after(1, 120, &busy).await, (Err(busy), 1));
        assert_eq!(retry_after(1, 1, &missing).await, (Err(missing), 1));
    }

    /// Returns whether one of these tasks gives up within a day. Each of their attempts fails after `duration`.
    async fn gives_up(tasks: i64, duration: Duration) -> bool {
        let slots = Semaphore::new(SLOTS);
        let attempt = |slot| async move {
            tokio::time::sleep(duration).await;
            drop(slot);
            Err::<(), _>(CopyError::Transient("timed out".into()))
        };
        let mut running: FuturesUnordered<_> = (0..tasks).map(|job| retry_in_slot(job, &slots, &attempt)).collect();
        tokio::time::timeout(Duration::from_hours(24), running.next()).await.is_ok()
    }

    #[tokio::test(start_paused = true)]
    async fn a_long_attempt_is_progress_but_a_long_queue_is_not() {
        assert!(gives_up(20, PROGRESS_TIME / 5).await);
        assert!(!gives_up(1, PROGRESS_TIME * 2).await);
    }
}
