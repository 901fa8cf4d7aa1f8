//! Changes of the members while one of them is down: which ones an operator may make, and which must be refused.

use std::time::Duration;

use anyhow::{Result, bail};
use rand::RngExt;
use tokio::time::{Instant, sleep};

use super::{LEADER_IN, REPLACED_IN, Strike};
use crate::load::write;
use crate::operator::Change;

/// How soon a node must accept writes after a refused or successful change.
const WRITES_IN: Duration = Duration::from_secs(20);

impl Strike<'_> {
    pub(super) async fn members(&mut self, replace: bool) -> Result<()> {
        let leader = self.cluster.leader(LEADER_IN).await?;
        let down = self.other_than(leader)?;
        self.cluster.node(down)?.kill()?;
        let up: Vec<usize> = self.cluster.places().into_iter().filter(|place| *place != down).collect();
        // Either of them, perhaps because of a mistyped id: the dead one would be half of the remaining voters.
        let wanted = up[self.random.random_range(0..up.len())];
        let remove = Change::Remove(self.cluster.node(wanted)?.id);
        self.refused(&remove, "no-quorum").await?;
        self.written(&up).await?;
        if replace {
            // The new node and the other one are two of three voters.
            self.cluster.replace(wanted, REPLACED_IN).await?;
        } else {
            let new = self.cluster.newcomer(down)?;
            let id = self.cluster.node(new)?.id;
            self.done(&Change::Add(id, self.cluster.address(new))).await?;
            self.refused(&Change::Promote(id), "lagging").await?;
            self.cluster.node(new)?.start()?;
            self.done(&Change::Promote(id)).await?;
            let dead = self.cluster.node(down)?.id;
            self.done(&Change::Remove(dead)).await?;
            self.cluster.clear(down)?;
        }
        let places = self.cluster.places();
        self.load.use_places(places.clone());
        self.written(&places.into_iter().filter(|place| *place != down).collect::<Vec<_>>()).await
    }

    async fn refused(&mut self, change: &Change, why: &str) -> Result<()> {
        match self.cluster.change(change, REPLACED_IN).await? {
            Err(reason) if reason == why => Ok(()),
            other => bail!("{change:?} should be refused as `{why}`, but the result was {other:?}"),
        }
    }

    /// Makes a change, and repeats it while the member has not caught up.
    async fn done(&mut self, change: &Change) -> Result<()> {
        let deadline = Instant::now() + REPLACED_IN;
        loop {
            match self.cluster.change(change, REPLACED_IN).await? {
                Ok(()) => return Ok(()),
                Err(reason) if reason == "lagging" && Instant::now() < deadline => {
                    sleep(Duration::from_millis(50)).await;
                }
                Err(reason) => bail!("{change:?} was refused as `{reason}`"),
            }
        }
    }

    /// Waits until each of these places accepts a write.
    async fn written(&mut self, places: &[usize]) -> Result<()> {
        let deadline = Instant::now() + WRITES_IN;
        for place in places {
            while write(&self.load.through(*place), "members", b"x".to_vec()).await.is_none() {
                if Instant::now() > deadline {
                    bail!("no write through node {} within {WRITES_IN:?}", self.cluster.node(*place)?.id);
                }
                sleep(Duration::from_millis(50)).await;
            }
        }
        Ok(())
    }
}
