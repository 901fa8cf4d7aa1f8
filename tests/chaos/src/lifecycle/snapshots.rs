//! Lifecycle steps for collection snapshots. They first upgrade the workers to Milvus 3.0.

use std::collections::BTreeSet;

use anyhow::Result;

use super::checks::{Promise, format_diff, insist, items};
use super::world::{WORKERS, World};
use crate::workload::rows::COLLECTION;

pub struct TrackedSnapshot {
    name: String,
    rows: BTreeSet<i64>,
    uncertain_rows: BTreeSet<i64>,
}

impl World<'_> {
    /// Checks and drops the previous snapshot, then takes a new one.
    pub async fn take_snapshot(&mut self) -> Result<()> {
        if self.has_troubled_workers {
            return Ok(());
        }
        self.upgrade_workers().await?;
        self.check_snapshot().await?;
        self.flush().await?;
        let name = self.model.next_name();
        self.site
            .command_until(
                &format!("collection-snapshot create {COLLECTION} {name}"),
                "collection-snapshot list",
                &name,
            )
            .await?;
        let (rows, uncertain_rows) = (self.model.rows.clone(), self.model.uncertain_rows.clone());
        self.snapshot = Some(TrackedSnapshot { name, rows, uncertain_rows });
        self.backup = None;
        Ok(())
    }

    pub async fn upgrade_workers(&mut self) -> Result<()> {
        if !std::mem::replace(&mut self.runs_milvus_3, true) {
            for number in WORKERS {
                self.sim.set_version(number, "3.0.0").await?;
                self.check_rows().await?;
            }
        }
        Ok(())
    }

    /// Restores the snapshot into a new collection, checks that it has the rows as of the snapshot, and drops both.
    pub async fn check_snapshot(&mut self) -> Result<()> {
        let Some(TrackedSnapshot { name, rows, uncertain_rows }) = self.snapshot.take() else { return Ok(()) };
        self.backup = None;
        let copy = format!("{name}_copy");
        self.site
            .command_until(
                &format!("collection-snapshot restore {COLLECTION} {name} --as {copy}"),
                "collection list",
                &copy,
            )
            .await?;
        let id = insist(Promise::Files, async || {
            let output = self.site.try_command("collection-snapshot jobs").await.map_err(|err| err.text)?;
            if !items(&output["jobs"]).iter().all(|job| job["state"] == "completed") {
                return Err(format!("the restores are {output}"));
            }
            self.site.client().describe(&copy).await.map(|found| found.collection_id).map_err(|err| format!("{err:?}"))
        })
        .await?;
        self.site.command(&format!("load start {copy}")).await?;
        let found = insist(Promise::Progress, async || self.sim.keys(id).await.map_err(|err| err.to_string())).await?;
        let certain = &BTreeSet::from_iter(found) - &uncertain_rows;
        Promise::Rows.require(certain == rows, || format!("in the snapshot, {}", format_diff(&rows, &certain)))?;
        self.site.command(&format!("collection drop {copy}")).await?;
        self.site.command(&format!("collection-snapshot drop {COLLECTION} {name}")).await.map(drop)
    }
}
