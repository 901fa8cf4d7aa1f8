//! Nodes that receive a snapshot, because they were absent for longer than the kept log.

use std::time::Duration;

use anyhow::{Result, bail};
use rand::RngExt;
use tokio::time::{Instant, sleep};

use super::{CUT, LEADER_IN, Strike};
use crate::cluster::ASK_EVERY;
use crate::load::write;
use crate::proxy::Rule;

/// Number and size of writes: more log than is kept for an absent node, and than is purged at once.
const FILL: (usize, usize) = (16, 120 << 10);
/// Snapshots and purges are triggered every second. After this time, more is written.
const PURGED_IN: Duration = Duration::from_secs(5);
const OUTGROWN_IN: Duration = Duration::from_secs(60);
const INSTALLED_IN: Duration = Duration::from_secs(60);

impl Strike<'_> {
    /// Kills a node during the installation of a snapshot.
    pub(super) async fn snapshot_midway(&mut self) -> Result<()> {
        let leader = self.cluster.leader(LEADER_IN).await?;
        let away = self.other_than(leader)?;
        self.cluster.node(away)?.kill()?;
        self.outgrow_log(away).await?;
        self.cluster.node(away)?.start()?;
        sleep(Duration::from_millis(self.random.random_range(100..900))).await;
        self.cluster.node(away)?.kill()?;
        Ok(())
    }

    /// Reads through a node until it has installed a snapshot.
    pub(super) async fn snapshot_in_use(&mut self) -> Result<()> {
        let leader = self.cluster.leader(LEADER_IN).await?;
        let away = self.other_than(leader)?;
        self.cut_off(&[away], CUT, true, true);
        self.outgrow_log(away).await?;
        let before = self.cluster.node(away)?.installed()?;
        self.cut_off(&[away], Rule::default(), true, true);
        let deadline = Instant::now() + INSTALLED_IN;
        while self.cluster.node(away)?.installed()? == before {
            self.load.ask(away).join_all().await;
            if Instant::now() > deadline {
                bail!("node {} installed no snapshot within {INSTALLED_IN:?}", self.cluster.node(away)?.id);
            }
        }
        self.load.ask(away).join_all().await;
        Ok(())
    }

    /// Writes until no other node has the log entries that the node at `away` lacks.
    async fn outgrow_log(&mut self, away: usize) -> Result<()> {
        let others: Vec<usize> = self.cluster.places().into_iter().filter(|place| *place != away).collect();
        let deadline = Instant::now() + OUTGROWN_IN;
        // The leader is among these nodes, and has all entries of the absent node.
        let mut last = None;
        let mut fill_at = Instant::now();
        loop {
            let mut logs = Vec::new();
            for place in &others {
                logs.extend(self.cluster.status(*place).await.map(|it| (it.first_log_index, it.last_log_index)));
            }
            if logs.len() == others.len() {
                let last = *last.get_or_insert(logs.iter().map(|(_, last)| *last).max().unwrap_or(0));
                if logs.iter().all(|(first, _)| *first > last + 1) {
                    return Ok(());
                }
            }
            if Instant::now() > deadline {
                bail!("logs span {logs:?} after {OUTGROWN_IN:?}: entry {last:?} should be purged");
            }
            if last.is_some() && Instant::now() >= fill_at {
                let through = self.load.through(others[0]);
                for number in 0..FILL.0 {
                    // Any write is sufficient; the leader may change in the meantime.
                    let _ = write(&through, &format!("fill/{number}"), vec![b'f'; FILL.1]).await;
                }
                fill_at = Instant::now() + PURGED_IN;
            }
            sleep(ASK_EVERY).await;
        }
    }
}
