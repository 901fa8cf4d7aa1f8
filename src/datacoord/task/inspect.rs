//! Orders text indexes and JSON statistics for segments that lack them: those that are older than a field, and those
//! whose task has failed. A new segment gets them without this.

use std::collections::BTreeSet;
use std::time::Duration;

use roost_core::cluster::call_error::CallError;
use roost_core::state::task::STATISTICS_AT_ONCE;
use roost_core::state::{Command, TaskCommand, View};
use tokio::time::Instant;

use super::backlog::Backlog;
use crate::compaction::changes::Changes;
use crate::shared::Shared;

/// The pause between two looks is this multiple of the time that the last one took, within these bounds.
const REST_FACTOR: u32 = 10;
const REST_MIN: Duration = Duration::from_secs(1);
const REST_MAX: Duration = Duration::from_secs(5);
/// Maximum number of segments whose files one look reads.
const SEGMENTS_PER_LOOK: usize = 2048;
/// Time between two repetitions of failed tasks.
const RETRY_INTERVAL: Duration = Duration::from_secs(3600);

/// Runs until it is cancelled.
pub(super) async fn run(shared: &Shared) {
    let changes = Changes::default();
    let feed = shared.leader.changes();
    let inspector =
        Inspector { shared, backlog: None, lacking: Vec::new(), retry_after: Instant::now() + RETRY_INTERVAL };
    tokio::select! {
        () = changes.listen(feed) => {}
        () = inspector.run(&changes) => {}
    }
}

struct Inspector<'s> {
    shared: &'s Shared,
    /// `None` before the first look, and after the state could not be read.
    backlog: Option<Backlog>,
    /// The segments whose tasks are not ordered yet.
    lacking: Vec<i64>,
    retry_after: Instant,
}

impl Inspector<'_> {
    async fn run(mut self, changes: &Changes) {
        loop {
            let started = Instant::now();
            if let Err(error) = self.look(changes).await {
                tracing::debug!(%error, "could not order the statistics of segments; retrying");
            }
            tokio::time::sleep(started.elapsed().saturating_mul(REST_FACTOR).clamp(REST_MIN, REST_MAX)).await;
        }
    }

    async fn look(&mut self, changes: &Changes) -> Result<(), CallError> {
        let needed = Command::Task(TaskCommand::Statistics { segments: Vec::new() }).min_apply_version();
        if self.shared.leader.view()?.apply_version()? < needed {
            // The first look after the upgrade reads all collections.
            changes.take();
            return Ok(());
        }
        if self.lacking.is_empty() {
            self.search(changes).await?;
        }
        while let Some(segments) = self.lacking.chunks(STATISTICS_AT_ONCE).next().map(<[i64]>::to_vec) {
            let count = segments.len();
            self.shared.propose(TaskCommand::Statistics { segments }).await?;
            self.lacking.drain(..count);
        }
        Ok(())
    }

    /// Adds the changes to the backlog, and checks its next segments.
    async fn search(&mut self, changes: &Changes) -> Result<(), CallError> {
        let changed = changes.take();
        let with_json = self.shared.config.get().compaction.json_shredding;
        let known = self.backlog.take().filter(|backlog| backlog.with_json == with_json);
        let wants_all = changed.everything || known.is_none();
        let mut backlog = known.unwrap_or_else(|| Backlog::new(with_json));
        let retries = Instant::now() >= self.retry_after;
        if retries {
            self.retry_after = Instant::now() + RETRY_INTERVAL;
        }
        let read = move |view: &View<'_>| {
            let mut collections: BTreeSet<i64> = changed.collections;
            if wants_all {
                collections.extend(view.segments().all_totals()?.into_iter().map(|((id, _), _)| id));
            }
            collections.into_iter().try_for_each(|id| backlog.add_collection(view, id))?;
            if retries {
                backlog.add_failed(view)?;
            }
            let lacking = backlog.check(view, SEGMENTS_PER_LOOK)?;
            Ok((backlog, lacking))
        };
        let (backlog, lacking) = self.shared.leader.read(read).await?;
        self.backlog = Some(backlog);
        self.lacking = lacking;
        Ok(())
    }
}
