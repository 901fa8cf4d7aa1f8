//! Group commit: one long-lived thread syncs the Raft log's files and RocksDB's WAL for all waiting callers.
//!
//! Writers first hand over their entries or rows, then queue a `Job`. The thread takes all queued jobs, syncs once,
//! raises `synced.mark` and completes them in order, so N concurrent writers cost one fsync. A failed sync aborts the
//! process. The kernel may have dropped the dirty pages, so a second attempt would report success for lost data.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, SyncSender, TrySendError, sync_channel};
use std::thread::JoinHandle;
use std::time::Duration;

use openraft::storage::IOFlushed;
use parking_lot::Mutex;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

use super::engine::Engine;
use super::log_files::LogFiles;
use super::mark::MarkFile;
pub(crate) use super::mark::has_mark;
pub use super::mark::{SyncedPosition, create_mark};
use super::sync_latency::SyncLatency;
use crate::failpoint;
use crate::injected_bug;
use crate::types::TypeConfig;

/// Jobs that may wait for one sync. If there are more, the writer waits, which is the intended back-pressure.
/// The whole queue is allocated at once.
const QUEUE_MAX: usize = 8192;
/// A sync that has been running for this long is reported as the p99, because it may never finish.
pub const SYNC_STALL_THRESHOLD: Duration = Duration::from_secs(1);

/// When the sync in flight began, if there is one.
pub(crate) type SyncStart = Arc<Mutex<Option<Instant>>>;

enum Job {
    /// Entries up to this index were given to `files`, or else to the engine.
    Append { last_index: u64, files: Option<Arc<LogFiles>>, done: IOFlushed<TypeConfig> },
    /// A vote of this term was written.
    Vote { term: u64, done: oneshot::Sender<()> },
    /// All earlier entries and logged rows must become durable.
    Barrier { done: oneshot::Sender<()> },
}

impl Job {
    fn files(&self) -> Option<&LogFiles> {
        if let Job::Append { files, .. } = self { files.as_deref() } else { None }
    }
}

/// How the write-ahead log is synced.
#[derive(Clone)]
pub enum SyncMode {
    /// By a separate thread.
    Thread,
    /// By a task of the current runtime, with a delay for each sync: a simulated disk. A failed sync simulates a power
    /// loss, after which no job is completed.
    Task(Arc<dyn Fn() -> Duration + Send + Sync>),
}

/// Handle to the sync thread. The thread ends when the last handle is dropped.
#[derive(Clone)]
pub struct WalSyncer {
    thread: Arc<SyncThread>,
    mark: Arc<Mutex<MarkFile>>,
    latency: Arc<Mutex<SyncLatency>>,
    /// The durations of all syncs.
    pub(crate) seconds: Histogram,
    pub(crate) sync_start: SyncStart,
    mark_was_missing: bool,
}

/// The queue and the thread that serves it. The last owner waits for the thread, so that the engine is not in use when
/// the process ends.
struct SyncThread {
    jobs: Option<Queue>,
    /// `None` for a task, which ends with its queue.
    handle: Option<JoinHandle<()>>,
}

enum Queue {
    Thread(SyncSender<Job>),
    Task(mpsc::Sender<Job>),
}

impl Drop for SyncThread {
    fn drop(&mut self) {
        self.jobs = None;
        if let Some(handle) = self.handle.take() {
            // The thread only ends early by aborting the process.
            let _ = handle.join();
        }
    }
}

impl WalSyncer {
    /// Starts the sync thread for `engine`. The durable position is recorded in `mark_path`.
    pub fn start(engine: Arc<dyn Engine>, mark_path: &Path) -> io::Result<Self> {
        Self::start_with(&SyncMode::Thread, engine, mark_path)
    }

    /// Like [`WalSyncer::start`], but with the given sync mode.
    pub fn start_with(sync_mode: &SyncMode, engine: Arc<dyn Engine>, mark_path: &Path) -> io::Result<Self> {
        let mark_was_missing = MarkFile::open(mark_path)?.sequence == 0;
        create_mark(mark_path)?;
        let mark = Arc::new(Mutex::new(MarkFile::open(mark_path)?));
        let latency = Arc::new(Mutex::new(SyncLatency::default()));
        let seconds = Histogram::new(exponential_buckets(125e-6, 2.0, 17));
        let worker = SyncWorker { engine, mark: mark.clone(), latency: latency.clone(), seconds: seconds.clone() };
        let sync_start = SyncStart::default();
        let thread = match sync_mode {
            SyncMode::Thread => {
                let (jobs, queue) = sync_channel(QUEUE_MAX);
                let thread = std::thread::Builder::new().name("wal-sync".into());
                let sync_start = sync_start.clone();
                let handle = thread.spawn(move || run(&worker, &queue, &sync_start))?;
                SyncThread { jobs: Some(Queue::Thread(jobs)), handle: Some(handle) }
            }
            SyncMode::Task(delay) => {
                let (jobs, queue) = mpsc::channel(QUEUE_MAX);
                tokio::spawn(run_simulated(worker, queue, delay.clone()));
                SyncThread { jobs: Some(Queue::Task(jobs)), handle: None }
            }
        };
        Ok(WalSyncer { thread: Arc::new(thread), mark, latency, seconds, sync_start, mark_was_missing })
    }

    /// Returns the last recorded durable position, which may come from the previous run.
    pub fn synced(&self) -> SyncedPosition {
        self.mark.lock().value
    }

    /// Returns whether the disk had no valid mark. Only an empty disk may lack it.
    pub fn mark_was_missing(&self) -> bool {
        self.mark_was_missing
    }

    /// Completes `done` once every entry up to `last_index` is durable.
    pub fn sync_append(
        &self,
        last_index: u64,
        files: Option<Arc<LogFiles>>,
        done: IOFlushed<TypeConfig>,
    ) -> io::Result<()> {
        self.enqueue(Job::Append { last_index, files, done })
    }

    /// Waits until the vote that was just written is durable.
    pub async fn sync_vote(&self, term: u64) -> io::Result<()> {
        let (done, wait) = oneshot::channel();
        self.enqueue(Job::Vote { term, done })?;
        wait.await.map_err(|_| stopped_error())
    }

    /// Waits until all entries and logged rows so far are durable.
    pub async fn barrier(&self) -> io::Result<()> {
        let (done, wait) = oneshot::channel();
        self.enqueue(Job::Barrier { done })?;
        wait.await.map_err(|_| stopped_error())
    }

    /// Raises the mark to an entry that was made durable without this thread.
    pub fn record_durable(&self, index: u64) -> io::Result<()> {
        let mut mark = self.mark.lock();
        let value = SyncedPosition { index: mark.value.index.max(index), ..mark.value };
        mark.store(value)
    }

    /// Records durably that the Raft log is about to be truncated to `index`. Must be called after [`Self::barrier`]
    /// and with no append queued, because a queued append would raise the mark again.
    pub fn lower_mark(&self, index: u64) -> io::Result<()> {
        let mut mark = self.mark.lock();
        if mark.value.index > index {
            let value = SyncedPosition { index, ..mark.value };
            mark.store(value)?;
            mark.file.sync_data()?;
        }
        Ok(())
    }

    /// Returns the 99th percentile of the latest sync durations.
    pub fn sync_p99(&self) -> Duration {
        let in_flight = self.sync_start.lock().map(|started| started.elapsed());
        if let Some(stalled) =
            in_flight.filter(|elapsed| *elapsed >= SYNC_STALL_THRESHOLD && !injected_bug::is_active("keep-callers"))
        {
            return stalled;
        }
        // Clone the samples, so that the calculation does not block the sync thread.
        let latency = self.latency.lock().clone();
        latency.p99(Instant::now())
    }

    fn enqueue(&self, job: Job) -> io::Result<()> {
        match self.thread.jobs.as_ref().ok_or_else(stopped_error)? {
            Queue::Thread(jobs) => match jobs.try_send(job) {
                Ok(()) => Ok(()),
                Err(TrySendError::Full(job)) => jobs.send(job).map_err(|_| stopped_error()),
                Err(TrySendError::Disconnected(_)) => Err(stopped_error()),
            },
            Queue::Task(jobs) => jobs.try_send(job).map_err(|_| stopped_error()),
        }
    }
}

fn stopped_error() -> io::Error {
    io::Error::other("the WAL sync thread has stopped")
}

struct SyncWorker {
    engine: Arc<dyn Engine>,
    mark: Arc<Mutex<MarkFile>>,
    latency: Arc<Mutex<SyncLatency>>,
    seconds: Histogram,
}

fn run(worker: &SyncWorker, queue: &Receiver<Job>, sync_start: &SyncStart) {
    let mut jobs = Vec::new();
    while let Ok(first) = queue.recv() {
        jobs.push(first);
        jobs.extend(queue.try_iter().take(QUEUE_MAX));
        let started = Instant::now();
        *sync_start.lock() = Some(started);
        if let Err(error) = worker.sync(&mut jobs, started) {
            abort_process(&error);
        }
        *sync_start.lock() = None;
    }
}

async fn run_simulated(
    worker: SyncWorker,
    mut queue: mpsc::Receiver<Job>,
    delay: Arc<dyn Fn() -> Duration + Send + Sync>,
) {
    let mut jobs = Vec::new();
    while queue.recv_many(&mut jobs, QUEUE_MAX).await > 0 {
        let started = Instant::now();
        tokio::time::sleep(delay()).await;
        if let Err(error) = worker.sync(&mut jobs, started) {
            return tracing::info!(%error, "the simulated disk has lost power");
        }
    }
}

impl SyncWorker {
    /// The engine comes first, because its entries precede those of the files.
    fn sync_disk(&self, jobs: &[Job]) -> io::Result<()> {
        if jobs.iter().any(|job| job.files().is_none()) {
            self.engine.sync()?;
        }
        jobs.iter().find_map(Job::files).map_or(Ok(()), LogFiles::sync)
    }

    /// Syncs once for all jobs and completes them.
    fn sync(&self, jobs: &mut Vec<Job>, started: Instant) -> io::Result<()> {
        failpoint::point("wal.before_sync");
        if !injected_bug::is_active("skip-wal-sync") {
            self.sync_disk(jobs)?;
            raise_mark(&self.mark, jobs)?;
        }
        failpoint::point("wal.after_sync");
        let elapsed = started.elapsed();
        self.seconds.observe(elapsed.as_secs_f64());
        self.latency.lock().record(started, elapsed);
        for job in jobs.drain(..) {
            match job {
                Job::Append { done, .. } => done.io_completed(Ok(())),
                // Sending fails if the waiter is gone, which is fine.
                Job::Vote { done, .. } | Job::Barrier { done } => drop(done.send(())),
            }
        }
        Ok(())
    }
}

/// Advances the mark to the synced position. The mark itself is not synced: a stale mark only weakens the check.
fn raise_mark(mark: &Mutex<MarkFile>, jobs: &[Job]) -> io::Result<()> {
    let mut mark = mark.lock();
    let mut value = mark.value;
    for job in jobs {
        match job {
            Job::Append { last_index, .. } => value.index = value.index.max(*last_index),
            Job::Vote { term, .. } => value.vote_term = value.vote_term.max(*term),
            Job::Barrier { .. } => {}
        }
    }
    if value == mark.value { Ok(()) } else { mark.store(value) }
}

fn abort_process(error: &io::Error) -> ! {
    tracing::error!(%error, "could not sync the write-ahead log; its content is unknown, so this node stops now");
    eprintln!("roost: fsync failed: {error}. Check the disk, then restart; the node catches up from its peers.");
    std::process::abort();
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::mem::MemEngine;

    fn block_on<T>(task: impl Future<Output = T>) -> T {
        tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(task)
    }

    #[test]
    fn a_barrier_makes_earlier_writes_durable() {
        let dir = tempfile::tempdir().unwrap();
        let engine = MemEngine::default();
        let wal = WalSyncer::start(Arc::new(engine.clone()), &dir.path().join("synced.mark")).unwrap();
        let mut batch = crate::kv::Batch::default();
        batch.put(crate::kv::Space::META, *b"k", *b"v");
        engine.write(batch).unwrap();
        block_on(wal.barrier()).unwrap();
        engine.lose_unsynced();
        let value = crate::kv::Read::get(&engine, crate::kv::Space::META, b"k").unwrap();
        assert_eq!(value.as_deref(), Some(&b"v"[..]));
    }

    #[test]
    fn lowering_the_mark_allows_a_shorter_log_and_keeps_the_vote() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("synced.mark");
        let wal = WalSyncer::start(Arc::new(MemEngine::default()), &path).unwrap();
        block_on(async {
            wal.sync_vote(7).await.unwrap();
            wal.sync_append(100, None, IOFlushed::noop()).unwrap();
            wal.barrier().await.unwrap();
        });
        assert_eq!(wal.synced(), SyncedPosition { index: 100, vote_term: 7 });
        wal.lower_mark(90).unwrap();
        assert_eq!(MarkFile::open(&path).unwrap().value, SyncedPosition { index: 90, vote_term: 7 });
    }
}
