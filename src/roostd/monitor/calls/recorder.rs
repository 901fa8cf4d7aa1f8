//! One record for each call. It belongs to the shard of the thread on which the call began, so calls on different
//! threads write to no common memory.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;

use http::HeaderMap;
use parking_lot::{Mutex, MutexGuard};
use roost_core::config::Config;
use roost_core::trace::{self, Phase, Timeline};

use super::catalog::{Catalog, Kind};
use super::history::{History, Key};
use super::outcome::Verdict;
use super::slow::SlowLog;
use super::spans::{Traced, Tracer};
use super::tally::Tally;
use super::user_name::UserName;

/// More threads share them.
const SHARDS: usize = 16;
/// Users of one method that a shard tells apart within a step. A call searches them one by one.
const SHARD_USERS_MAX: usize = 65;

/// The records of a node.
pub struct Recorder {
    pub(super) shared: Arc<Shared>,
    shards: [Arc<Shard>; SHARDS],
    history: Mutex<History>,
}

/// What fast calls only read.
pub(super) struct Shared {
    pub catalog: Catalog,
    pub slow: SlowLog,
    pub tracer: Tracer,
}

/// The alignment keeps shards, and the counts of their references, in separate cache lines.
#[repr(align(128))]
struct Shard {
    shared: Arc<Shared>,
    state: Mutex<ShardState>,
}

#[derive(Default)]
struct ShardState {
    /// The calls in flight, and the empty places among them.
    open: Vec<Option<Key>>,
    free: Vec<usize>,
    /// By method: the calls that have ended since the history took them last.
    ended: Vec<Vec<(Key, Tally)>>,
}

/// A call that begins.
pub struct Arrival<'a> {
    /// The place of its method among the recorder's kinds.
    pub method: usize,
    pub user: &'a str,
    /// Such a call is housekeeping, whatever its method.
    pub is_read_of_operator: bool,
    pub source: Option<SocketAddr>,
}

/// A call that has ended, for the log of slow calls and for its spans.
pub(super) struct Ended<'a> {
    pub kind: &'a Kind,
    pub user: &'a str,
    pub source: Option<SocketAddr>,
    pub verdict: &'a Verdict,
    pub took_us: u32,
    pub timeline: &'a Timeline,
    pub traced: &'a Traced,
}

impl Recorder {
    /// `kinds` are the methods of gRPC.
    pub fn new(kinds: Vec<Kind>, config: &Config) -> Arc<Self> {
        let shared = Shared { catalog: Catalog::new(kinds), slow: SlowLog::default(), tracer: Tracer::new(config) };
        let shared = Arc::new(shared);
        let shards = std::array::from_fn(|_| Arc::new(Shard { shared: shared.clone(), state: Mutex::default() }));
        let mut history = History::default();
        history.advance(super::now_ms());
        let recorder = Recorder { shared, shards, history: Mutex::new(history) };
        recorder.configure(config);
        Arc::new(recorder)
    }

    /// Puts the live settings in force.
    pub(super) fn configure(&self, config: &Config) {
        self.shared.slow.set_threshold(config.log.slow_request_ms);
        self.shared.tracer.set_fraction(config.trace.sample_fraction);
    }

    /// Returns the place of a route of the REST API.
    pub fn rest_method(&self, path: &str) -> usize {
        self.shared.catalog.of_rest(path)
    }

    /// The call must run in a [`trace::scope`] of the timeline, and own the record. If the call is sampled, `headers`
    /// name its span from now on.
    pub fn begin(&self, arrival: &Arrival<'_>, headers: &mut HeaderMap) -> (Record, Timeline) {
        let Arrival { method, user, is_read_of_operator, source } = *arrival;
        let kind = &self.shared.catalog.kinds[method];
        let is_housekeeping = kind.is_housekeeping || is_read_of_operator;
        let (traced, timeline) = self.shared.tracer.begin(headers, !is_housekeeping && !kind.waits);
        let shard = self.shards[own_shard()].clone();
        let place = shard.state.lock().open(Key { method, is_housekeeping, user: UserName::new(user) });
        (Record { shard, place, source, traced, timeline: None, verdict: None }, timeline)
    }

    /// Returns the history with all calls that have ended.
    pub(super) fn history(&self) -> MutexGuard<'_, History> {
        let mut history = self.history.lock();
        for shard in &self.shards {
            let ended = std::mem::take(&mut shard.state.lock().ended);
            ended.iter().flatten().for_each(|(key, tally)| history.add(*key, tally));
        }
        history.advance(super::now_ms());
        history
    }

    /// Counts the calls that are not answered yet, without those that wait on purpose.
    pub(super) fn in_flight(&self, counts: impl Fn(&Key) -> bool) -> u64 {
        let counts = |key: &&Key| !self.shared.catalog.kinds[key.method].waits && counts(key);
        self.shards.iter().map(|shard| shard.state.lock().open.iter().flatten().filter(counts).count() as u64).sum()
    }
}

fn own_shard() -> usize {
    static THREADS: AtomicUsize = AtomicUsize::new(0);
    thread_local!(static SHARD: usize = THREADS.fetch_add(1, Ordering::Relaxed) % SHARDS);
    SHARD.with(|shard| *shard)
}

impl ShardState {
    fn open(&mut self, key: Key) -> usize {
        let place = self.free.pop().unwrap_or(self.open.len());
        match self.open.get_mut(place) {
            Some(empty) => *empty = Some(key),
            None => self.open.push(Some(key)),
        }
        place
    }

    fn close(&mut self, place: usize) -> Option<Key> {
        self.free.push(place);
        self.open[place].take()
    }

    fn tally(&mut self, mut key: Key) -> &mut Tally {
        if self.ended.len() <= key.method {
            self.ended.resize_with(key.method + 1, Vec::new);
        }
        let tallies = &mut self.ended[key.method];
        let find = |key: &Key| tallies.iter().position(|(known, _)| known == key);
        let mut found = find(&key);
        if found.is_none() && tallies.len() >= SHARD_USERS_MAX && key.user != UserName::NONE {
            key.user = UserName::other();
            found = find(&key);
        }
        let place = found.unwrap_or(tallies.len());
        tallies.extend(found.is_none().then(|| (key, Tally::default())));
        &mut tallies[place].1
    }
}

/// A call in flight. It counts exactly once, when it is dropped.
pub struct Record {
    shard: Arc<Shard>,
    place: usize,
    source: Option<SocketAddr>,
    traced: Traced,
    /// `None` while the call's scope has it.
    timeline: Option<Timeline>,
    verdict: Option<Verdict>,
}

impl Record {
    pub fn set_user(&self, user: &str) {
        if !user.is_empty()
            && let Some(key) = &mut self.shard.state.lock().open[self.place]
        {
            key.user = UserName::new(user);
        }
    }

    /// Prepares the record to leave the call's scope with the body of the reply.
    pub fn begin_reply(&mut self) {
        self.timeline = trace::take();
        if let Some(timeline) = &mut self.timeline {
            timeline.enter(Phase::Reply, Instant::now());
        }
    }

    /// Without a verdict, the call counts as unanswered.
    pub fn set_verdict(&mut self, verdict: Verdict) {
        self.verdict = Some(verdict);
    }
}

impl Drop for Record {
    fn drop(&mut self) {
        let now = Instant::now();
        let mut timeline = self.timeline.take().or_else(trace::take).unwrap_or_else(|| Timeline::new(now, None, false));
        let took_us = timeline.count(now);
        let Shared { catalog, slow, tracer } = self.shard.shared.as_ref();
        let mut state = self.shard.state.lock();
        let Some(key) = state.close(self.place) else { return };
        let kind = &catalog.kinds[key.method];
        let verdict = &self.verdict.take().unwrap_or_else(|| Verdict::unanswered(kind.waits));
        state.tally(key).count(verdict, (!kind.waits).then_some(took_us));
        drop(state);
        let is_slow = !kind.waits && slow.is_slow(took_us);
        if is_slow || self.traced.is_sampled() {
            let (user, source, traced) = (key.user.as_str(), self.source, &self.traced);
            let ended = Ended { kind, user, source, verdict, took_us, timeline: &timeline, traced };
            tracer.end(&ended);
            if is_slow {
                slow.record(key, &ended);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    const PUT: usize = 0;
    const LOCK: usize = 1;

    fn recorder() -> Arc<Recorder> {
        let kinds = vec![Kind::of_grpc("/a.KV/Put", false, false), Kind::of_grpc("/a.Lock/Lock", false, true)];
        Recorder::new(kinds, &Config::default())
    }

    fn begin(recorder: &Recorder, method: usize, user: &str) -> (Record, Timeline) {
        recorder.begin(&Arrival { method, user, is_read_of_operator: false, source: None }, &mut HeaderMap::new())
    }

    #[test]
    fn calls_of_many_threads_and_users_count_once() {
        let recorder = recorder();
        std::thread::scope(|threads| {
            for _ in 0..SHARDS + 4 {
                threads.spawn(|| {
                    for user in 0..200 {
                        begin(&recorder, PUT, &format!("u{user}")).0.set_verdict(Verdict::OK);
                    }
                    drop(recorder.history());
                });
            }
        });
        assert_eq!(recorder.history().totals[&PUT].outcomes, [4000, 0, 0, 0, 0]);
        assert_eq!(recorder.in_flight(|_| true), 0);
    }

    #[test]
    fn a_call_that_is_cut_off_keeps_its_phases_and_one_that_waits_is_not_slow() {
        let recorder = recorder();
        let long_ago = Instant::now() - std::time::Duration::from_secs(2);
        for method in [PUT, LOCK] {
            let (record, _) = begin(&recorder, method, "");
            let mut timeline = Timeline::new(long_ago, None, false);
            timeline.enter(Phase::Commit, long_ago);
            let mut call = Box::pin(trace::scope(timeline, async move {
                record.set_user("ann");
                std::future::pending::<()>().await;
            }));
            assert!(call.as_mut().now_or_never().is_none());
            assert_eq!(recorder.in_flight(|key| key.user.as_str() == "ann"), u64::from(method == PUT));
        }
        let slow = recorder.shared.slow.calls(|_| true);
        let [call] = slow.as_slice() else { panic!("{slow:?}") };
        assert_eq!([&call.method, &call.user, &call.outcome, &call.phases[0].name], ["Put", "ann", "error", "commit"]);
        assert_eq!(recorder.history().totals[&LOCK].outcomes, [0, 1, 0, 0, 0]);
    }
}
