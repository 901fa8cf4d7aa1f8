//! Reads all rows of the disk, at the start and then again and again.
//!
//! The state hash is a running sum, so it stays right when the disk loses rows. This check computes it anew. The rows
//! outside the hash, and the log, are only read, which makes the engine compare its checksums.

use std::io;
use std::ops::{Bound, ControlFlow};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::Instant;

use super::start::HostCore;
use crate::apply::{StateHash, StateView};
use crate::codec::log_key;
use crate::kv::{KeyRange, Read, Space};
use crate::log::LogStore;
use crate::machine::Machine;
use crate::offload::blocking;

/// The part of the check that delays the start. It is enough for a small state.
const HEAD_START: Duration = Duration::from_millis(50);
/// The check rests this many times as long as it works, so it takes at most 2 % of a core.
const REST_FACTOR: u32 = 49;
const ROUND_PAUSE: Duration = Duration::from_secs(600);
/// Garbage collection waits for the first complete check.
const RETRY_PAUSE: Duration = Duration::from_secs(10);
/// A step ends after this many bytes. A row counts as some more, for the work of finding it.
const STEP_BYTES: usize = 1 << 20;
const ROW_BYTES: usize = 256;

/// The spaces of the hash come first.
const SPACES: [Space; 6] = [Space::SYSTEM, Space::STATE, Space::KEYS, Space::REVISIONS, Space::VERSIONS, Space::LOG];

/// How far a check has come.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum RowVerdict {
    Open,
    /// The rows have the state's hash. Other spaces are left to read.
    Sound,
    Finished,
    Damaged(String),
}

/// One pass through one view.
pub(super) struct RowCheck {
    view: StateView,
    /// The place of the current space in [`SPACES`], and the last key that was read there.
    place: usize,
    after: Option<Vec<u8>>,
    /// The last purged entry. The rows up to it are not used.
    purged: Option<u64>,
    hash: StateHash,
    verdict: RowVerdict,
}

impl RowCheck {
    pub fn new(view: StateView, log: &LogStore) -> Self {
        let purged = log.purged().map(|id| id.index());
        RowCheck { view, place: 0, after: None, purged, hash: StateHash::default(), verdict: RowVerdict::Open }
    }

    /// Does the part of the check that the start waits for.
    pub fn head_start(&mut self) -> io::Result<&RowVerdict> {
        let began = Instant::now();
        while self.verdict == RowVerdict::Open && began.elapsed() < HEAD_START {
            self.step()?;
        }
        Ok(&self.verdict)
    }

    fn is_over(&self) -> bool {
        matches!(self.verdict, RowVerdict::Finished | RowVerdict::Damaged(_))
    }

    fn step(&mut self) -> io::Result<()> {
        let Some(space) = SPACES.get(self.place).copied() else { return Ok(()) };
        self.after = self.read_some(space)?;
        if self.after.is_some() {
            return Ok(());
        }
        self.place += 1;
        match SPACES.get(self.place) {
            None => self.verdict = RowVerdict::Finished,
            Some(next) if space.hashed() && !next.hashed() => self.verdict = self.compare()?,
            Some(&Space::LOG) => self.after = self.purged.map(|index| log_key(index).to_vec()),
            Some(_) => {}
        }
        Ok(())
    }

    /// Returns the last key, unless the space has ended.
    fn read_some(&mut self, space: Space) -> io::Result<Option<Vec<u8>>> {
        let from = self.after.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
        let mut bytes = 0;
        let mut last = None;
        self.view.scan_uncached(space, KeyRange { from, to: Bound::Unbounded }, &mut |key, value| {
            self.hash.add(space, key, value);
            bytes += ROW_BYTES + key.len() + value.len();
            if bytes < STEP_BYTES {
                return Ok(ControlFlow::Continue(()));
            }
            last = Some(key.to_vec());
            Ok(ControlFlow::Break(()))
        })?;
        Ok(last)
    }

    fn compare(&self) -> io::Result<RowVerdict> {
        let position = self.view.position()?;
        if position.hash == self.hash {
            return Ok(RowVerdict::Sound);
        }
        Ok(RowVerdict::Damaged(format!("its rows are not those that it had at index {}", position.index())))
    }
}

pub(super) async fn run<M: Machine>(core: Arc<HostCore<M>>, first: RowCheck) {
    let mut first = Some(first);
    while core.failure().borrow().is_none() {
        let check = first.take().unwrap_or_else(|| RowCheck::new(core.shared.view(), &core.log));
        // Housekeeping stops the node if the error is one of damage.
        let checked = core.finish(check, REST_FACTOR).await;
        if let Err(error) = &checked {
            tracing::warn!(%error, "could not check the rows of the disk");
        }
        tokio::time::sleep(if checked.is_ok() { ROUND_PAUSE } else { RETRY_PAUSE }).await;
    }
}

impl<M: Machine> HostCore<M> {
    /// Whether the rows have had their hash since the start. Until then, a missing row proves nothing.
    pub fn has_checked_rows(&self) -> bool {
        self.rows_checked.load(Ordering::Acquire) && self.failure.borrow().is_none()
    }

    /// Checks all rows now, without rests. Returns the damage, for which the node also stops.
    pub async fn check_rows(&self) -> io::Result<Option<String>> {
        self.finish(RowCheck::new(self.shared.view(), &self.log), 0).await
    }

    async fn finish(&self, mut check: RowCheck, rest_factor: u32) -> io::Result<Option<String>> {
        loop {
            match &check.verdict {
                RowVerdict::Open => {}
                RowVerdict::Sound | RowVerdict::Finished => self.rows_checked.store(true, Ordering::Release),
                RowVerdict::Damaged(found) => {
                    self.condemn(found);
                    return Ok(Some(found.clone()));
                }
            }
            if check.is_over() {
                return Ok(None);
            }
            let began = Instant::now();
            check = blocking(move || check.step().map(|()| check)).await?;
            tokio::time::sleep(began.elapsed() * rest_factor).await;
        }
    }
}
