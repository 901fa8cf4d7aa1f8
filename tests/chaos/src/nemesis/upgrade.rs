//! A rolling upgrade from the last release, one stage at a time. Other faults are injected between the stages.

use std::time::Duration;

use anyhow::{Result, bail};
use rand::RngExt;
use tokio::time::{Instant, sleep};

use super::Nemesis;
use crate::fault::UpgradeStage;

/// Time limit from the last node's restart until the new apply version is active on all nodes.
const ACTIVATION_TIMEOUT: Duration = Duration::from_secs(30);

impl Nemesis<'_> {
    pub(super) async fn upgrade(&mut self, stage: UpgradeStage) -> Result<()> {
        let (Some(old), new) = (self.cluster.released.clone(), self.cluster.roostd_under_test()) else {
            bail!("no released version to upgrade from");
        };
        let mut released = Vec::new();
        let mut upgraded = Vec::new();
        for slot in self.cluster.slots() {
            let group = if self.cluster.node(slot)?.roostd == old { &mut released } else { &mut upgraded };
            group.push(slot);
        }
        let (program, mut slots) = match stage {
            UpgradeStage::First | UpgradeStage::AllButOne | UpgradeStage::Last => (new, released),
            UpgradeStage::Rollback => (old, upgraded),
        };
        let skipped = match stage {
            UpgradeStage::First => slots.len().saturating_sub(1),
            UpgradeStage::AllButOne => 1,
            UpgradeStage::Rollback | UpgradeStage::Last => 0,
        };
        for _ in skipped..slots.len() {
            let slot = slots.swap_remove(self.rng.random_range(0..slots.len()));
            self.restart(slot, Some(&program)).await?;
        }
        if stage == UpgradeStage::Last {
            self.wait_for_apply_version().await?;
            self.cluster.released = None;
        }
        Ok(())
    }

    /// Waits until every node's active apply version is the highest that it supports.
    async fn wait_for_apply_version(&mut self) -> Result<()> {
        let deadline = Instant::now() + ACTIVATION_TIMEOUT;
        for slot in self.cluster.slots() {
            loop {
                let status = self.cluster.status(slot).await;
                let versions = status.map(|status| (status.apply_version, status.apply_version_supported));
                if versions.is_some_and(|(active, supported)| active == supported) {
                    break;
                }
                if Instant::now() > deadline {
                    bail!(
                        "apply versions in force and supported at place {slot} after {ACTIVATION_TIMEOUT:?}: \
                         {versions:?}"
                    );
                }
                sleep(Duration::from_millis(50)).await;
            }
        }
        Ok(())
    }
}
