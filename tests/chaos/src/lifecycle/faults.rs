//! Lifecycle steps that inject faults which persist across later steps, and the step that heals them.

use std::fs;
use std::process::Command;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::Result;
use roost_state_machine::pb::sim::{Knobs, Power};
use roost_state_machine::state::physical_ms;
use tokio::time::{sleep, timeout};

use super::checks::{FAILOVER_LIMIT, Promise, insist, insist_within, items, uses_default_timeouts};
use super::clients::write_untracked;
use super::runner::is_simulated;
use super::site::Impairment;
use super::world::{WORKERS, World};
use crate::support::streaming::Discovery;

const FILLER_FILE: &str = "filler";
/// A node pauses below half of `storage.min_free_bytes`, and this is less.
const LEFT_FREE_BYTES: u64 = 12 << 20;
const STREAM_CLOSE_TIMEOUT: Duration = Duration::from_secs(30);
/// More than a tenth of the election timeout.
const SLOW_SYNC_US: i64 = 100_000;
const SLOW_STORE_US: i64 = 20_000;
/// The share of object store requests that still fail after the client's retries.
const STORE_ERROR_PERCENT: i64 = 3;
/// Longer than a node lives whose own threads hang.
const STORE_HANG: Duration = Duration::from_secs(40);
const YEAR_MS: i64 = 365 * 86_400_000;
/// The apply version of the last release.
const OLDER_VERSION: &str = "12";
/// The leader checks the members' apply versions every second.
const VERSION_BUMP_DELAY: Duration = Duration::from_secs(3);

const ADMIN: &str = "eve";
const PASSWORD: &str = "a password for tests";

fn now_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64
}

async fn expect_closed(mut stream: Discovery, node: usize) -> Result<()> {
    let result = timeout(STREAM_CLOSE_TIMEOUT, async { while stream.next().await.is_ok() {} }).await;
    Promise::Streams.require(result.is_ok(), || format!("the stream of assignments at node {} is open", node + 1))
}

impl World<'_> {
    pub async fn make_leader(&mut self, node: usize) -> Result<()> {
        if self.site.impairments[node].is_none() {
            self.site.command(&format!("leader transfer {}", self.site.id_of(node).await?)).await?;
        }
        Ok(())
    }

    async fn open_stream(&self, node: usize) -> Result<Discovery> {
        insist(Promise::Progress, async || {
            let mut stream = Discovery::open(&self.site.addrs(node).internal).await.map_err(|err| err.to_string())?;
            stream.next().await.map(|_| stream).map_err(|err| err.to_string())
        })
        .await
    }

    pub async fn fill_disk(&mut self, node: usize, has_stream: bool) -> Result<()> {
        // A released binary gets the free space from the real kernel, bypassing the simulation.
        let has_simulated_disk = is_simulated() && self.env.released.is_none();
        if !self.site.is_whole() || !(self.site.has_small_disks || has_simulated_disk) {
            return Ok(());
        }
        let stream = self.open_stream(node).await?;
        let has_stream = has_stream && !self.older.contains(&node);
        let data = self.site.nodes[node].data_dir();
        let bytes = roost_cluster::data_dir::free_bytes(&data)?.saturating_sub(LEFT_FREE_BYTES);
        if has_simulated_disk {
            fs::File::create(data.join(FILLER_FILE))?.set_len(bytes)?;
        } else {
            Command::new("fallocate").arg(format!("--length={bytes}")).arg(data.join(FILLER_FILE)).output()?;
        }
        self.site.impairments[node] = Some(Impairment::DiskFull);
        self.site.expect_problem(&["disk_full"]).await?;
        if has_stream { expect_closed(stream, node).await } else { self.site.expect_pause(node).await }
    }

    pub async fn free_disks(&mut self) -> Result<()> {
        for node in self.site.indexes() {
            if self.site.impairments[node] == Some(Impairment::DiskFull) {
                fs::remove_file(self.site.nodes[node].data_dir().join(FILLER_FILE))?;
                self.site.impairments[node] = None;
            }
        }
        self.check_keys().await
    }

    /// A removal that would leave no healthy majority must be rejected. The writes that follow verify this.
    pub async fn remove_member(&mut self, node: usize) -> Result<()> {
        let is_supported = |impairment: &Option<Impairment>| {
            matches!(impairment, None | Some(Impairment::DiskFull | Impairment::Down))
        };
        if self.site.impairments[node].is_some()
            || !self.site.impairments.iter().all(is_supported)
            || !self.older.is_empty()
        {
            return Ok(());
        }
        let stream = self.open_stream(node).await?;
        let removal = format!("member remove {}", self.site.id_of(node).await?);
        if !self.site.can_spare(node) {
            let error = self.site.try_command(&removal).await.err();
            Promise::Majority.require(error.is_some(), || format!("`{removal}` left no sound majority"))?;
            return self.put().await;
        }
        self.site.impairments[node] = Some(Impairment::Removed);
        let _ = self.site.try_command(&removal).await;
        while self.site.id_of(node).await.is_ok() {
            self.site.command(&removal).await?;
        }
        // Repeating the command must not remove another member.
        let _ = self.site.try_command(&removal).await;
        expect_closed(stream, node).await?;
        self.put().await
    }

    pub async fn add_admin(&self) -> Result<()> {
        let file = self.password_file()?;
        insist(Promise::Progress, async || {
            let _ = self.site.try_command(&format!("operator add {ADMIN} --role admin --password-file {file}")).await;
            let output = self.site.try_command("operator list").await.map_err(|err| err.text)?;
            output.to_string().contains(ADMIN).then_some(()).ok_or_else(|| format!("the operators are {output}"))
        })
        .await
    }

    pub fn password_file(&self) -> Result<String> {
        let file = self.home().join("password");
        fs::write(&file, PASSWORD)?;
        Ok(file.display().to_string())
    }

    pub async fn remove_admin(&mut self) -> Result<()> {
        self.add_admin().await?;
        self.site.command(&format!("operator remove {ADMIN}")).await?;
        if !self.has_older_version() {
            for backup in self.backup.iter_mut() {
                backup.is_admin_removed_since = true;
            }
        }
        let is_checked =
            |node: &usize| self.site.impairments[*node] != Some(Impairment::ForeignDisk) && !self.older.contains(node);
        for node in self.site.indexes().filter(is_checked) {
            let mut roostctl = self.site.roostctl(&[node]);
            roostctl.env = vec![("ROOST_OPERATOR", ADMIN.into()), ("ROOST_OPERATOR_PASSWORD", PASSWORD.into())];
            // An isolated node authorizes node-local commands from its own stale state, so skip that command.
            let is_isolated = self.site.impairments[node] == Some(Impairment::Unreachable);
            for command in [&["log", "level", "info"][..], &["user", "list"]].into_iter().skip(is_isolated.into()) {
                let is_denied = roostctl.run_json(&[&["--timeout=3"], command].concat()).await.is_err();
                Promise::Privileges.require(is_denied, || format!("node {} let {ADMIN} use {command:?}", node + 1))?;
            }
        }
        Ok(())
    }

    pub async fn check_admin_is_removed(&self) -> Result<()> {
        let operators = self.site.command("operator list").await?.to_string();
        Promise::Privileges.require(!operators.contains(&format!("{ADMIN:?}")), || format!("{ADMIN} is back"))
    }

    pub async fn slow_disk(&mut self, node: usize) -> Result<()> {
        if !self.site.is_whole() {
            return Ok(());
        }
        self.site.nodes[node].slow_sync(SLOW_SYNC_US)?;
        self.spawn_writer(node)?;
        self.site.expect_problem(&["slow_disk", "starved_cpu"]).await
    }

    pub async fn slow_wal(&mut self) -> Result<()> {
        Ok(self.sim.set_knobs(WORKERS[0], Knobs { slow_ms: 200, ..Knobs::default() }).await?)
    }

    pub fn slow_store(&mut self, throttles: bool) -> Result<()> {
        let error_percent = if throttles { STORE_ERROR_PERCENT } else { 0 };
        self.site.nodes.iter().try_for_each(|node| node.slow_store(SLOW_STORE_US, error_percent))
    }

    pub async fn hang_store(&mut self) -> Result<()> {
        if !self.site.is_whole() || !self.older.is_empty() {
            return Ok(());
        }
        self.site.nodes.iter().try_for_each(|node| node.hang_store(true))?;
        let _ = self.site.try_command("gc run").await;
        // A new leader connects to the store.
        for node in self.site.indexes() {
            self.make_leader(node).await?;
            self.site.expect_problem(&["object_store"]).await?;
            let allocate = async || self.site.client().timestamp().await.map_err(|error| format!("{error:?}"));
            insist_within(FAILOVER_LIMIT, Promise::Progress, allocate).await?;
            self.put().await?;
        }
        if is_simulated() {
            sleep(STORE_HANG).await;
        }
        self.site.nodes.iter().try_for_each(|node| node.hang_store(false))
    }

    /// A step that needs a whole scan calls this first. One failed request ends a scan, so a throttled store with many
    /// folders only ever shows `gc_failing`.
    pub fn end_store_errors(&self) -> Result<()> {
        self.site.nodes.iter().try_for_each(|node| node.set_store_errors(0))
    }

    pub async fn jump_clocks(&mut self) -> Result<()> {
        if self.has_older_version() {
            return Ok(());
        }
        self.site.nodes.iter().try_for_each(|node| node.step_clock(YEAR_MS))?;
        insist(Promise::Progress, async || {
            write_untracked(&self.site.any_healthy()).await?;
            let timestamp = self.site.client().timestamp().await.map_err(|error| format!("{error:?}"))?;
            let has_jumped = physical_ms(timestamp) > now_ms() + YEAR_MS.unsigned_abs() / 2;
            has_jumped.then_some(()).ok_or_else(|| "the timestamps do not follow the clocks".to_owned())
        })
        .await?;
        self.have_clocks_jumped = true;
        // This gives one backup a name with a future timestamp.
        let earlier = self.backup.take();
        self.back_up().await?;
        // The restore of an earlier one must not turn the timestamps back.
        self.backup = earlier.or(self.backup.take());
        self.site.nodes.iter().try_for_each(|node| node.step_clock(0))?;
        // By default GC runs only once an hour.
        if !uses_default_timeouts() {
            self.expect_scheduled_gc().await?;
        }
        self.site.expect_problem(&["clock_ahead"]).await
    }

    async fn expect_scheduled_gc(&self) -> Result<()> {
        let latest_run = async || {
            let output = self.site.try_command("gc list").await.map_err(|err| err.text)?;
            let id = items(&output["runs"]).iter().filter_map(|run| run["id"].as_u64()).max().unwrap_or(0);
            Ok((id, !output["held"].is_null()))
        };
        let (before, is_held) = insist(Promise::Progress, latest_run).await?;
        // One run may have been due already.
        insist(Promise::Schedules, async || match latest_run().await? {
            (id, _) if id > before + 1 || is_held => Ok(()),
            _ => Err("garbage collection does not run any more".to_owned()),
        })
        .await
    }

    /// Takes effect at the node's next start.
    pub fn select_binary(&mut self, node: usize, is_older: bool) {
        let released = self.env.released.clone().filter(|_| is_older);
        let fakes_version = is_older && released.is_none();
        let exports = ("ROOST_OBJECT_STORAGE_SNAPSHOT_LOCATIONS", format!("[{:?}]", self.exports_dir()));
        let node = &mut self.site.nodes[node];
        node.variables = Vec::from_iter(fakes_version.then(|| ("ROOST_OFFER_APPLY_VERSION", OLDER_VERSION.to_owned())));
        // A released binary would refuse this setting.
        node.variables.extend(released.is_none().then_some(exports));
        node.roostd = released.unwrap_or_else(|| self.env.program.roostd.clone());
    }

    /// A downgrade is possible while another node has the older binary.
    pub async fn change_binary(&mut self, node: usize, is_older: bool) -> Result<()> {
        let others_healthy = self.site.indexes().all(|other| other == node || self.site.impairments[other].is_none());
        let is_running = matches!(self.site.impairments[node], None | Some(Impairment::DiskFull));
        if self.older.is_empty() || self.older.contains(&node) == is_older || !others_healthy || !is_running {
            return Ok(());
        }
        self.site.nodes[node].kill()?;
        self.select_binary(node, is_older);
        if is_older {
            self.older.insert(node)
        } else {
            self.older.remove(&node)
        };
        self.site.nodes[node].start()?;
        self.check_keys().await?;
        // Allow time for a premature apply version bump. It would make an older node exit, which the next check
        // detects.
        sleep(VERSION_BUMP_DELAY).await;
        self.put().await
    }

    /// Runs the suggested remedy commands while the faults are still active, then clears each fault as its remedy says.
    pub async fn heal(&mut self) -> Result<()> {
        let _ = self.site.apply_remedies().await;
        self.writers.abort_all();
        self.site.nodes.iter().try_for_each(|node| node.slow_store(0, 0))?;
        self.site.nodes.iter().try_for_each(|node| node.slow_sync(0))?;
        self.free_disks().await?;
        for node in self.site.indexes() {
            match self.site.impairments[node] {
                Some(Impairment::Down) => self.site.nodes[node].start()?,
                Some(Impairment::Unreachable) => self.reconnect(node)?,
                _ => {}
            }
        }
        for node in self.site.indexes() {
            if matches!(self.site.impairments[node], Some(Impairment::ForeignDisk | Impairment::Removed)) {
                self.replace_node(node).await?;
            }
        }
        self.site.impairments.fill(None);
        self.heal_workers().await?;
        self.release_gc().await?;
        self.wait_for_version().await
    }

    async fn wait_for_version(&mut self) -> Result<()> {
        if std::mem::take(&mut self.is_version_stuck) {
            insist(Promise::Progress, async || {
                let status = self.site.try_command("status").await.map_err(|err| err.text)?.to_string();
                let is_older = status.contains(&format!(r#""apply_version":{OLDER_VERSION}"#));
                if is_older { Err(format!("the apply version has not risen: {status}")) } else { Ok(()) }
            })
            .await?;
        }
        Ok(())
    }

    pub async fn heal_workers(&mut self) -> Result<()> {
        for number in WORKERS {
            self.sim.set_knobs(number, Knobs::default()).await?;
        }
        self.configure_streaming_nodes().await?;
        self.has_troubled_workers = false;
        self.set_worker_power(Power::Running).await
    }

    async fn replace_node(&mut self, node: usize) -> Result<()> {
        self.site.wipe(node)?;
        self.volume_copies.remove(&node);
        self.site.nodes[node].start()?;
        if self.site.impairments[node] == Some(Impairment::Removed) {
            self.site.command(&format!("member add {}", self.site.addrs(node).peer)).await?;
        }
        Ok(())
    }

    async fn release_gc(&self) -> Result<()> {
        insist(Promise::Progress, async || {
            if self.site.try_command("gc list").await.map_err(|err| err.text)?["held"].is_null() {
                return Ok(());
            }
            self.site.apply_remedies().await?;
            Err("the remedies do not release garbage collection".to_owned())
        })
        .await
    }
}
