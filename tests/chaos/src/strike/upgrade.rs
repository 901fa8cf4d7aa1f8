//! A rolling upgrade from a released version, one stage at a time. Other faults are injected between the stages.

use std::time::Duration;

use anyhow::{Result, bail};
use rand::RngExt;
use tokio::time::{Instant, sleep};

use super::Strike;
use crate::fault::Stage;

/// Time between the last node's start and the use of the new version everywhere.
const IN_FORCE_IN: Duration = Duration::from_secs(30);

impl Strike<'_> {
    pub(super) async fn upgrade(&mut self, stage: Stage) -> Result<()> {
        let (Some(old), new) = (self.cluster.released.clone(), self.cluster.newest()) else {
            bail!("no released version to upgrade from");
        };
        let (mut released, mut upgraded) = (Vec::new(), Vec::new());
        for place in self.cluster.places() {
            let of = if self.cluster.node(place)?.roostd == old { &mut released } else { &mut upgraded };
            of.push(place);
        }
        let (program, mut places) = match stage {
            Stage::First | Stage::Most | Stage::Last => (new, released),
            Stage::Back => (old, upgraded),
        };
        let left = match stage {
            Stage::First => places.len().saturating_sub(1),
            Stage::Most => 1,
            Stage::Back | Stage::Last => 0,
        };
        for _ in left..places.len() {
            let place = places.swap_remove(self.random.random_range(0..places.len()));
            self.restart(place, Some(&program)).await?;
        }
        if stage == Stage::Last {
            self.in_force().await?;
            self.cluster.released = None;
        }
        Ok(())
    }

    /// Waits until every node may use all features that it supports.
    async fn in_force(&mut self) -> Result<()> {
        let deadline = Instant::now() + IN_FORCE_IN;
        for place in self.cluster.places() {
            loop {
                let status = self.cluster.status(place).await;
                let versions = status.map(|status| (status.apply_version, status.apply_version_supported));
                if versions.is_some_and(|(inforce, supported)| inforce == supported) {
                    break;
                }
                if Instant::now() > deadline {
                    bail!("apply versions in force and supported at place {place} after {IN_FORCE_IN:?}: {versions:?}");
                }
                sleep(Duration::from_millis(50)).await;
            }
        }
        Ok(())
    }
}
