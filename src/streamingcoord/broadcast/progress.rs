//! Tracks the progress of broadcasts in the leader's memory: append results and last errors. Waiting callers read it,
//! and fall back to the replicated state for broadcasts that an earlier leader executed.

use std::collections::{BTreeMap, VecDeque};

use parking_lot::Mutex;
use roost_state_machine::pb::streaming::ProduceMessageResponseResult;
use tokio::sync::watch;

/// Number of finished broadcasts whose results are kept for callers that have not read them yet.
const FINISHED_MAX: usize = 1024;

/// Append results by vchannel.
pub(super) type AppendResults = BTreeMap<String, ProduceMessageResponseResult>;

/// The progress of all broadcasts that this leader has worked on.
#[derive(Default)]
pub struct BroadcastProgress {
    tasks: Mutex<Tasks>,
    /// Incremented with every change that a caller may wait for.
    changes: watch::Sender<u64>,
    /// The number of queued notices, which are broadcasts to the control channel only.
    notices: watch::Sender<usize>,
}

#[derive(Default)]
struct Tasks {
    by_id: BTreeMap<i64, TaskProgress>,
    /// In the order in which they finished; the oldest are dropped first.
    finished: VecDeque<i64>,
    /// The broadcast id of each in-flight abandon proposal.
    abandoning: Vec<i64>,
}

/// The failed attempts of one broadcast.
#[derive(Default)]
pub(super) struct Failures {
    pub attempts: u32,
    pub last_error: Option<String>,
}

/// The progress of one broadcast under this leader.
#[derive(Default)]
struct TaskProgress {
    results: AppendResults,
    /// Why the last attempt failed.
    error: Option<String>,
    attempts: u32,
    is_finished: bool,
    /// Why the broadcast was abandoned. An attempt that fails afterwards must not replace this.
    abandon_reason: Option<String>,
}

/// The state of a broadcast as a caller sees it.
#[derive(Debug, PartialEq)]
pub(super) enum BroadcastStatus {
    /// All of its vchannels have the message.
    Complete(AppendResults),
    /// In progress, with the last error, if any.
    Running(Option<String>),
    /// This leader is done with the broadcast but lacks some results, so the caller must read the replicated state.
    Finished(Option<String>),
    /// An abandon proposal is in flight. Holds the last error, if any.
    Abandoning(Option<String>),
    /// No vchannel has the message or will get it. Holds the reason.
    Abandoned(String),
}

impl BroadcastProgress {
    /// `channels` is the number of the broadcast's vchannels.
    pub(super) fn status(&self, id: i64, channels: usize) -> BroadcastStatus {
        let tasks = self.tasks.lock();
        let task = tasks.by_id.get(&id);
        let error = task.and_then(|task| task.error.clone());
        match task {
            Some(task) if task.results.len() == channels => BroadcastStatus::Complete(task.results.clone()),
            Some(TaskProgress { abandon_reason: Some(reason), .. }) => BroadcastStatus::Abandoned(reason.clone()),
            _ if tasks.abandoning.contains(&id) => BroadcastStatus::Abandoning(error),
            Some(task) if task.is_finished => BroadcastStatus::Finished(error),
            _ => BroadcastStatus::Running(error),
        }
    }

    /// Returns how often the broadcast has failed, and the last error.
    pub(super) fn failures(&self, id: i64) -> Failures {
        let tasks = self.tasks.lock();
        let Some(progress) = tasks.by_id.get(&id) else { return Failures::default() };
        Failures { attempts: progress.attempts, last_error: progress.error.clone() }
    }

    pub(super) fn is_appended(&self, id: i64, vchannel: &str) -> bool {
        self.tasks.lock().by_id.get(&id).is_some_and(|progress| progress.results.contains_key(vchannel))
    }

    pub(super) fn record_append(&self, id: i64, vchannel: &str, result: ProduceMessageResponseResult) {
        self.update(id, |progress| {
            progress.results.insert(vchannel.to_owned(), result);
        });
    }

    /// Records a failure and returns how many there have been.
    pub(super) fn record_failure(&self, id: i64, error: String) -> u32 {
        self.update(id, |progress| {
            progress.error = Some(error);
            progress.attempts = progress.attempts.saturating_add(1);
            progress.attempts
        })
    }

    /// Awaits a proposal to abandon the broadcast, and records the reason if it returns true. The deletion is visible
    /// before the proposal returns, so the status is `Abandoning` meanwhile and the submitter waits for the reason.
    pub(super) async fn abandon<E>(
        &self,
        id: i64,
        reason: &str,
        proposal: impl Future<Output = Result<bool, E>>,
    ) -> Result<bool, E> {
        self.tasks.lock().abandoning.push(id);
        // Also runs if the proposal is cancelled.
        scopeguard::defer! {
            let mut tasks = self.tasks.lock();
            if let Some(index) = tasks.abandoning.iter().position(|other| *other == id) {
                tasks.abandoning.swap_remove(index);
            }
            drop(tasks);
            self.notify();
        }
        let abandoned = proposal.await?;
        if abandoned {
            self.update(id, |progress| progress.abandon_reason = Some(reason.to_owned()));
            self.mark_finished(id);
        }
        Ok(abandoned)
    }

    /// Records that the broadcast is finished. Its result remains readable for a while.
    pub(super) fn mark_finished(&self, id: i64) {
        if self.update(id, |progress| std::mem::replace(&mut progress.is_finished, true)) {
            return;
        }
        let mut tasks = self.tasks.lock();
        tasks.finished.push_back(id);
        if tasks.finished.len() > FINISHED_MAX
            && let Some(oldest) = tasks.finished.pop_front()
        {
            tasks.by_id.remove(&oldest);
        }
    }

    fn update<T>(&self, id: i64, change: impl FnOnce(&mut TaskProgress) -> T) -> T {
        let value = change(self.tasks.lock().by_id.entry(id).or_default());
        self.notify();
        value
    }

    fn notify(&self) {
        self.changes.send_modify(|count| *count = count.wrapping_add(1));
    }

    /// Clears everything when the leader's term ends: the results are not valid in the next one.
    pub(super) fn clear(&self) {
        *self.tasks.lock() = Tasks::default();
        self.set_queued_notices(0);
    }

    pub(super) fn set_queued_notices(&self, count: usize) {
        self.notices.send_if_modified(|current| std::mem::replace(current, count) != count);
    }

    pub(super) fn queued_notices(&self) -> watch::Receiver<usize> {
        self.notices.subscribe()
    }

    pub fn changes(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn old_results_are_dropped() {
        let progress = BroadcastProgress::default();
        progress.record_append(0, "a", ProduceMessageResponseResult::default());
        assert!(progress.is_appended(0, "a") && !progress.is_appended(0, "b"));
        assert_eq!(progress.status(0, 2), BroadcastStatus::Running(None));
        assert!(matches!(progress.status(0, 1), BroadcastStatus::Complete(results) if results.len() == 1));
        assert_eq!((progress.record_failure(1, "no".into()), progress.record_failure(1, "no".into())), (1, 2));
        progress.mark_finished(0);
        progress.mark_finished(1);
        assert_eq!(progress.status(0, 2), BroadcastStatus::Finished(None));
        assert_eq!(progress.status(1, 1), BroadcastStatus::Finished(Some("no".into())));
        let proposal = async {
            assert_eq!(progress.abandon(1, "twice", async { Err(()) }).await, Err(()));
            assert_eq!(progress.status(1, 1), BroadcastStatus::Abandoning(Some("no".into())));
            Ok::<_, ()>(true)
        };
        assert_eq!(progress.abandon(1, "never", proposal).await, Ok(true));
        progress.record_failure(1, "late".into());
        assert_eq!(progress.status(1, 1), BroadcastStatus::Abandoned("never".into()));
        for id in 2..=FINISHED_MAX as i64 {
            progress.mark_finished(id);
        }
        assert_eq!(progress.status(0, 1), BroadcastStatus::Running(None));
        assert_eq!(progress.status(1, 1), BroadcastStatus::Abandoned("never".into()));
        progress.clear();
        assert_eq!(progress.status(1, 1), BroadcastStatus::Running(None));
    }
}
