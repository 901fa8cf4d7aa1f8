//! The progress of broadcasts in this leader's memory: the nodes' answers to appends, and the last errors. Waiting
//! callers read it. For broadcasts of an earlier leader they read the replicated state.

use std::collections::{BTreeMap, VecDeque};

use parking_lot::Mutex;
use roost_core::pb::streaming::ProduceMessageResponseResult;
use tokio::sync::watch;

/// Finished broadcasts whose results are kept for callers that have not read them yet.
const BROADCASTS_REMEMBERED: usize = 1024;

/// The nodes' answers, by vchannel.
pub(super) type Results = BTreeMap<String, ProduceMessageResponseResult>;

/// The progress of all broadcasts that this leader has worked on.
pub struct BroadcastProgress {
    tasks: Mutex<Tasks>,
    /// Incremented with every change that a caller may wait for.
    changes: watch::Sender<u64>,
    /// The number of notices that the control channel lacks.
    notices: watch::Sender<usize>,
}

#[derive(Default)]
struct Tasks {
    by_id: BTreeMap<i64, Progress>,
    /// In the order in which they finished; the oldest are dropped first.
    ended: VecDeque<i64>,
    /// One id for each attempt to abandon a broadcast whose outcome is not recorded yet.
    abandoning: Vec<i64>,
}

/// Ends an attempt to abandon a broadcast, also if its future is dropped.
struct Abandoning<'b> {
    board: &'b BroadcastProgress,
    id: i64,
}

/// The progress of one broadcast under this leader.
#[derive(Default)]
struct Progress {
    appended: Results,
    /// Why the last attempt failed.
    error: Option<String>,
    attempts: u32,
    over: bool,
    /// Why the broadcast was abandoned. An attempt that fails afterwards must not replace this.
    abandoned: Option<String>,
}

/// The state of a broadcast as a caller sees it.
#[derive(Debug, PartialEq)]
pub(super) enum Visibility {
    /// All of its vchannels have the message.
    Complete(Results),
    /// In progress, with the last error, if any.
    Going(Option<String>),
    /// This leader has finished its work on the broadcast.
    Over(Option<String>),
    /// An attempt to abandon it is in flight; with the last error, if any.
    Abandoning(Option<String>),
    /// No vchannel has the message or will get it, for this reason.
    Abandoned(String),
}

impl Default for BroadcastProgress {
    fn default() -> Self {
        BroadcastProgress { tasks: Mutex::default(), changes: watch::Sender::new(0), notices: watch::Sender::new(0) }
    }
}

impl BroadcastProgress {
    /// `channels` is the number of the broadcast's vchannels.
    pub(super) fn look(&self, id: i64, channels: usize) -> Visibility {
        let tasks = self.tasks.lock();
        let progress = tasks.by_id.get(&id);
        let error = progress.and_then(|progress| progress.error.clone());
        match progress {
            Some(progress) if progress.appended.len() == channels => Visibility::Complete(progress.appended.clone()),
            Some(Progress { abandoned: Some(why), .. }) => Visibility::Abandoned(why.clone()),
            _ if tasks.abandoning.contains(&id) => Visibility::Abandoning(error),
            Some(progress) if progress.over => Visibility::Over(error),
            _ => Visibility::Going(error),
        }
    }

    /// Returns how often the broadcast has failed, and the last error.
    pub(super) fn trouble(&self, id: i64) -> (u32, Option<String>) {
        let tasks = self.tasks.lock();
        tasks.by_id.get(&id).map_or((0, None), |progress| (progress.attempts, progress.error.clone()))
    }

    pub(super) fn has(&self, id: i64, vchannel: &str) -> bool {
        self.tasks.lock().by_id.get(&id).is_some_and(|progress| progress.appended.contains_key(vchannel))
    }

    pub(super) fn appended(&self, id: i64, vchannel: &str, result: ProduceMessageResponseResult) {
        self.with(id, |progress| {
            progress.appended.insert(vchannel.to_owned(), result);
        });
    }

    /// Records a failure and returns how many there have been.
    pub(super) fn failed(&self, id: i64, error: String) -> u32 {
        self.with(id, |progress| {
            progress.error = Some(error);
            progress.attempts = progress.attempts.saturating_add(1);
            progress.attempts
        })
    }

    /// Awaits a proposal to abandon the broadcast, and records the reason if it returns true. The broadcast is deleted
    /// before the proposal returns, so until then its caller waits for the reason.
    pub(super) async fn abandon<E>(
        &self,
        id: i64,
        why: &str,
        proposal: impl Future<Output = Result<bool, E>>,
    ) -> Result<bool, E> {
        self.tasks.lock().abandoning.push(id);
        let _attempt = Abandoning { board: self, id };
        let abandoned = proposal.await?;
        if abandoned {
            self.with(id, |progress| progress.abandoned = Some(why.to_owned()));
            self.ended(id);
        }
        Ok(abandoned)
    }

    /// Records that the broadcast is finished. Its result remains readable for a while.
    pub(super) fn ended(&self, id: i64) {
        if self.with(id, |progress| std::mem::replace(&mut progress.over, true)) {
            return;
        }
        let mut tasks = self.tasks.lock();
        tasks.ended.push_back(id);
        if tasks.ended.len() > BROADCASTS_REMEMBERED
            && let Some(oldest) = tasks.ended.pop_front()
        {
            tasks.by_id.remove(&oldest);
        }
    }

    fn with<T>(&self, id: i64, change: impl FnOnce(&mut Progress) -> T) -> T {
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
        self.notices.send_if_modified(|known| std::mem::replace(known, count) != count);
    }

    pub(super) fn queued_notices(&self) -> watch::Receiver<usize> {
        self.notices.subscribe()
    }

    pub fn changes(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }
}

impl Drop for Abandoning<'_> {
    fn drop(&mut self) {
        let mut tasks = self.board.tasks.lock();
        if let Some(at) = tasks.abandoning.iter().position(|id| *id == self.id) {
            tasks.abandoning.swap_remove(at);
        }
        drop(tasks);
        self.board.notify();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn old_results_are_dropped() {
        let board = BroadcastProgress::default();
        board.appended(0, "a", ProduceMessageResponseResult::default());
        assert!(board.has(0, "a") && !board.has(0, "b"));
        assert_eq!(board.look(0, 2), Visibility::Going(None));
        assert!(matches!(board.look(0, 1), Visibility::Complete(results) if results.len() == 1));
        assert_eq!((board.failed(1, "no".into()), board.failed(1, "no".into())), (1, 2));
        board.ended(0);
        board.ended(1);
        assert_eq!(board.look(0, 2), Visibility::Over(None));
        assert_eq!(board.look(1, 1), Visibility::Over(Some("no".into())));
        let proposal = async {
            assert_eq!(board.abandon(1, "twice", async { Err(()) }).await, Err(()));
            assert_eq!(board.look(1, 1), Visibility::Abandoning(Some("no".into())));
            Ok::<_, ()>(true)
        };
        assert_eq!(board.abandon(1, "never", proposal).await, Ok(true));
        board.failed(1, "late".into());
        assert_eq!(board.look(1, 1), Visibility::Abandoned("never".into()));
        (2..=BROADCASTS_REMEMBERED as i64).for_each(|id| board.ended(id));
        assert_eq!(board.look(0, 1), Visibility::Going(None));
        assert_eq!(board.look(1, 1), Visibility::Abandoned("never".into()));
        board.clear();
        assert_eq!(board.look(1, 1), Visibility::Going(None));
    }
}
