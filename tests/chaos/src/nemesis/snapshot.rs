//! Faults that force a snapshot transfer, by keeping a node away until the Raft log entries it needs are purged.

use std::time::Duration;

use anyhow::{Result, bail};
use rand::RngExt;
use tokio::time::{Instant, sleep};

use super::{CUT, LEADER_TIMEOUT, Nemesis};
use crate::cluster::POLL_INTERVAL;
use crate::proxy::LinkRule;
use crate::workload::write_key;

/// Count and size. The total exceeds both the Raft log retained for an absent node and one purge batch.
const FILLER_WRITES: (usize, usize) = (16, 120 << 10);
/// Snapshots and purges are triggered every second. If the entries still exist after this time, write more.
const REFILL_INTERVAL: Duration = Duration::from_secs(5);
const PURGE_TIMEOUT: Duration = Duration::from_secs(60);
const INSTALL_TIMEOUT: Duration = Duration::from_secs(60);

impl Nemesis<'_> {
    pub(super) async fn kill_during_snapshot(&mut self) -> Result<()> {
        let leader = self.cluster.wait_for_leader(LEADER_TIMEOUT).await?;
        let lagging = self.random_other(leader)?;
        self.cluster.node(lagging)?.kill()?;
        self.write_until_purged(lagging).await?;
        self.cluster.node(lagging)?.start()?;
        sleep(Duration::from_millis(self.rng.random_range(100..900))).await;
        self.cluster.node(lagging)?.kill()?;
        Ok(())
    }

    /// Reads through a node until it has installed a snapshot.
    pub(super) async fn snapshot_under_load(&mut self) -> Result<()> {
        let leader = self.cluster.wait_for_leader(LEADER_TIMEOUT).await?;
        let lagging = self.random_other(leader)?;
        self.cut_off(&[lagging], CUT, true, true);
        self.write_until_purged(lagging).await?;
        let before = self.cluster.node(lagging)?.snapshots_installed()?;
        self.cut_off(&[lagging], LinkRule::default(), true, true);
        let deadline = Instant::now() + INSTALL_TIMEOUT;
        while self.cluster.node(lagging)?.snapshots_installed()? == before {
            self.workload.probe(lagging).join_all().await;
            if Instant::now() > deadline {
                bail!("node {} installed no snapshot within {INSTALL_TIMEOUT:?}", self.cluster.node(lagging)?.id);
            }
        }
        self.workload.probe(lagging).join_all().await;
        Ok(())
    }

    /// Writes until all other nodes have purged Raft log entries that the `lagging` node needs.
    async fn write_until_purged(&mut self, lagging: usize) -> Result<()> {
        let others: Vec<usize> = self.cluster.slots().into_iter().filter(|slot| *slot != lagging).collect();
        let deadline = Instant::now() + PURGE_TIMEOUT;
        // The leader is among these nodes, and has all entries of the absent node.
        let mut last = None;
        let mut fill_at = Instant::now();
        loop {
            let mut logs = Vec::new();
            for slot in &others {
                logs.extend(self.cluster.status(*slot).await.map(|it| (it.first_log_index, it.last_log_index)));
            }
            if logs.len() == others.len() {
                let last = *last.get_or_insert(logs.iter().map(|(_, last)| *last).max().unwrap_or(0));
                if logs.iter().all(|(first, _)| *first > last + 1) {
                    return Ok(());
                }
            }
            if Instant::now() > deadline {
                bail!("logs span {logs:?} after {PURGE_TIMEOUT:?}: entry {last:?} should be purged");
            }
            if last.is_some() && Instant::now() >= fill_at {
                let conn = self.workload.conn(others[0]);
                for number in 0..FILLER_WRITES.0 {
                    // Any write is sufficient; the leader may change in the meantime.
                    let _ = write_key(&conn, &format!("fill/{number}"), vec![b'f'; FILLER_WRITES.1]).await;
                }
                fill_at = Instant::now() + REFILL_INTERVAL;
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}
