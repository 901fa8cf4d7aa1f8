//! Lifecycle steps for collection snapshots and their exports. They first upgrade the workers to Milvus 3.0.

use std::collections::BTreeSet;

use anyhow::Result;
use roost_state_machine::pb::milvus::{
    ExportSnapshotRequest, ExportSnapshotState, GetExportSnapshotStateRequest, RestoreExternalSnapshotRequest,
};

use super::checks::{Promise, format_diff, insist, items};
use super::world::{WORKERS, World};
use crate::support::client::{check_status, with_timeout};
use crate::workload::rows::COLLECTION;

/// More time ticks than the simulated nodes use in a run.
const MAX_TIME_TICKS: u32 = 200_000;

pub struct TrackedSnapshot {
    name: String,
    rows: BTreeSet<i64>,
    uncertain_rows: BTreeSet<i64>,
}

impl World<'_> {
    /// Checks and drops the previous snapshot, then takes a new one.
    pub async fn take_snapshot(&mut self) -> Result<()> {
        if self.has_troubled_workers || !self.upgrade_workers().await? {
            return Ok(());
        }
        self.check_snapshot().await?;
        self.insert().await?;
        self.delete_rows().await?;
        let name = self.model.next_name();
        self.site
            .command_until(
                &format!("collection-snapshot create {COLLECTION} {name}"),
                "collection-snapshot list",
                &name,
            )
            .await?;
        // A command that has timed out leaves its snapshot to the leader.
        insist(Promise::Progress, async || {
            let show = format!("collection-snapshot show {COLLECTION} {name}");
            self.site.try_command(&show).await.map_err(|error| error.text)
        })
        .await?;
        let rows = self.model.rows.clone();
        let uncertain_rows = self.model.uncertain_rows.clone();
        self.snapshot = Some(TrackedSnapshot { name, rows, uncertain_rows });
        self.backup = None;
        Ok(())
    }

    /// Returns whether the workers now run 3.0. Real ones keep their version.
    pub async fn upgrade_workers(&mut self) -> Result<bool> {
        if self.env.has_real_nodes {
            let list = self.site.command("node list").await?;
            let mut versions = items(&list["nodes"]).iter().filter_map(|node| node["version"].as_str());
            return Ok(versions.any(|version| version.starts_with("3.")));
        }
        if !std::mem::replace(&mut self.runs_milvus_3, true) {
            for number in WORKERS {
                self.sim.set_version(number, "3.0.0").await?;
                self.check_rows().await?;
            }
        }
        Ok(true)
    }

    /// Restores the snapshot into a new collection, checks that it has the rows as of the snapshot, and drops both.
    pub async fn check_snapshot(&mut self) -> Result<()> {
        let Some(snapshot) = self.snapshot.take() else { return Ok(()) };
        let name = &snapshot.name;
        self.backup = None;
        let copy = format!("{name}_copy");
        self.site
            .command_until(
                &format!("collection-snapshot restore {COLLECTION} {name} --as {copy}"),
                "collection list",
                &copy,
            )
            .await?;
        self.check_and_drop_copy(&copy, &snapshot).await?;
        self.site.command(&format!("collection-snapshot drop {COLLECTION} {name}")).await.map(drop)
    }

    async fn check_and_drop_copy(&self, copy: &str, snapshot: &TrackedSnapshot) -> Result<()> {
        let TrackedSnapshot { rows, uncertain_rows, .. } = snapshot;
        let id = insist(Promise::Files, async || {
            let output = self.site.try_command("collection-snapshot jobs").await.map_err(|err| err.text)?;
            if !items(&output["jobs"]).iter().all(|job| job["state"] == "completed") {
                return Err(format!("the restores are {output}"));
            }
            self.site.client().describe(copy).await.map(|found| found.collection_id).map_err(|err| format!("{err:?}"))
        })
        .await?;
        self.site.check_files().await?;
        self.site.command(&format!("load start {copy}")).await?;
        let found = insist(Promise::Progress, async || self.sim.keys(id).await.map_err(|err| err.to_string())).await?;
        let certain = &BTreeSet::from_iter(found) - uncertain_rows;
        Promise::Rows.require(certain == *rows, || format!("in the snapshot, {}", format_diff(rows, &certain)))?;
        self.site.command(&format!("collection drop {copy}")).await.map(drop)
    }

    pub fn exports_dir(&self) -> String {
        self.home().join("exports").display().to_string()
    }

    /// The export must be complete in itself, so the snapshot is dropped and the collection changes before the restore.
    pub async fn export_snapshot(&mut self, restarted: Option<usize>) -> Result<()> {
        if !self.prepare_storage_v3().await? {
            return Ok(());
        }
        self.take_snapshot().await?;
        let Some(snapshot) = self.snapshot.take() else { return Ok(()) };
        let job_id = self.begin_export(&snapshot.name).await?;
        if let Some(node) = restarted {
            self.restart(node).await?;
        }
        let uri = self.await_export(job_id).await?;
        self.site.command(&format!("collection-snapshot drop {COLLECTION} {}", snapshot.name)).await?;
        self.delete_rows().await?;
        if self.have_clocks_jumped {
            self.overtake_time_ticks().await?;
        }
        let copy = format!("{}_copy", snapshot.name);
        self.begin_external_restore(uri, &copy).await?;
        if let Some(node) = restarted {
            self.restart(node).await?;
        }
        self.check_and_drop_copy(&copy, &snapshot).await
    }

    /// Real nodes get their time ticks from the TSO. Simulated ones count on from its last timestamp, and so outrun a
    /// TSO that waits for the clock. Their rows would then be from the future.
    async fn overtake_time_ticks(&self) -> Result<()> {
        let allocate = async || self.site.client().timestamps(MAX_TIME_TICKS).await.map_err(|err| format!("{err:?}"));
        insist(Promise::Progress, allocate).await.map(drop)
    }

    async fn begin_export(&self, name: &str) -> Result<i64> {
        std::fs::create_dir_all(self.exports_dir())?;
        let request = ExportSnapshotRequest {
            name: name.into(),
            collection_name: COLLECTION.into(),
            target_s3_path: self.exports_dir(),
            ..Default::default()
        };
        insist(Promise::Progress, async || {
            let reply = with_timeout(self.site.client().milvus.export_snapshot(request.clone())).await;
            reply.and_then(|reply| check_status(reply.status).map(|()| reply.job_id)).map_err(|err| format!("{err:?}"))
        })
        .await
    }

    /// Returns the URI of the export's metadata file.
    async fn await_export(&self, job_id: i64) -> Result<String> {
        insist(Promise::Work, async || {
            let request = GetExportSnapshotStateRequest { base: None, job_id };
            let reply = with_timeout(self.site.client().milvus.get_export_snapshot_state(request)).await;
            let info = reply.as_ref().ok().and_then(|reply| reply.info.clone()).unwrap_or_default();
            let is_done = info.state() == ExportSnapshotState::ExportSnapshotCompleted;
            if is_done { Ok(info.snapshot_metadata_uri) } else { Err(format!("the export is {reply:?}")) }
        })
        .await
    }

    async fn begin_external_restore(&self, snapshot_metadata_uri: String, copy: &str) -> Result<()> {
        let target_collection_name = copy.to_owned();
        let request =
            RestoreExternalSnapshotRequest { target_collection_name, snapshot_metadata_uri, ..Default::default() };
        insist(Promise::Progress, async || {
            let reply = with_timeout(self.site.client().milvus.restore_external_snapshot(request.clone())).await;
            self.site.client().describe(copy).await.map(drop).map_err(|_| format!("{copy} is missing after {reply:?}"))
        })
        .await
    }
}
