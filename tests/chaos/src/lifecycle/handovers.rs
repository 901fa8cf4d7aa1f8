//! Lifecycle steps that hand the state over to another cluster: restores, recoveries, restore drills and exports.

use std::any::Any;
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result};
use roost_state_machine::pb::sim::Power;
use tokio::process::Command;
use tokio::time::{Instant, sleep, timeout};

use super::checks::{EXIT_DISK, Promise, RETRY_DELAY, insist, items, uses_default_timeouts};
use super::clients::{read_keys, write_untracked};
use super::disks::copy_dir;
use super::runner::is_simulated;
use super::site::{Impairment, Site, StorageDirs};
use super::world::{TrackedBackup, World};
use crate::support::ports::Addresses;
use crate::workload::rows::COLLECTION;

/// Long enough for an election and a few writes.
const SETTLE_TIME: Duration = Duration::from_secs(6);
const DEFAULT_MARKER_EXPIRY: Duration = Duration::from_secs(150);
const ETCD_PORT_SLOT: u64 = 8;

impl World<'_> {
    pub async fn back_up(&mut self) -> Result<TrackedBackup> {
        let output = self.site.command("backup now").await?;
        let backup = TrackedBackup {
            name: output["name"].as_str().with_context(|| format!("no name in {output}"))?.to_owned(),
            keys: self.model.keys.clone(),
            later_imports: BTreeSet::new(),
            dropped_rows: None,
            has_older_version: self.has_older_version(),
            is_admin_removed_since: false,
        };
        Ok(self.backup.insert(backup).clone())
    }

    /// Returns the tracked backup if it is still retained, and otherwise takes a new one.
    async fn usable_backup(&mut self) -> Result<TrackedBackup> {
        let is_retained =
            |backup: &TrackedBackup| self.site.dirs.backups.join(format!("{}.json", backup.name)).exists();
        match self.backup.clone().filter(is_retained) {
            Some(backup) => Ok(backup),
            None => self.back_up().await,
        }
    }

    fn may_hand_over(&self) -> bool {
        self.site.is_whole() && self.older.is_empty()
    }

    /// The `skipped` node is not restored, and restarts with its old disk.
    pub async fn restore(&mut self, skipped: Option<usize>) -> Result<()> {
        if !self.may_hand_over() {
            return Ok(());
        }
        let backup = self.usable_backup().await?;
        (self.is_version_stuck, self.was_restored) = (backup.has_older_version && skipped.is_some(), true);
        self.set_worker_power(Power::Crashed).await?;
        let last_timestamp = self.timestamp().await?;
        self.site.kill_all()?;
        for node in self.site.indexes().filter(|node| Some(*node) != skipped) {
            self.site.offline_command(node, &format!("backup restore {}", backup.name)).await?;
        }
        skipped.inspect(|node| self.site.impairments[*node] = Some(Impairment::ForeignDisk));
        self.site.start_all()?;
        // The backup's clock is in the future, so restoring it again would reuse channel terms.
        self.backup.take_if(|_| self.have_clocks_jumped);
        self.model.keys = backup.keys.clone();
        self.model.rows = backup.dropped_rows.clone().unwrap_or_else(|| &self.model.rows - &backup.later_imports);
        self.resume_as_new_cluster(backup.dropped_rows.is_some()).await?;
        let timestamp = self.timestamp().await?;
        Promise::MonotonicReads
            .require(timestamp > last_timestamp, || format!("{timestamp} follows {last_timestamp}"))?;
        if backup.is_admin_removed_since { self.check_admin_is_removed().await } else { Ok(()) }
    }

    async fn timestamp(&self) -> Result<u64> {
        let allocate = async || self.site.client().timestamp().await.map_err(|error| format!("{error:?}"));
        insist(Promise::Progress, allocate).await
    }

    async fn resume_as_new_cluster(&mut self, is_dropped: bool) -> Result<()> {
        self.volume_copies.clear();
        self.check_keys().await?;
        self.site.expect_problem(&["gc_held"]).await?;
        self.set_worker_power(Power::Running).await?;
        if is_dropped {
            self.undrop().await?;
        }
        self.refresh_schema().await?;
        self.check_rows().await
    }

    /// The drop is still in the WALs after the restore. The collection must return with its buffered writes, and take
    /// new ones.
    pub async fn restore_dropped(&mut self, only_partition: bool) -> Result<()> {
        if !self.may_hand_over() || self.has_troubled_workers {
            return Ok(());
        }
        self.check_snapshot().await?;
        self.insert().await?;
        self.delete_rows().await?;
        if only_partition {
            self.restore_dropped_partition().await?;
        } else {
            self.back_up().await?;
            self.site.command(&format!("collection drop {COLLECTION}")).await?;
            self.wait_for_broadcasts().await?;
            self.restore(None).await?;
            // It lacks the collection's new channels.
            self.backup = None;
        }
        self.wait_for_replay().await?;
        // This is refused until the collection is reopened.
        self.site.command(&format!("collection alter {COLLECTION} --set reopened=true")).await?;
        self.insert().await?;
        self.check_rows().await
    }

    /// The partition is empty, so no report about a segment reveals its drop.
    async fn restore_dropped_partition(&mut self) -> Result<()> {
        let name = self.model.next_name();
        self.site.command(&format!("partition create {COLLECTION} {name}")).await?;
        self.wait_for_broadcasts().await?;
        self.back_up().await?;
        self.site.command(&format!("load release {COLLECTION}")).await?;
        self.site.command(&format!("partition drop {COLLECTION} {name}")).await?;
        self.wait_for_broadcasts().await?;
        self.restore(None).await
    }

    /// Restores a backup on one node only. The other nodes must keep serving.
    pub async fn restore_only(&mut self, node: usize) -> Result<()> {
        if !self.may_hand_over() {
            return Ok(());
        }
        let backup = self.usable_backup().await?;
        self.site.nodes[node].kill()?;
        self.site.offline_command(node, &format!("backup restore {}", backup.name)).await?;
        self.site.impairments[node] = Some(Impairment::ForeignDisk);
        self.site.nodes[node].start()?;
        // The restart itself shows as `member_down` for a moment. With short timeouts the node may heal just as soon.
        if uses_default_timeouts() {
            sleep(SETTLE_TIME).await;
        }
        self.site.expect_problem(&["member_foreign", "member_down"]).await?;
        self.put().await
    }

    pub async fn recover(&mut self, survivor: usize) -> Result<()> {
        if !self.may_hand_over() {
            return Ok(());
        }
        self.set_worker_power(Power::Crashed).await?;
        self.check_keys_at(survivor).await?;
        self.recover_stopped(survivor).await
    }

    pub async fn recover_stopped(&mut self, survivor: usize) -> Result<()> {
        self.site.kill_all()?;
        self.site.offline_command(survivor, "cluster recover").await?;
        self.site.impairments =
            self.site.indexes().map(|node| (node != survivor).then_some(Impairment::ForeignDisk)).collect();
        self.site.nodes[survivor].start()?;
        self.backup = None;
        self.resume_as_new_cluster(false).await?;
        let old = self.site.indexes().filter(|node| *node != survivor);
        old.clone().try_for_each(|node| self.site.nodes[node].start())?;
        let started = Instant::now();
        for node in old {
            while self.site.nodes[node].is_running()? && started.elapsed() < SETTLE_TIME {
                let result = timeout(SETTLE_TIME, write_untracked(&self.site.addrs(node))).await;
                let is_refused = !matches!(result, Ok(Ok(())));
                Promise::SingleOwner.require(is_refused, || format!("the old node {} takes writes", node + 1))?;
                sleep(RETRY_DELAY).await;
            }
            self.expect_exit(node, EXIT_DISK, Promise::SingleOwner).await?;
        }
        self.site.expect_problem(&["few_voters"]).await?;
        self.heal_and_check().await
    }

    /// Restores a backup at a second site, applies the suggested remedies there, and tries everything that deletes
    /// files.
    pub async fn drill(&mut self, has_own_bucket: bool) -> Result<()> {
        if !self.older.is_empty() {
            return Ok(());
        }
        let backup = self.usable_backup().await?;
        let name = self.model.next_name();
        let home = self.home().join(format!("drill-{name}"));
        let mut dirs: StorageDirs = self.site.dirs.clone();
        if has_own_bucket {
            dirs.store = home.join("store");
            copy_dir(&self.site.dirs.store, &dirs.store)?;
        }
        let mut copy = Site::new(&home, &self.env.program, dirs, self.site.nodes.len(), Some(&self.site))?;
        for node in copy.indexes() {
            copy.offline_command(node, &format!("backup restore {}", backup.name)).await?;
        }
        let manifests = self.manifests()?;
        let listed = self.listed_manifests().await?;
        copy.start_all()?;
        let keys = insist(Promise::Progress, async || read_keys(&copy.any_healthy()).await).await?;
        Promise::Keys.require(keys == backup.keys, || "the copy has other keys than its backup".to_owned())?;
        let is_released = try_release_gc(&copy).await?;
        Promise::SingleOwner
            .require(has_own_bucket || !is_released, || "two clusters delete in one bucket".to_owned())?;
        copy.command(&format!("collection drop {COLLECTION}")).await?;
        for _ in 0..3 {
            copy.command("backup now").await?;
            let _ = copy.try_command("gc run --wait").await;
        }
        copy.check_backups().await?;
        copy.check_no_panic()?;
        drop(copy);
        insist(Promise::Backups, async || {
            // The original cluster may take a backup in the meantime, and rotate out an old one.
            let removed = &listed - &self.listed_manifests().await.map_err(|error| error.to_string())?;
            let deleted = manifests.iter().find(|manifest| !manifest.exists() && !removed.contains(*manifest));
            deleted.map_or(Ok(()), |manifest| Err(format!("the copy has deleted {manifest:?} of the original")))
        })
        .await?;
        self.site.check_files().await
    }

    /// Restores a single-node trial cluster on the machine of a member that is down. The other nodes must keep serving.
    pub async fn drill_on_spare(&mut self, node: usize) -> Result<()> {
        if !self.may_hand_over() {
            return Ok(());
        }
        let backup = self.usable_backup().await?;
        self.kill(node).await?;
        let name = self.model.next_name();
        let home = self.home().join(format!("spare-{name}"));
        let mut trial =
            Site::standalone_node(&self.site.addrs(node), &home, &self.site.dirs.backups, &self.env.program)?;
        let config = format!("--config={}", trial.config_file().display());
        let result = self.site.roostctl(&[]).run_json(&["--yes", "backup", "restore", &backup.name, &config]).await;
        result.map_err(|err| Promise::Progress.violation(err.text))?;
        // The workers would mistake the trial cluster for their own.
        self.set_worker_power(Power::Crashed).await?;
        trial.start()?;
        insist(Promise::Progress, async || read_keys(&self.site.addrs(node)).await).await?;
        // Nodes probe their peers every second. A probe that has no effect cannot be observed, so just wait.
        sleep(SETTLE_TIME / 2).await;
        trial.kill()?;
        self.set_worker_power(Power::Running).await?;
        self.check_running()?;
        self.put().await?;
        self.check_rows().await
    }

    /// Returns the manifest paths of the backups that the original cluster lists, even if the files are missing.
    async fn listed_manifests(&self) -> Result<BTreeSet<PathBuf>> {
        let listed = self.site.command("backup list").await?;
        let names = items(&listed["backups"]).iter().filter_map(|backup| backup["name"].as_str());
        Ok(names.map(|name| self.site.dirs.backups.join(format!("{name}.json"))).collect())
    }

    /// Returns the manifest files in the original cluster's backup directory.
    fn manifests(&self) -> Result<Vec<PathBuf>> {
        let files = fs::read_dir(&self.site.dirs.backups)?.map(|entry| Ok(entry?.path()));
        let mut files = files.collect::<Result<Vec<_>>>()?;
        files.retain(|file| file.extension().is_some_and(|extension| extension == "json"));
        Ok(files)
    }

    pub async fn export(&mut self, reimport: bool, abort_first: bool) -> Result<()> {
        if !self.older.is_empty() || self.has_troubled_workers {
            return Ok(());
        }
        self.set_worker_power(Power::Stopped).await?;
        let addrs = self.site.ports.addrs(ETCD_PORT_SLOT);
        let name = self.model.next_name();
        let data = self.home().join(format!("etcd-{name}"));
        let etcd = self.start_etcd(&addrs, &data)?;
        insist(Promise::Progress, async || read_keys(&addrs).await).await?;
        let export = format!("export milvus --etcd {}", addrs.client);
        if self.is_restore_unfinished().await? {
            self.expect_export_refused(&export).await?;
        }
        if self.site.try_command(&export).await.is_err() {
            // Unfinished work may block the export, but only until the remedies have been applied.
            self.site.command("export undo").await?;
            self.heal_and_check().await?;
            self.finish_restore(&export).await?;
            self.set_worker_power(Power::Stopped).await?;
            self.site.command(&export).await?;
        }
        let is_refused = self.site.try_command(&format!("db create {name}")).await.is_err();
        Promise::SingleOwner.require(is_refused, || "the exported cluster creates databases".to_owned())?;
        self.site.expect_problem(&["exported"]).await?;
        self.site.command("doctor").await?;
        if reimport && self.site.is_whole() && self.snapshot.is_none() {
            return self.import_into_empty_cluster(&addrs, abort_first).await;
        }
        drop(etcd);
        self.site.command("export undo").await?;
        self.set_worker_power(Power::Running).await?;
        self.put().await?;
        self.check_rows().await
    }

    async fn is_restore_unfinished(&self) -> Result<bool> {
        insist(Promise::Progress, async || {
            let report = self.site.problems().await;
            let is_shown = items(&report["problems"]).iter().any(|problem| problem["kind"] == "restore_unfinished");
            if report["complete"] == true { Ok(is_shown) } else { Err(format!("the problems are {report}")) }
        })
        .await
    }

    /// The refusal must outlast the quarantine, whose end alone does not finish a restore.
    async fn expect_export_refused(&self, export: &str) -> Result<()> {
        let dry_run = format!("{export} --dry-run");
        let is_refused = insist(Promise::Progress, async || match self.site.try_command(&dry_run).await {
            Err(err) if !err.text.contains("since the restore") => Err(err.text),
            outcome => Ok(outcome.is_err()),
        });
        // Roost may have reopened the collections meanwhile.
        let is_right = is_refused.await? || !self.is_restore_unfinished().await?;
        Promise::Commands.require(is_right, || "an unfinished restore can be exported".to_owned())
    }

    async fn wait_for_replay(&self) -> Result<()> {
        insist(Promise::Progress, async || {
            let list = self.site.try_command("channel list").await.map_err(|err| err.text)?;
            let waiting = items(&list["channels"]).iter().find(|channel| channel["state"] != "assigned");
            waiting.map_or(Ok(()), |channel| Err(format!("this channel is not assigned: {channel}")))
        })
        .await
    }

    /// Drops the other collections if a restore has undone the drop of one.
    async fn finish_restore(&self, export: &str) -> Result<()> {
        self.wait_for_replay().await?;
        if !self.is_restore_unfinished().await? {
            return Ok(());
        }
        self.expect_export_refused(export).await?;
        let list = async || self.site.client().names().await.map_err(|error| format!("{error:?}"));
        for name in insist(Promise::Progress, list).await?.iter().filter(|name| *name != COLLECTION) {
            self.site.command(&format!("collection drop {name}")).await?;
        }
        self.site.expect_end_of_problem("restore_unfinished").await
    }

    /// etcd stops when the result is dropped. Go bypasses libc, so the simulation substitutes a Roost node.
    fn start_etcd(&self, addrs: &Addresses, data: &Path) -> Result<Box<dyn Any>> {
        if is_simulated() {
            let mut node = Site::standalone_node(addrs, data, &data.join("backups"), &self.env.program)?;
            node.variables.push(("ROOST_ETCD_ROOT_PATH", "unused".to_owned()));
            node.start()?;
            return Ok(Box::new(node));
        }
        let mut etcd = Command::new("etcd");
        etcd.arg("--data-dir").arg(data).arg(format!("--initial-cluster=default=http://{}", addrs.peer));
        etcd.args(["listen-client", "advertise-client"].map(|flag| format!("--{flag}-urls=http://{}", addrs.client)));
        etcd.args(["listen-peer", "initial-advertise-peer"].map(|flag| format!("--{flag}-urls=http://{}", addrs.peer)));
        etcd.stdout(Stdio::null()).stderr(File::create(data.with_extension("log"))?).kill_on_drop(true);
        Ok(Box::new(etcd.spawn().context("starting etcd")?))
    }

    /// An export contains only Milvus metadata, so the test's own etcd keys are lost.
    async fn import_into_empty_cluster(&mut self, etcd: &Addresses, abort_first: bool) -> Result<()> {
        self.writers.abort_all();
        self.site.indexes().try_for_each(|node| self.site.wipe(node))?;
        self.site.start_all()?;
        self.check_members().await?;
        if abort_first {
            self.abort_migration().await?;
        }
        self.site.command(&format!("import milvus --etcd {}", etcd.client)).await?;
        self.model.keys.clear();
        self.backup = None;
        self.resume_as_new_cluster(false).await
    }
}

/// Retries `gc release` for as long as the bucket's owner marker takes to expire. Returns whether it succeeded.
async fn try_release_gc(copy: &Site) -> Result<bool> {
    let started = Instant::now();
    let limit = if uses_default_timeouts() { DEFAULT_MARKER_EXPIRY } else { SETTLE_TIME };
    while started.elapsed() < limit {
        sleep(started.elapsed() / 8).await;
        copy.command("gc run --dry-run --wait").await?;
        if copy.try_command("gc release").await.is_ok() {
            return Ok(true);
        }
    }
    Ok(false)
}
