//! Group commit: one long-lived thread syncs RocksDB's write-ahead log for all waiting callers.
//!
//! Writers first write their rows to the engine, then queue a `Job`. The thread takes all queued jobs, syncs once and
//! completes them in order, so N concurrent writers cost one fsync. A failed sync aborts the process. The kernel may
//! have dropped the dirty pages, so a second attempt would report success for lost data.
//!
//! After each sync, the thread records in `synced.mark` how far the Raft log is durable. RocksDB's point-in-time
//! recovery silently truncates a damaged WAL. The mark reveals that, and the node refuses to start.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt;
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

use super::damage::read_error;
use super::engine::Engine;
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
    /// Entries up to this index were written.
    Append { last_index: u64, done: IOFlushed<TypeConfig> },
    /// A vote of this term was written.
    Vote { term: u64, done: oneshot::Sender<()> },
    /// Everything written before must become durable.
    Barrier { done: oneshot::Sender<()> },
}

/// How far the Raft log and the vote are known to be durable.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SyncedPosition {
    /// Highest durable log index.
    pub index: u64,
    /// Term of the newest durable vote.
    pub vote_term: u64,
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

/// Returns whether the file has a valid mark. Changes nothing.
pub(crate) fn has_mark(path: &Path) -> io::Result<bool> {
    Ok(path.try_exists()? && MarkFile::open(path)?.sequence > 0)
}

/// Durably creates `synced.mark` for a disk that has not acknowledged anything yet.
pub fn create_mark(path: &Path) -> io::Result<()> {
    let mut mark = MarkFile::open(path)?;
    if mark.sequence == 0 {
        mark.store(SyncedPosition::default())?;
        mark.file.sync_all()?;
    }
    Ok(())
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
    pub fn sync_append(&self, last_index: u64, done: IOFlushed<TypeConfig>) -> io::Result<()> {
        self.enqueue(Job::Append { last_index, done })
    }

    /// Waits until the vote that was just written is durable.
    pub async fn sync_vote(&self, term: u64) -> io::Result<()> {
        let (done, wait) = oneshot::channel();
        self.enqueue(Job::Vote { term, done })?;
        wait.await.map_err(|_| stopped_error())
    }

    /// Waits until everything written so far is durable.
    pub async fn barrier(&self) -> io::Result<()> {
        let (done, wait) = oneshot::channel();
        self.enqueue(Job::Barrier { done })?;
        wait.await.map_err(|_| stopped_error())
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
    /// Syncs once for all jobs and completes them.
    fn sync(&self, jobs: &mut Vec<Job>, started: Instant) -> io::Result<()> {
        failpoint::point("wal.before_sync");
        if !injected_bug::is_active("skip-wal-sync") {
            self.engine.sync().and_then(|()| raise_mark(&self.mark, jobs))?;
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

const SLOT_BYTES: usize = 28;

/// Two alternating slots of {sequence, index, vote term, crc}. A torn write damages only one of them.
struct MarkFile {
    file: File,
    sequence: u64,
    value: SyncedPosition,
}

impl MarkFile {
    fn open(path: &Path) -> io::Result<Self> {
        let file = OpenOptions::new().read(true).write(true).create(true).truncate(false).open(path)?;
        let mut mark = MarkFile { file, sequence: 0, value: SyncedPosition::default() };
        for slot in 0..2 {
            let mut bytes = [0; SLOT_BYTES];
            match mark.file.read_exact_at(&mut bytes, slot * SLOT_BYTES as u64) {
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => continue,
                Err(_) if injected_bug::is_active("unread-mark-is-missing") => continue,
                read => read.map_err(|error| read_error(path, error))?,
            }
            if let Some((sequence, value)) = parse_slot(&bytes)
                && sequence > mark.sequence
            {
                (mark.sequence, mark.value) = (sequence, value);
            }
        }
        Ok(mark)
    }

    fn store(&mut self, value: SyncedPosition) -> io::Result<()> {
        self.sequence += 1;
        let mut bytes = Vec::with_capacity(SLOT_BYTES);
        for field in [self.sequence, value.index, value.vote_term] {
            bytes.extend_from_slice(&field.to_be_bytes());
        }
        bytes.extend_from_slice(&crc32fast::hash(&bytes).to_be_bytes());
        self.file.write_all_at(&bytes, (self.sequence % 2) * SLOT_BYTES as u64)?;
        self.value = value;
        Ok(())
    }
}

fn parse_slot(bytes: &[u8; SLOT_BYTES]) -> Option<(u64, SyncedPosition)> {
    let (body, crc) = bytes.split_at_checked(SLOT_BYTES - 4)?;
    if crc32fast::hash(body).to_be_bytes() != *crc {
        return None;
    }
    let field = |at: usize| body.get(at..at + 8)?.try_into().ok().map(u64::from_be_bytes);
    Some((field(0)?, SyncedPosition { index: field(8)?, vote_term: field(16)? }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::mem::MemEngine;

    fn block_on<T>(task: impl Future<Output = T>) -> T {
        tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(task)
    }

    #[test]
    fn the_mark_survives_reopening_and_a_torn_slot() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("synced.mark");
        let mut mark = MarkFile::open(&path).unwrap();
        mark.store(SyncedPosition { index: 5, vote_term: 2 }).unwrap();
        mark.store(SyncedPosition { index: 9, vote_term: 2 }).unwrap();
        assert_eq!(MarkFile::open(&path).unwrap().value.index, 9);
        // Sequence 2 is in slot 0; damage it.
        mark.file.write_all_at(&[0xff; 4], 10).unwrap();
        assert_eq!(MarkFile::open(&path).unwrap().value.index, 5);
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
            wal.sync_append(100, IOFlushed::noop()).unwrap();
            wal.barrier().await.unwrap();
        });
        assert_eq!(wal.synced(), SyncedPosition { index: 100, vote_term: 7 });
        wal.lower_mark(90).unwrap();
        assert_eq!(MarkFile::open(&path).unwrap().value, SyncedPosition { index: 90, vote_term: 7 });
    }
}
