//! Backfills text indexes and JSON statistics for segments that predate a field or whose task has failed. New segments
//! get their tasks without this loop.

use std::collections::BTreeSet;
use std::time::Duration;

use roost_cluster::call_error::CallError;
use roost_state_machine::state::View;
use roost_state_machine::state::data::task::{QueueStatistics, STATISTICS_BATCH_SIZE};
use tokio::time::Instant;

use super::backlog::StatsBacklog;
use crate::compaction::changes::ChangeTracker;
use crate::context::TermContext;

/// The delay between rounds is this multiple of the last round's duration, clamped to the bounds below.
const DELAY_FACTOR: u32 = 10;
const DELAY_MIN: Duration = Duration::from_secs(1);
const DELAY_MAX: Duration = Duration::from_secs(5);
/// Maximum number of segments whose file lists are read per round.
const SEGMENTS_PER_ROUND: usize = 2048;
/// How often failed tasks are retried.
const RETRY_INTERVAL: Duration = Duration::from_secs(3600);

pub(super) async fn run(ctx: &TermContext) {
    let changes = ChangeTracker::default();
    let feed = ctx.leader.changes();
    let inspector = Inspector { ctx, backlog: None, pending: Vec::new(), retry_after: Instant::now() + RETRY_INTERVAL };
    tokio::select! {
        () = changes.listen(feed) => {}
        () = inspector.run(&changes) => {}
    }
}

struct Inspector<'s> {
    ctx: &'s TermContext,
    /// `None` before the first round, and after a read error.
    backlog: Option<StatsBacklog>,
    /// The segments whose tasks have not been proposed yet.
    pending: Vec<i64>,
    retry_after: Instant,
}

impl Inspector<'_> {
    async fn run(mut self, changes: &ChangeTracker) {
        loop {
            let started = Instant::now();
            if let Err(error) = self.run_round(changes).await {
                tracing::debug!(%error, "could not order the statistics of segments; retrying");
            }
            tokio::time::sleep(started.elapsed().saturating_mul(DELAY_FACTOR).clamp(DELAY_MIN, DELAY_MAX)).await;
        }
    }

    async fn run_round(&mut self, changes: &ChangeTracker) -> Result<(), CallError> {
        if self.pending.is_empty() {
            self.scan(changes).await?;
        }
        while let Some(segments) = self.pending.chunks(STATISTICS_BATCH_SIZE).next().map(<[i64]>::to_vec) {
            let count = segments.len();
            self.ctx.leader.propose(QueueStatistics { segments }).await?;
            self.pending.drain(..count);
        }
        Ok(())
    }

    /// Adds the changes to the backlog, and checks its next segments.
    async fn scan(&mut self, changes: &ChangeTracker) -> Result<(), CallError> {
        let changed = changes.take();
        let with_json = self.ctx.config.get().compaction.json_shredding;
        let cached = self.backlog.take().filter(|backlog| backlog.with_json == with_json);
        let full_scan = changed.reload_all || cached.is_none();
        let mut backlog = cached.unwrap_or_else(|| StatsBacklog::new(with_json));
        let retry_due = Instant::now() >= self.retry_after;
        if retry_due {
            self.retry_after = Instant::now() + RETRY_INTERVAL;
        }
        let read = move |view: &View<'_>| {
            let mut collections: BTreeSet<i64> = changed.collections;
            if full_scan {
                collections.extend(view.segments().all_totals()?.into_iter().map(|((id, _), _)| id));
            }
            collections.into_iter().try_for_each(|id| backlog.add_collection(view, id))?;
            if retry_due {
                backlog.add_failed(view)?;
            }
            let pending = backlog.check(view, SEGMENTS_PER_ROUND)?;
            Ok((backlog, pending))
        };
        let (backlog, pending) = self.ctx.leader.read(read).await?;
        self.backlog = Some(backlog);
        self.pending = pending;
        Ok(())
    }
}
