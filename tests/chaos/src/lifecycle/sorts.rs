//! The lifecycle step in which a sort competes with an endless series of L0 compactions.

use std::time::Duration;

use anyhow::Result;
use roost_state_machine::pb::sim::Knobs;
use tokio::time::{Instant, sleep};

use super::checks::Promise;
use super::runner::is_simulated;
use super::world::{DATA_NODE, World};
use crate::workload::rows::COLLECTION;

/// A task takes two calls, so each compaction outlasts several rounds of deletes.
const CALL_DELAY_MS: u32 = 1500;
const DELETE_INTERVAL: Duration = Duration::from_millis(500);
/// Several times what the sort and the compactions before it need.
const SORT_LIMIT: Duration = Duration::from_secs(60);

impl World<'_> {
    /// Checks that new rows are sorted although a compaction of deletes is always running.
    pub async fn sort_beside_deletes(&mut self) -> Result<()> {
        if !is_simulated() || self.has_troubled_workers || self.has_older_version() {
            return self.compact_deletes().await;
        }
        self.insert().await?;
        self.compact_deletes().await?;
        self.sim.set_knobs(DATA_NODE, Knobs { slow_ms: CALL_DELAY_MS, ..Knobs::default() }).await?;
        self.begin_l0_compaction().await?;
        self.insert().await?;
        let started = Instant::now();
        loop {
            self.begin_l0_compaction().await?;
            let Err(reason) = self.check_segments("sorted", |segment| segment.is_sorted).await else { break };
            Promise::Work.require(started.elapsed() < SORT_LIMIT, || reason)?;
            sleep(DELETE_INTERVAL).await;
        }
        self.sim.set_knobs(DATA_NODE, Knobs::default()).await?;
        self.check_rows().await
    }

    /// Deletes one row, flushes all, and queues the compaction of that delete.
    async fn begin_l0_compaction(&mut self) -> Result<()> {
        let oldest = Vec::from_iter(self.model.rows.first().copied());
        self.delete(oldest).await?;
        self.flush().await?;
        self.site.command(&format!("compaction run {COLLECTION} --deletes")).await.map(drop)
    }
}
