//! Coalesces the commit notifications that a leader sends to its peers. openraft sends an empty append as soon as an
//! entry is committed, although the next entry's append also carries the commit index. Under steady load each empty
//! append costs every node about as much as an entry, so it is delayed briefly and replaced by the next append. That is
//! safe because openraft does not count replies: a reply acknowledges everything up to its log id.
//!
//! A notification is not delayed if a reader on a peer is waiting for it, or if it follows an isolated entry.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures::stream::Fuse;
use futures::{Stream, StreamExt, stream};
use openraft::raft::AppendEntriesRequest;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};

use crate::types::TypeConfig;

/// The longest that a commit notification is delayed. Followers see the commit that much later.
const DELAY_MAX: Duration = Duration::from_millis(2);
/// A stream counts as busy while its entries are at most this far apart.
const BUSY_GAP_MAX: Duration = Duration::from_millis(4);

type Append = AppendEntriesRequest<TypeConfig>;

/// The commits announced on all streams of one node.
#[derive(Default)]
pub struct CommitCoalescer {
    /// The last commit index that was announced to any peer.
    announced: AtomicU64,
    /// The last index that a peer must reach before it can serve a read.
    read_index: AtomicU64,
    wakeup: Notify,
}

impl CommitCoalescer {
    /// Returns the last commit index that this node, as a leader, has announced to any peer, or 0.
    pub fn announced(&self) -> u64 {
        self.announced.load(Ordering::SeqCst)
    }

    /// Makes the streams announce this committed index immediately. Must be called when a peer waits to apply it.
    pub fn expedite(&self, index: u64) {
        if self.read_index.fetch_max(index, Ordering::SeqCst) < index {
            self.wakeup.notify_waiters();
        }
    }

    /// Returns the appends to one peer, without the messages that the next append makes superfluous.
    pub fn coalesce<S>(self: &Arc<Self>, appends: S) -> impl Stream<Item = Append> + use<S>
    where
        S: Stream<Item = Append> + Unpin,
    {
        let outbound = Outbound {
            appends: appends.fuse(),
            commits: self.clone(),
            announced: 0,
            last_entry: None,
            gap: Duration::MAX,
        };
        stream::unfold(outbound, |mut outbound| async move { Some((outbound.next().await?, outbound)) })
    }
}

/// The appends to one peer, on one stream.
struct Outbound<S> {
    appends: Fuse<S>,
    commits: Arc<CommitCoalescer>,
    /// The last commit index that this stream has announced.
    announced: u64,
    /// When the last append with entries was sent, and the time between it and the one before.
    last_entry: Option<Instant>,
    gap: Duration,
}

impl<S: Stream<Item = Append> + Unpin> Outbound<S> {
    async fn next(&mut self) -> Option<Append> {
        let mut append = self.appends.next().await?;
        if append.entries.is_empty() && self.is_busy() {
            append = self.delay(append).await;
        }
        if !append.entries.is_empty() {
            let now = Instant::now();
            self.gap = self.last_entry.map_or(Duration::MAX, |last| now - last);
            self.last_entry = Some(now);
        }
        self.announced = self.announced.max(append.leader_commit.map_or(0, |id| id.index()));
        // Store the index before sending the append, so that no peer can apply beyond the stored value.
        self.commits.announced.fetch_max(self.announced, Ordering::SeqCst);
        Some(append)
    }

    /// Returns whether the next entry is likely to follow at once.
    fn is_busy(&self) -> bool {
        self.gap <= BUSY_GAP_MAX && self.last_entry.is_some_and(|last| last.elapsed() <= BUSY_GAP_MAX)
    }

    /// Delays an empty append, and returns either it or a later append that supersedes it. This is safe because a
    /// stream has a single leader, whose log and commit index never decrease.
    async fn delay(&mut self, mut append: Append) -> Append {
        let commits = self.commits.clone();
        let mut timer = pin!(sleep_until(Instant::now() + DELAY_MAX));
        loop {
            let mut wakeup = pin!(commits.wakeup.notified());
            // From here on a notification is not lost, even if it arrives between the check and the wait.
            wakeup.as_mut().enable();
            if commits.read_index.load(Ordering::SeqCst) > self.announced {
                return append;
            }
            tokio::select! {
                biased;
                next = self.appends.next() => match next {
                    Some(next) => {
                        append = next;
                        if !append.entries.is_empty() {
                            return append;
                        }
                    }
                    None => return append,
                },
                () = wakeup => {}
                () = &mut timer => return append,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use futures::stream::BoxStream;
    use proptest::prelude::*;
    use tokio::sync::mpsc;
    use tokio::time::sleep;
    use tokio_stream::wrappers::UnboundedReceiverStream;

    use super::*;
    use crate::types::{CommittedLeaderId, LogEntry, LogId, Payload, Vote};

    fn log_id(index: u64) -> Option<LogId> {
        (index > 0).then(|| LogId::new(CommittedLeaderId::new(1), index))
    }

    /// Returns an append after `prev` with `entries` entries and the commit index of that moment.
    fn append(prev: u64, entries: u64, commit: u64) -> Append {
        let entry = |index| LogEntry { log_id: LogId::new(CommittedLeaderId::new(1), index), payload: Payload::Blank };
        Append {
            vote: Vote::new_committed(1, 1),
            prev_log_id: log_id(prev),
            entries: (prev + 1..=prev + entries).map(entry).collect(),
            leader_commit: log_id(commit),
        }
    }

    /// Summarizes an append: the last entry before it, the number of its entries, and the commit index.
    fn summary(append: &Append) -> (u64, u64, u64) {
        let index = |id: Option<LogId>| id.map_or(0, |id| id.index());
        (index(append.prev_log_id), append.entries.len() as u64, index(append.leader_commit))
    }

    struct Fixture {
        commits: Arc<CommitCoalescer>,
        appends: mpsc::UnboundedSender<Append>,
        sent: BoxStream<'static, Append>,
    }

    impl Fixture {
        fn new() -> Self {
            let commits = Arc::<CommitCoalescer>::default();
            let (appends, queue) = mpsc::unbounded_channel();
            let sent = commits.coalesce(UnboundedReceiverStream::new(queue)).boxed();
            Fixture { commits, appends, sent }
        }

        fn put(&self, prev: u64, entries: u64, commit: u64) {
            self.appends.send(append(prev, entries, commit)).unwrap();
        }

        /// Returns the append that is sent at this moment.
        fn index(&mut self) -> Option<(u64, u64, u64)> {
            self.sent.next().now_or_never().flatten().map(|append| summary(&append))
        }

        /// Sends two entries in quick succession. The first one is committed.
        async fn busy() -> Self {
            let mut peer = Fixture::new();
            peer.put(0, 1, 0);
            assert_eq!(peer.index(), Some((0, 1, 0)));
            sleep(Duration::from_millis(1)).await;
            peer.put(1, 1, 1);
            assert_eq!(peer.index(), Some((1, 1, 1)));
            peer
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_commit_of_a_lone_entry_is_announced_at_once() {
        let mut peer = Fixture::new();
        peer.put(0, 1, 0);
        assert_eq!(peer.index(), Some((0, 1, 0)));
        peer.put(1, 0, 1);
        assert_eq!(peer.index(), Some((1, 0, 1)));
        sleep(BUSY_GAP_MAX * 2).await;
        peer.put(1, 1, 1);
        assert_eq!(peer.index(), Some((1, 1, 1)));
        peer.put(2, 0, 2);
        assert_eq!(peer.index(), Some((2, 0, 2)), "it follows a long gap");
    }

    #[tokio::test(start_paused = true)]
    async fn the_next_entry_replaces_the_message_for_a_commit() {
        let mut peer = Fixture::busy().await;
        peer.put(2, 0, 2);
        assert_eq!(peer.index(), None);
        assert_eq!(peer.commits.announced(), 1, "a commit that is held back is not announced");
        sleep(Duration::from_millis(1)).await;
        peer.put(2, 3, 2);
        assert_eq!(peer.index(), Some((2, 3, 2)));
        assert_eq!((peer.index(), peer.commits.announced()), (None, 2));
    }

    #[tokio::test(start_paused = true)]
    async fn a_commit_is_held_back_briefly_and_the_latest_is_announced() {
        let mut peer = Fixture::busy().await;
        peer.put(2, 0, 1);
        assert_eq!(peer.index(), None);
        let since = Instant::now();
        sleep(DELAY_MAX / 2).await;
        peer.put(2, 0, 2);
        assert_eq!(peer.index(), None);
        assert_eq!(peer.sent.next().await.map(|append| summary(&append)), Some((2, 0, 2)));
        assert!(since.elapsed() <= DELAY_MAX + Duration::from_millis(1), "{:?}", since.elapsed());
        sleep(BUSY_GAP_MAX).await;
        peer.put(2, 0, 2);
        assert_eq!(peer.index(), Some((2, 0, 2)), "no entries follow one another any more");
    }

    #[tokio::test(start_paused = true)]
    async fn a_commit_that_a_reader_waits_for_is_announced_at_once() {
        let mut peer = Fixture::busy().await;
        peer.put(2, 0, 2);
        assert_eq!(peer.index(), None);
        peer.commits.expedite(1);
        assert_eq!(peer.index(), None, "that index was announced before");
        peer.commits.expedite(2);
        assert_eq!(peer.index(), Some((2, 0, 2)));
        peer.put(2, 1, 2);
        assert_eq!(peer.index(), Some((2, 1, 2)));
        peer.commits.expedite(3);
        peer.put(3, 0, 3);
        assert_eq!(peer.index(), Some((3, 0, 3)), "a reader was already waiting for it");
        peer.put(3, 0, 3);
        assert_eq!(peer.index(), None);
    }

    #[tokio::test(start_paused = true)]
    async fn a_commit_that_is_held_back_is_sent_when_the_stream_ends() {
        let Fixture { appends, mut sent, .. } = Fixture::busy().await;
        appends.send(append(2, 0, 2)).unwrap();
        assert!(sent.next().now_or_never().is_none());
        drop(appends);
        assert_eq!(sent.next().await.map(|append| summary(&append)), Some((2, 0, 2)));
        assert!(sent.next().await.is_none());
    }

    #[derive(Clone, Debug)]
    enum Step {
        /// The number of entries, and how many earlier ones were committed in the meantime.
        Append(u64, u64),
        WaitFor(u64),
        Sleep(u64),
    }

    fn step() -> impl Strategy<Value = Step> {
        prop_oneof![
            (0..3_u64, 0..3_u64).prop_map(|(entries, commits)| Step::Append(entries, commits)),
            (0..9_u64).prop_map(Step::WaitFor),
            (0..4_000_u64).prop_map(Step::Sleep),
        ]
    }

    proptest! {
        #[test]
        fn a_peer_gets_every_entry_at_once_and_every_commit_in_time(
            steps in proptest::collection::vec(step(), 1..60),
        ) {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
            runtime.unwrap().block_on(async {
                let mut peer = Fixture::new();
                let mut last = 0;
                let mut commit = 0;
                let mut received = 0;
                let mut announced = 0;
                let mut held_since = None;
                for step in steps {
                    match step {
                        Step::Append(entries, more) => {
                            commit = last.min(commit + more);
                            peer.put(last, entries, commit);
                            last += entries;
                        }
                        Step::WaitFor(index) => peer.commits.expedite(index.min(commit)),
                        Step::Sleep(micros) => sleep(Duration::from_micros(micros)).await,
                    }
                    while let Some((prev, entries, index)) = peer.index() {
                        prop_assert_eq!(prev, received, "no entry is missing");
                        prop_assert!(index >= announced, "a commit goes back");
                        (received, announced) = (received + entries, index);
                    }
                    prop_assert_eq!(received, last, "an entry is late");
                    prop_assert_eq!(announced, peer.commits.announced());
                    let read_index = peer.commits.read_index.load(Ordering::SeqCst);
                    prop_assert!(announced >= read_index, "{} is waited for", read_index);
                    held_since = (announced < commit).then(|| held_since.unwrap_or_else(Instant::now));
                    // The timer counts whole milliseconds.
                    let late = held_since.is_some_and(|since| since.elapsed() > DELAY_MAX + Duration::from_millis(2));
                    prop_assert!(!late, "commit {} is not announced", commit);
                }
                Ok::<(), TestCaseError>(())
            })?;
        }
    }
}
