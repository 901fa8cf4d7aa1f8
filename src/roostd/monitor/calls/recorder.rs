//! Records every call in the shard of the thread that started it, so that threads do not contend on shared memory.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use http::HeaderMap;
use parking_lot::{Mutex, MutexGuard};
use roost_config::Config;
use roost_platform::trace::{self, CallPhase, Timeline};

use super::catalog::{CallMethod, MethodCatalog};
use super::databases::{CallKind, DatabaseNames, OTHER_DATABASES};
use super::history::{CallHistory, CallKey};
use super::outcome::RecordedResult;
use super::slow::SlowLog;
use super::spans::{CallTrace, Tracer};
use super::stats::{CallStats, Traffic};
use super::user_name::UserName;

/// Threads beyond this number share shards.
const SHARDS: usize = 16;
/// Maximum number of keys per method up to which a shard tracks users within a time step. The lookup is a linear scan.
const SHARD_USERS_MAX: usize = 65;

/// Records the calls of one node.
pub struct CallRecorder {
    pub(super) ctx: Arc<RecorderContext>,
    shards: [Arc<Shard>; SHARDS],
    history: Mutex<CallHistory>,
}

/// State shared by all shards. Fast calls only read it.
pub(super) struct RecorderContext {
    pub catalog: MethodCatalog,
    pub slow: SlowLog,
    pub tracer: Tracer,
    databases: DatabaseNames,
}

/// The alignment keeps shards and their reference counts in separate cache lines.
#[repr(align(128))]
struct Shard {
    ctx: Arc<RecorderContext>,
    state: Mutex<ShardState>,
}

#[derive(Default)]
struct ShardState {
    /// A slab whose empty slots are listed in `free_slots`.
    in_flight: Vec<Option<CallKey>>,
    free_slots: Vec<usize>,
    /// Finished calls that are not yet merged into the history, indexed by method.
    finished: Vec<Vec<(CallKey, CallStats)>>,
}

pub struct IncomingCall<'a> {
    /// The index in the method catalog.
    pub method: usize,
    pub user: &'a str,
    /// An operator's read counts as housekeeping (background traffic), regardless of its method.
    pub is_operator_read: bool,
    pub source: Option<SocketAddr>,
}

/// The details of a finished call, for the slow log and for tracing.
pub(super) struct FinishedCall<'a> {
    pub info: &'a CallMethod,
    pub user: &'a str,
    pub source: Option<SocketAddr>,
    pub result: &'a RecordedResult,
    pub took_us: u32,
    pub timeline: &'a Timeline,
    pub trace: &'a CallTrace,
}

impl CallRecorder {
    /// `methods` lists the gRPC methods; the catalog adds the REST routes.
    pub fn new(methods: Vec<CallMethod>, config: &Config) -> Arc<Self> {
        let ctx = RecorderContext {
            catalog: MethodCatalog::new(methods),
            slow: SlowLog::default(),
            tracer: Tracer::new(config),
            databases: DatabaseNames::default(),
        };
        let ctx = Arc::new(ctx);
        let shards = std::array::from_fn(|_| Arc::new(Shard { ctx: ctx.clone(), state: Mutex::default() }));
        let mut history = CallHistory::default();
        history.advance(super::now_ms());
        let recorder = CallRecorder { ctx, shards, history: Mutex::new(history) };
        recorder.configure(config);
        Arc::new(recorder)
    }

    /// Applies the settings that can change at runtime.
    pub(super) fn configure(&self, config: &Config) {
        self.ctx.slow.set_threshold(config.log.slow_request_ms);
        self.ctx.tracer.set_fraction(config.trace.sample_fraction);
    }

    /// Returns the method index of a REST route.
    pub fn rest_method(&self, path: &str) -> usize {
        self.ctx.catalog.rest_index(path)
    }

    /// Starts recording a call. The call's future must own the record and run in a [`trace::scope`] of the returned
    /// timeline. If the call is sampled, `headers` are updated to refer to its span.
    pub fn begin(&self, call: &IncomingCall<'_>, headers: &mut HeaderMap) -> (CallRecord, Timeline) {
        let IncomingCall { method, user, is_operator_read, source } = *call;
        let info = &self.ctx.catalog.methods[method];
        let is_housekeeping = info.is_housekeeping || is_operator_read;
        let (trace, timeline) = self.ctx.tracer.begin(headers, !is_housekeeping && !info.is_long_poll);
        let shard = self.shards[current_shard()].clone();
        let key = CallKey { method, is_housekeeping, user: UserName::new(user), database: None };
        let slot = shard.state.lock().insert(key);
        let request_bytes = OnceLock::new();
        let reply = Traffic::default();
        (CallRecord { shard, slot, source, trace, timeline: None, result: None, request_bytes, reply }, timeline)
    }

    /// Ends the series of the databases that were dropped.
    pub(super) fn retain_databases(&self, exists: impl Fn(&str) -> bool) {
        let names = self.ctx.databases.retain(exists);
        self.history().databases.retain(|(name, _), _| names.contains(name) || *name == *OTHER_DATABASES);
    }

    /// Merges the finished calls of all shards into the history and returns it.
    pub(super) fn history(&self) -> MutexGuard<'_, CallHistory> {
        let mut history = self.history.lock();
        for shard in &self.shards {
            let finished = std::mem::take(&mut shard.state.lock().finished);
            for (key, stats) in finished.into_iter().flatten() {
                if let Some(database) = key.database.clone() {
                    let kind = self.ctx.catalog.methods[key.method].kind;
                    history.databases.entry((database, kind)).or_default().add(&stats);
                }
                history.add(key, &stats);
            }
        }
        history.advance(super::now_ms());
        history
    }

    /// Counts the in-flight calls that match `filter`, excluding long polls.
    pub(super) fn in_flight(&self, filter: impl Fn(&CallKey) -> bool) -> u64 {
        let filter = |key: &&CallKey| !self.ctx.catalog.methods[key.method].is_long_poll && filter(key);
        self.shards
            .iter()
            .map(|shard| shard.state.lock().in_flight.iter().flatten().filter(filter).count() as u64)
            .sum()
    }
}

fn current_shard() -> usize {
    static THREADS: AtomicUsize = AtomicUsize::new(0);
    thread_local!(static SHARD: usize = THREADS.fetch_add(1, Ordering::Relaxed) % SHARDS);
    SHARD.with(|shard| *shard)
}

impl ShardState {
    fn insert(&mut self, key: CallKey) -> usize {
        let slot = self.free_slots.pop().unwrap_or(self.in_flight.len());
        match self.in_flight.get_mut(slot) {
            Some(empty) => *empty = Some(key),
            None => self.in_flight.push(Some(key)),
        }
        slot
    }

    fn remove(&mut self, slot: usize) -> Option<CallKey> {
        self.free_slots.push(slot);
        self.in_flight[slot].take()
    }

    fn stats_mut(&mut self, mut key: CallKey) -> &mut CallStats {
        if self.finished.len() <= key.method {
            self.finished.resize_with(key.method + 1, Vec::new);
        }
        let entries = &mut self.finished[key.method];
        let find = |key: &CallKey| entries.iter().position(|(other, _)| other == key);
        let mut position = find(&key);
        if position.is_none() && entries.len() >= SHARD_USERS_MAX && key.user != UserName::NONE {
            key.user = UserName::other();
            position = find(&key);
        }
        let slot = position.unwrap_or(entries.len());
        entries.extend(position.is_none().then(|| (key, CallStats::default())));
        &mut entries[slot].1
    }
}

/// An in-flight call. It is counted exactly once, on drop.
pub struct CallRecord {
    shard: Arc<Shard>,
    slot: usize,
    source: Option<SocketAddr>,
    trace: CallTrace,
    /// `None` while the call's trace scope owns the timeline.
    timeline: Option<Timeline>,
    result: Option<RecordedResult>,
    /// Set together with the database.
    request_bytes: OnceLock<u64>,
    reply: Traffic,
}

impl CallRecord {
    pub fn set_user(&self, user: &str) {
        if !user.is_empty()
            && let Some(key) = &mut self.shard.state.lock().in_flight[self.slot]
        {
            key.user = UserName::new(user);
        }
    }

    /// Counts the call for a database, if that exists.
    pub fn set_database(&self, name: &str, request_bytes: u64, exists: impl FnOnce() -> bool) {
        let Some(name) = self.shard.ctx.databases.resolve(name, exists) else { return };
        if let Some(key) = &mut self.shard.state.lock().in_flight[self.slot] {
            key.database = Some(name);
        }
        _ = self.request_bytes.set(request_bytes);
    }

    /// Whether the call counts for a database, and its reply says how many rows it has written.
    pub fn writes_rows(&self) -> bool {
        let method = || self.shard.state.lock().in_flight[self.slot].as_ref().map(|key| key.method);
        self.request_bytes.get().is_some()
            && method().is_some_and(|method| self.shard.ctx.catalog.methods[method].kind == CallKind::Write)
    }

    pub fn add_to_reply(&mut self, traffic: Traffic) {
        self.reply.add(traffic);
    }

    /// Takes the timeline from the trace scope, so that the record can move into the response body.
    pub fn begin_reply(&mut self) {
        self.timeline = trace::take_timeline();
        if let Some(timeline) = &mut self.timeline {
            timeline.enter(CallPhase::Reply, Instant::now());
        }
    }

    /// A call that is dropped without a result counts as cancelled.
    pub fn set_result(&mut self, result: RecordedResult) {
        self.result = Some(result);
    }
}

impl Drop for CallRecord {
    fn drop(&mut self) {
        let now = Instant::now();
        let mut timeline =
            self.timeline.take().or_else(trace::take_timeline).unwrap_or_else(|| Timeline::new(now, None, false));
        let took_us = timeline.advance(now);
        let RecorderContext { catalog, slow, tracer, .. } = self.shard.ctx.as_ref();
        let mut state = self.shard.state.lock();
        let Some(key) = state.remove(self.slot) else { return };
        let info = &catalog.methods[key.method];
        let result = &self.result.take().unwrap_or_else(|| RecordedResult::cancelled(info.is_long_poll));
        let stats = state.stats_mut(key.clone());
        stats.record(result, (!info.is_long_poll).then_some(took_us));
        if let Some(&received_bytes) = self.request_bytes.get() {
            stats.traffic.add(Traffic { received_bytes, ..self.reply });
        }
        drop(state);
        let is_slow = !info.is_long_poll && slow.is_slow(took_us);
        if is_slow || self.trace.is_sampled() {
            let user = key.user.as_str();
            let source = self.source;
            let trace = &self.trace;
            let call = FinishedCall { info, user, source, result, took_us, timeline: &timeline, trace };
            tracer.end(&call);
            if is_slow {
                slow.record(key.clone(), &call);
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

    fn recorder() -> Arc<CallRecorder> {
        let methods = vec![CallMethod::grpc("/a.KV/Put", false, false), CallMethod::grpc("/a.Lock/Lock", false, true)];
        CallRecorder::new(methods, &Config::default())
    }

    fn begin(recorder: &CallRecorder, method: usize, user: &str) -> (CallRecord, Timeline) {
        recorder.begin(&IncomingCall { method, user, is_operator_read: false, source: None }, &mut HeaderMap::new())
    }

    #[test]
    fn calls_of_many_threads_and_users_count_once() {
        let recorder = recorder();
        std::thread::scope(|threads| {
            for _ in 0..SHARDS + 4 {
                threads.spawn(|| {
                    for user in 0..200 {
                        begin(&recorder, PUT, &format!("u{user}")).0.set_result(RecordedResult::OK);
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
            timeline.enter(CallPhase::Commit, long_ago);
            let mut call = Box::pin(trace::scope(timeline, async move {
                record.set_user("ann");
                std::future::pending::<()>().await;
            }));
            assert!(call.as_mut().now_or_never().is_none());
            assert_eq!(recorder.in_flight(|key| key.user.as_str() == "ann"), u64::from(method == PUT));
        }
        let slow = recorder.ctx.slow.calls(|_| true);
        let [call] = slow.as_slice() else { panic!("{slow:?}") };
        assert_eq!([&call.method, &call.user, &call.outcome, &call.phases[0].name], ["Put", "ann", "error", "commit"]);
        assert_eq!(recorder.history().totals[&LOCK].outcomes, [0, 1, 0, 0, 0]);
    }
}
