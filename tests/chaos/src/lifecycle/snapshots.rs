//! The steps with snapshots of the collection, for which the workers become nodes of Milvus 3.0.

use std::collections::BTreeSet;

use anyhow::Result;

use super::checks::{Promise, difference, insist, items};
use super::world::{WORKERS, World};
use crate::load::rows::NAME;

pub struct KnownSnapshot {
    name: String,
    rows: BTreeSet<i64>,
    doubtful_rows: BTreeSet<i64>,
}

impl World<'_> {
    /// Takes a snapshot, after it has checked and dropped the previous one.
    pub async fn snapshot(&mut self) -> Result<()> {
        if self.has_troubled_workers {
            return Ok(());
        }
        self.upgrade_workers().await?;
        self.check_snapshot().await?;
        self.flush().await?;
        let name = self.model.name();
        self.site
            .achieve(&format!("collection-snapshot create {NAME} {name}"), "collection-snapshot list", &name)
            .await?;
        let (rows, doubtful_rows) = (self.model.rows.clone(), self.model.doubtful_rows.clone());
        self.snapshot = Some(KnownSnapshot { name, rows, doubtful_rows });
        self.backup = None;
        Ok(())
    }

    async fn upgrade_workers(&mut self) -> Result<()> {
        if !std::mem::replace(&mut self.runs_milvus_3, true) {
            for number in WORKERS {
                self.sim.replace(number, "3.0.0").await?;
                self.check_rows().await?;
            }
        }
        Ok(())
    }

    /// Restores the snapshot, which must have the rows of its time. Then drops it, with the new collection.
    pub async fn check_snapshot(&mut self) -> Result<()> {
        let Some(KnownSnapshot { name, rows, doubtful_rows }) = self.snapshot.take() else { return Ok(()) };
        self.backup = None;
        let copy = format!("{name}_copy");
        self.site
            .achieve(&format!("collection-snapshot restore {NAME} {name} --as {copy}"), "collection list", &copy)
            .await?;
        let id = insist(Promise::Files, async || {
            let listed = self.site.try_command("collection-snapshot jobs").await.map_err(|failed| failed.text)?;
            if !items(&listed["jobs"]).iter().all(|job| job["state"] == "completed") {
                return Err(format!("the restores are {listed}"));
            }
            self.site.client().describe(&copy).await.map(|found| found.collection_id).map_err(|why| format!("{why:?}"))
        })
        .await?;
        self.site.command(&format!("load start {copy}")).await?;
        let found = insist(Promise::Progress, async || self.sim.keys(id).await.map_err(|why| why.to_string())).await?;
        let certain = &BTreeSet::from_iter(found) - &doubtful_rows;
        Promise::Rows.require(certain == rows, || format!("in the snapshot, {}", difference(&rows, &certain)))?;
        self.site.command(&format!("collection drop {copy}")).await?;
        self.site.command(&format!("collection-snapshot drop {NAME} {name}")).await.map(drop)
    }
}
