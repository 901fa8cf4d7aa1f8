//! Scrubs the disk: reads all rows at startup and then periodically.
//!
//! The state hash is a running sum, so it does not change when the disk loses rows. This check recomputes it. Unhashed
//! rows and the Raft log are merely read, which verifies their checksums.

use std::io;
use std::ops::{Bound, ControlFlow};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::time::Instant;

use super::node::RaftNode;
use crate::apply::{StateHash, StateView};
use crate::codec::log_key;
use crate::kv::{KeyRange, Read, Space};
use crate::log::LogStore;
use crate::machine::Machine;
use crate::offload::blocking;
use crate::storage::log_files::LogFiles;

/// How long the check may delay startup. A small state is verified completely within this time.
const STARTUP_BUDGET: Duration = Duration::from_millis(50);
/// The check sleeps this many times as long as it works, so it uses at most 2 % of a core.
const SLEEP_FACTOR: u32 = 49;
const CHECK_INTERVAL: Duration = Duration::from_secs(600);
/// A failed check is retried soon, because garbage collection waits for the first complete check.
const RETRY_DELAY: Duration = Duration::from_secs(10);
/// A step ends after this many bytes. Each row adds `ROW_OVERHEAD` for the cost of finding it.
const STEP_BYTES: usize = 1 << 20;
const ROW_OVERHEAD: usize = 256;

/// The hashed spaces come first.
const SPACES: [Space; 6] = [Space::SYSTEM, Space::STATE, Space::KEYS, Space::REVISIONS, Space::VERSIONS, Space::LOG];

#[derive(Debug, PartialEq, Eq)]
pub(super) enum CheckStatus {
    Running,
    /// The rows match the state hash. The unhashed spaces remain to be read.
    HashVerified,
    Finished,
    Damaged(String),
}

/// One scrub pass over a consistent view.
pub(super) struct RowCheck {
    view: StateView,
    /// The index of the current space in [`SPACES`], and the last key that was read in it.
    space_index: usize,
    last_key: Option<Vec<u8>>,
    /// The index of the last purged Raft log entry. The check skips the log up to it.
    purged: Option<u64>,
    files: Arc<LogFiles>,
    /// The first entry in the files that is still to be read, once all spaces are done.
    next_index: u64,
    /// Where the Raft log ended when the pass began. It may grow faster than it is read.
    end_index: u64,
    hash: StateHash,
    status: CheckStatus,
}

impl RowCheck {
    pub fn new(view: StateView, log: &LogStore) -> Self {
        let purged = log.purged().map(|id| id.index());
        RowCheck {
            view,
            space_index: 0,
            last_key: None,
            purged,
            files: log.files().clone(),
            next_index: purged.map_or(0, |index| index + 1),
            end_index: log.last().map_or(0, |id| id.index() + 1),
            hash: StateHash::default(),
            status: CheckStatus::Running,
        }
    }

    /// Runs the part of the check that blocks startup.
    pub fn run_at_startup(&mut self) -> io::Result<&CheckStatus> {
        let started = Instant::now();
        while self.status == CheckStatus::Running && started.elapsed() < STARTUP_BUDGET {
            self.step()?;
        }
        Ok(&self.status)
    }

    fn is_done(&self) -> bool {
        matches!(self.status, CheckStatus::Finished | CheckStatus::Damaged(_))
    }

    fn step(&mut self) -> io::Result<()> {
        let Some(space) = SPACES.get(self.space_index).copied() else { return self.read_segment() };
        self.last_key = self.read_chunk(space)?;
        if self.last_key.is_some() {
            return Ok(());
        }
        self.space_index += 1;
        match SPACES.get(self.space_index) {
            Some(next) if space.is_hashed() && !next.is_hashed() => self.status = self.verify_hash()?,
            Some(&Space::LOG) => self.last_key = self.purged.map(|index| log_key(index).to_vec()),
            Some(_) | None => {}
        }
        Ok(())
    }

    fn read_segment(&mut self) -> io::Result<()> {
        match self.files.verify_from(self.next_index)?.filter(|next| *next < self.end_index) {
            Some(next) => self.next_index = next,
            None => self.status = CheckStatus::Finished,
        }
        Ok(())
    }

    /// Returns the last key that was read, or `None` at the end of the space.
    fn read_chunk(&mut self, space: Space) -> io::Result<Option<Vec<u8>>> {
        let from = self.last_key.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
        let mut bytes = 0;
        let mut last = None;
        self.view.scan_uncached(space, KeyRange { from, to: Bound::Unbounded }, &mut |key, value| {
            self.hash.add(space, key, value);
            bytes += ROW_OVERHEAD + key.len() + value.len();
            if bytes < STEP_BYTES {
                return Ok(ControlFlow::Continue(()));
            }
            last = Some(key.to_vec());
            Ok(ControlFlow::Break(()))
        })?;
        Ok(last)
    }

    fn verify_hash(&self) -> io::Result<CheckStatus> {
        let position = self.view.position()?;
        if position.hash == self.hash {
            return Ok(CheckStatus::HashVerified);
        }
        Ok(CheckStatus::Damaged(format!("its rows do not match the state hash at index {}", position.index())))
    }
}

/// Runs the checks, and stops the node if one finds damage.
pub(super) struct Scrubber<M: Machine> {
    node: Arc<RaftNode<M>>,
    rows_checked: AtomicBool,
}

pub(super) async fn run<M: Machine>(scrubber: Arc<Scrubber<M>>, first: RowCheck) {
    let mut first = Some(first);
    while scrubber.node.failure().borrow().is_none() {
        let check = first.take().unwrap_or_else(|| RowCheck::new(scrubber.node.shared.view(), &scrubber.node.log));
        // If the error means corruption, housekeeping stops the node.
        let result = scrubber.run_row_check(check, SLEEP_FACTOR).await;
        if let Err(error) = &result {
            tracing::warn!(%error, "could not check the rows of the disk");
        }
        tokio::time::sleep(if result.is_ok() { CHECK_INTERVAL } else { RETRY_DELAY }).await;
    }
}

impl<M: Machine> Scrubber<M> {
    pub fn new(node: &Arc<RaftNode<M>>) -> Self {
        Scrubber { node: node.clone(), rows_checked: AtomicBool::new(false) }
    }

    /// Whether the rows have matched the state hash since startup. Until then, an absent row may mean data loss.
    pub fn has_checked_rows(&self) -> bool {
        self.rows_checked.load(Ordering::Acquire) && self.node.failure.borrow().is_none()
    }

    /// Checks all rows now, without throttling. If they are damaged, stops the node and returns the reason.
    pub async fn check_rows(&self) -> io::Result<Option<String>> {
        self.run_row_check(RowCheck::new(self.node.shared.view(), &self.node.log), 0).await
    }

    async fn run_row_check(&self, mut check: RowCheck, sleep_factor: u32) -> io::Result<Option<String>> {
        loop {
            match &check.status {
                CheckStatus::Running => {}
                CheckStatus::HashVerified | CheckStatus::Finished => self.rows_checked.store(true, Ordering::Release),
                CheckStatus::Damaged(reason) => {
                    self.node.mark_disk_unusable(reason);
                    return Ok(Some(reason.clone()));
                }
            }
            if check.is_done() {
                return Ok(None);
            }
            let started = Instant::now();
            check = blocking(move || check.step().map(|()| check)).await?;
            tokio::time::sleep(started.elapsed() * sleep_factor).await;
        }
    }
}
