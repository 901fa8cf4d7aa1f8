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
}

#[derive(Default)]
struct Tasks {
    by_id: BTreeMap<i64, Progress>,
    /// In the order in which they finished; the oldest are dropped first.
    ended: VecDeque<i64>,
}

/// The progress of one broadcast under this leader.
#[derive(Default)]
struct Progress {
    appended: Results,
    /// Why the last attempt failed.
    error: Option<String>,
    attempts: u32,
    over: bool,
    abandoned: bool,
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
    /// No vchannel has the message or will get it, for this reason.
    Abandoned(String),
}

impl Default for BroadcastProgress {
    fn default() -> Self {
        BroadcastProgress { tasks: Mutex::default(), changes: watch::Sender::new(0) }
    }
}

impl BroadcastProgress {
    /// `channels` is the number of the broadcast's vchannels.
    pub(super) fn look(&self, id: i64, channels: usize) -> Visibility {
        let tasks = self.tasks.lock();
        match tasks.by_id.get(&id) {
            None => Visibility::Going(None),
            Some(progress) if progress.appended.len() == channels => Visibility::Complete(progress.appended.clone()),
            Some(progress) if progress.abandoned => Visibility::Abandoned(progress.error.clone().unwrap_or_default()),
            Some(progress) if progress.over => Visibility::Over(progress.error.clone()),
            Some(progress) => Visibility::Going(progress.error.clone()),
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

    /// Records that the broadcast was abandoned: no vchannel has the message or will get it.
    pub(super) fn abandoned(&self, id: i64, why: &str) {
        self.with(id, |progress| {
            progress.abandoned = true;
            progress.error = Some(why.to_owned());
        });
        self.ended(id);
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
        self.changes.send_modify(|count| *count = count.wrapping_add(1));
        value
    }

    /// Clears everything when the leader's term ends: the results are not valid in the next one.
    pub(super) fn clear(&self) {
        *self.tasks.lock() = Tasks::default();
    }

    /// Whether this leader has finished its work on the broadcast.
    pub fn is_over(&self, id: i64) -> bool {
        self.tasks.lock().by_id.get(&id).is_some_and(|progress| progress.over)
    }

    pub fn changes(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_results_are_dropped() {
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
        board.abandoned(1, "never");
        assert_eq!(board.look(1, 1), Visibility::Abandoned("never".into()));
        (2..=BROADCASTS_REMEMBERED as i64).for_each(|id| board.ended(id));
        assert_eq!(board.look(0, 1), Visibility::Going(None));
        assert_eq!(board.look(1, 1), Visibility::Abandoned("never".into()));
        board.clear();
        assert_eq!(board.look(1, 1), Visibility::Going(None));
    }
}
