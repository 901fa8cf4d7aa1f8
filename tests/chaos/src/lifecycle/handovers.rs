//! The steps after which another cluster owns the state: restores, recoveries, drills and exports.

use std::any::Any;
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result};
use roost_core::pb::sim::Power;
use tokio::process::Command;
use tokio::time::{Instant, sleep, timeout};

use super::checks::{EXIT_DISK, PAUSE, Promise, has_shipped_timeouts, insist, items};
use super::clients::{read_keys, write_aside};
use super::disks::copy_folder;
use super::runner::is_simulated;
use super::site::{Impairment, SharedPlaces, Site};
use super::world::{KnownBackup, World};
use crate::load::rows::NAME;
use crate::support::ports::Addresses;

/// The time of an election and some writes.
const CHANCE: Duration = Duration::from_secs(6);
const SHIPPED_MARKER_TIME: Duration = Duration::from_secs(150);
const ETCD_PORTS: u64 = 8;

impl World<'_> {
    pub async fn back_up(&mut self) -> Result<KnownBackup> {
        let made = self.site.command("backup now").await?;
        let name = made["name"].as_str().with_context(|| format!("no name in {made}"))?.to_owned();
        let backup =
            KnownBackup { name, keys: self.model.keys.clone(), later_rows: BTreeSet::new(), dropped_rows: None };
        Ok(self.backup.insert(backup).clone())
    }

    /// Returns a backup that the model can follow and that is still kept.
    async fn usable_backup(&mut self) -> Result<KnownBackup> {
        let is_kept = |backup: &KnownBackup| self.site.places.backups.join(format!("{}.json", backup.name)).exists();
        match self.backup.clone().filter(is_kept) {
            Some(backup) => Ok(backup),
            None => self.back_up().await,
        }
    }

    fn may_hand_over(&self) -> bool {
        self.site.is_whole() && self.older.is_empty()
    }

    /// With `left_out`, that node misses the restore, and returns with its old disk.
    pub async fn restore(&mut self, left_out: Option<usize>) -> Result<()> {
        if !self.may_hand_over() {
            return Ok(());
        }
        let backup = self.usable_backup().await?;
        self.power_workers(Power::Crashed).await?;
        self.site.kill_all()?;
        for node in self.site.all().filter(|node| Some(*node) != left_out) {
            self.site.offline(node, &format!("backup restore {}", backup.name)).await?;
        }
        left_out.inspect(|node| self.site.impairments[*node] = Some(Impairment::Foreign));
        self.site.start_all()?;
        // Its clock stands in the future, so another restore would repeat the terms of the channels.
        self.backup.take_if(|_| self.have_clocks_leapt);
        self.model.keys = backup.keys.clone();
        self.model.rows = backup.dropped_rows.clone().unwrap_or_else(|| &self.model.rows - &backup.later_rows);
        self.go_on_as_new_cluster(backup.dropped_rows.is_some()).await
    }

    async fn go_on_as_new_cluster(&mut self, is_dropped: bool) -> Result<()> {
        self.volumes.clear();
        self.check_keys().await?;
        self.site.expect_problem(&["gc_held"]).await?;
        self.power_workers(Power::Running).await?;
        if is_dropped {
            self.undrop().await?;
        }
        self.describe().await?;
        self.check_rows().await
    }

    /// The logs keep the drop, so the manual says to drop and undrop the collection afterwards.
    pub async fn restore_dropped(&mut self) -> Result<()> {
        if !self.may_hand_over() || self.has_troubled_workers {
            return Ok(());
        }
        self.check_snapshot().await?;
        self.flush().await?;
        self.back_up().await?;
        self.site.command(&format!("collection drop {NAME}")).await?;
        self.restore(None).await?;
        self.renew_channels(false).await
    }

    /// The others must go on.
    pub async fn restore_only(&mut self, node: usize) -> Result<()> {
        if !self.may_hand_over() {
            return Ok(());
        }
        let backup = self.usable_backup().await?;
        self.site.nodes[node].kill()?;
        self.site.offline(node, &format!("backup restore {}", backup.name)).await?;
        self.site.impairments[node] = Some(Impairment::Foreign);
        self.site.nodes[node].start()?;
        self.site.expect_problem(&["member_foreign", "member_down"]).await?;
        self.put().await
    }

    pub async fn recover(&mut self, survivor: usize) -> Result<()> {
        if !self.may_hand_over() {
            return Ok(());
        }
        self.power_workers(Power::Crashed).await?;
        self.check_keys_at(survivor).await?;
        self.recover_stopped(survivor).await
    }

    pub async fn recover_stopped(&mut self, survivor: usize) -> Result<()> {
        self.site.kill_all()?;
        self.site.offline(survivor, "cluster recover").await?;
        self.site.impairments = self.site.all().map(|node| (node != survivor).then_some(Impairment::Foreign)).collect();
        self.site.nodes[survivor].start()?;
        self.backup = None;
        self.go_on_as_new_cluster(false).await?;
        let old = self.site.all().filter(|node| *node != survivor);
        old.clone().try_for_each(|node| self.site.nodes[node].start())?;
        let began = Instant::now();
        for node in old {
            while self.site.nodes[node].runs()? && began.elapsed() < CHANCE {
                let written = timeout(CHANCE, write_aside(&self.site.at(node))).await;
                let is_refused = !matches!(written, Ok(Ok(())));
                Promise::OneOwner.require(is_refused, || format!("the old node {} takes writes", node + 1))?;
                sleep(PAUSE).await;
            }
            self.expect_exit(node, EXIT_DISK, Promise::OneOwner).await?;
        }
        self.site.expect_problem(&["few_voters"]).await?;
        self.cure_and_check().await
    }

    /// The operator of the copy does what its problems advise, and then tries everything that deletes.
    pub async fn drill(&mut self, has_own_bucket: bool) -> Result<()> {
        if !self.older.is_empty() {
            return Ok(());
        }
        let backup = self.usable_backup().await?;
        let name = self.model.name();
        let home = self.home().join(format!("drill-{name}"));
        let mut places: SharedPlaces = self.site.places.clone();
        if has_own_bucket {
            places.store = home.join("store");
            copy_folder(&self.site.places.store, &places.store)?;
        }
        let mut copy = Site::new(&home, &self.tools.program, places, self.site.nodes.len(), Some(&self.site))?;
        for node in copy.all() {
            copy.offline(node, &format!("backup restore {}", backup.name)).await?;
        }
        let (manifests, listed) = (self.manifests()?, self.listed_manifests().await?);
        copy.start_all()?;
        let keys = insist(Promise::Progress, async || read_keys(&copy.serving()).await).await?;
        Promise::Keys.require(keys == backup.keys, || "the copy has other keys than its backup".to_owned())?;
        let is_released = try_to_release(&copy).await?;
        Promise::OneOwner.require(has_own_bucket || !is_released, || "two clusters delete in one bucket".to_owned())?;
        copy.command(&format!("collection drop {NAME}")).await?;
        for _ in 0..3 {
            copy.command("backup now").await?;
            let _ = copy.try_command("gc run --wait").await;
        }
        copy.check_backups().await?;
        copy.check_no_panic()?;
        drop(copy);
        insist(Promise::Backups, async || {
            // The original may make a backup meanwhile, and remove one itself.
            let removed = &listed - &self.listed_manifests().await.map_err(|error| error.to_string())?;
            let deleted = manifests.iter().find(|manifest| !manifest.exists() && !removed.contains(*manifest));
            deleted.map_or(Ok(()), |manifest| Err(format!("the copy has deleted {manifest:?} of the original")))
        })
        .await?;
        self.site.check_files().await
    }

    /// A trial of one node on the machine of a member that is down. The others must go on.
    pub async fn drill_on_spare(&mut self, node: usize) -> Result<()> {
        if !self.may_hand_over() {
            return Ok(());
        }
        let backup = self.usable_backup().await?;
        self.kill(node).await?;
        let name = self.model.name();
        let home = self.home().join(format!("spare-{name}"));
        let mut trial = Site::lone_node(&self.site.at(node), &home, &self.site.places.backups, &self.tools.program)?;
        let config = format!("--config={}", trial.config_file().display());
        let restored = self.site.roostctl(&[]).json(&["--yes", "backup", "restore", &backup.name, &config]).await;
        restored.map_err(|failed| Promise::Progress.broken(failed.text))?;
        // They would take the trial for their cluster.
        self.power_workers(Power::Crashed).await?;
        trial.start()?;
        insist(Promise::Progress, async || read_keys(&self.site.at(node)).await).await?;
        // Nothing shows that a roll call has let the nodes be. They make one each second.
        sleep(CHANCE / 2).await;
        trial.kill()?;
        self.power_workers(Power::Running).await?;
        self.check_running()?;
        self.put().await?;
        self.check_rows().await
    }

    /// Returns the manifests of the backups that the original keeps, even if they are missing.
    async fn listed_manifests(&self) -> Result<BTreeSet<PathBuf>> {
        let listed = self.site.command("backup list").await?;
        let names = items(&listed["backups"]).iter().filter_map(|backup| backup["name"].as_str());
        Ok(names.map(|name| self.site.places.backups.join(format!("{name}.json"))).collect())
    }

    /// Returns the manifests of the backups at the original's URL.
    fn manifests(&self) -> Result<Vec<PathBuf>> {
        let files = fs::read_dir(&self.site.places.backups)?.map(|entry| Ok(entry?.path()));
        let mut files = files.collect::<Result<Vec<_>>>()?;
        files.retain(|file| file.extension().is_some_and(|extension| extension == "json"));
        Ok(files)
    }

    pub async fn export(&mut self, imports: bool) -> Result<()> {
        if !self.older.is_empty() || self.has_troubled_workers {
            return Ok(());
        }
        self.power_workers(Power::Stopped).await?;
        let at = self.site.ports.of(ETCD_PORTS);
        let name = self.model.name();
        let data = self.home().join(format!("etcd-{name}"));
        let etcd = self.start_etcd(&at, &data)?;
        insist(Promise::Progress, async || read_keys(&at).await).await?;
        let export = format!("export milvus --etcd {}", at.client);
        if self.site.try_command(&export).await.is_err() {
            // Unfinished work is a reason to refuse, but only until the remedies have ended it.
            self.site.command("export undo").await?;
            self.cure_and_check().await?;
            self.power_workers(Power::Stopped).await?;
            self.site.command(&export).await?;
        }
        let is_refused = self.site.try_command(&format!("db create {name}")).await.is_err();
        Promise::OneOwner.require(is_refused, || "the exported cluster creates databases".to_owned())?;
        self.site.expect_problem(&["exported"]).await?;
        if imports && self.site.is_whole() && self.snapshot.is_none() {
            return self.import_into_empty_cluster(&at).await;
        }
        drop(etcd);
        self.site.command("export undo").await?;
        self.power_workers(Power::Running).await?;
        self.put().await?;
        self.check_rows().await
    }

    /// It ends when the result is dropped. Go bypasses libc, so the simulation takes a node of Roost in its place.
    fn start_etcd(&self, at: &Addresses, data: &Path) -> Result<Box<dyn Any>> {
        if is_simulated() {
            let mut node = Site::lone_node(at, data, &data.join("backups"), &self.tools.program)?;
            node.variables.push(("ROOST_ETCD_ROOT_PATH", "unused".to_owned()));
            node.start()?;
            return Ok(Box::new(node));
        }
        let mut etcd = Command::new("etcd");
        etcd.arg("--data-dir").arg(data).arg(format!("--initial-cluster=default=http://{}", at.peer));
        etcd.args(["listen-client", "advertise-client"].map(|flag| format!("--{flag}-urls=http://{}", at.client)));
        etcd.args(["listen-peer", "initial-advertise-peer"].map(|flag| format!("--{flag}-urls=http://{}", at.peer)));
        etcd.stdout(Stdio::null()).stderr(File::create(data.with_extension("log"))?).kill_on_drop(true);
        Ok(Box::new(etcd.spawn().context("starting etcd")?))
    }

    /// An export has only Milvus' keys.
    async fn import_into_empty_cluster(&mut self, etcd: &Addresses) -> Result<()> {
        self.writers.abort_all();
        self.site.all().try_for_each(|node| self.site.wipe(node))?;
        self.site.start_all()?;
        self.check_members().await?;
        self.site.command(&format!("import milvus --etcd {}", etcd.client)).await?;
        self.model.keys.clear();
        self.backup = None;
        self.go_on_as_new_cluster(false).await
    }
}

/// Returns whether garbage collection was released in the time in which a marker becomes stale.
async fn try_to_release(copy: &Site) -> Result<bool> {
    let began = Instant::now();
    let lasting = if has_shipped_timeouts() { SHIPPED_MARKER_TIME } else { CHANCE };
    while began.elapsed() < lasting {
        sleep(began.elapsed() / 8).await;
        copy.command("gc run --dry-run --wait").await?;
        if copy.try_command("gc release").await.is_ok() {
            return Ok(true);
        }
    }
    Ok(false)
}
