//! Changes the membership while one member is down. Safe changes must succeed, and unsafe ones must be rejected.

use std::time::Duration;

use anyhow::{Result, bail};
use rand::RngExt;
use tokio::time::{Instant, sleep};

use super::{LEADER_TIMEOUT, Nemesis, REPLACE_TIMEOUT};
use crate::operator::MemberChange;
use crate::workload::write_key;

/// How soon a node must accept writes after a refused or successful change.
const WRITE_TIMEOUT: Duration = Duration::from_secs(20);

impl Nemesis<'_> {
    pub(super) async fn change_membership(&mut self, replace: bool) -> Result<()> {
        let leader = self.cluster.wait_for_leader(LEADER_TIMEOUT).await?;
        let down = self.random_other(leader)?;
        self.cluster.node(down)?.kill()?;
        let up: Vec<usize> = self.cluster.slots().into_iter().filter(|slot| *slot != down).collect();
        // Removing a live node, say by a mistyped id, must fail: the dead node would be half of the remaining voters.
        let victim = up[self.rng.random_range(0..up.len())];
        let remove = MemberChange::Remove(self.cluster.node(victim)?.id);
        self.expect_rejected(&remove, "no-quorum").await?;
        self.expect_writable(&up).await?;
        if replace {
            // The new node and the remaining live node form a majority of the three voters.
            self.cluster.replace_node(victim, REPLACE_TIMEOUT).await?;
        } else {
            let new = self.cluster.create_spare_node(down)?;
            let id = self.cluster.node(new)?.id;
            self.apply_change(&MemberChange::Add(id, self.cluster.address(new))).await?;
            self.expect_rejected(&MemberChange::Promote(id), "lagging").await?;
            self.cluster.node(new)?.start()?;
            self.apply_change(&MemberChange::Promote(id)).await?;
            let dead = self.cluster.node(down)?.id;
            self.apply_change(&MemberChange::Remove(dead)).await?;
            self.cluster.remove_node(down)?;
        }
        let slots = self.cluster.slots();
        self.workload.set_active_slots(slots.clone());
        self.expect_writable(&slots.into_iter().filter(|slot| *slot != down).collect::<Vec<_>>()).await
    }

    async fn expect_rejected(&mut self, change: &MemberChange, expected: &str) -> Result<()> {
        match self.cluster.change_members(change, REPLACE_TIMEOUT).await? {
            Err(reason) if reason == expected => Ok(()),
            other => bail!("{change:?} should be refused as `{expected}`, but the result was {other:?}"),
        }
    }

    /// Applies a change, and retries while the member is still catching up.
    async fn apply_change(&mut self, change: &MemberChange) -> Result<()> {
        let deadline = Instant::now() + REPLACE_TIMEOUT;
        loop {
            match self.cluster.change_members(change, REPLACE_TIMEOUT).await? {
                Ok(()) => return Ok(()),
                Err(reason) if reason == "lagging" && Instant::now() < deadline => {
                    sleep(Duration::from_millis(50)).await;
                }
                Err(reason) => bail!("{change:?} was refused as `{reason}`"),
            }
        }
    }

    /// Waits until the node in each of these slots accepts a write.
    async fn expect_writable(&mut self, slots: &[usize]) -> Result<()> {
        let deadline = Instant::now() + WRITE_TIMEOUT;
        for slot in slots {
            while write_key(&self.workload.conn(*slot), "members", b"x".to_vec()).await.is_none() {
                if Instant::now() > deadline {
                    bail!("no write through node {} within {WRITE_TIMEOUT:?}", self.cluster.node(*slot)?.id);
                }
                sleep(Duration::from_millis(50)).await;
            }
        }
        Ok(())
    }
}
