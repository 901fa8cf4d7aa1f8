//! The troubles that last while other steps go on, and their cures.

use std::fs;
use std::process::Command;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::Result;
use roost_core::pb::sim::{Knobs, Power};
use roost_core::state::physical_ms;
use tokio::time::{sleep, timeout};

use super::checks::{Promise, has_shipped_timeouts, insist, items};
use super::clients::write_aside;
use super::runner::is_simulated;
use super::site::Impairment;
use super::world::{WORKERS, World};
use crate::support::streaming::Discovery;

const FILLER: &str = "filler";
/// Less than half of `storage.min_free_bytes`, at which a node pauses.
const LEFT_FREE_BYTES: u64 = 12 << 20;
const STREAM_ENDS_IN: Duration = Duration::from_secs(30);
/// More than a tenth of the time of an election.
const SLOW_SYNC_US: i64 = 100_000;
const SLOW_STORE_US: i64 = 20_000;
/// Those that remain after the retries of a client.
const REFUSED_PERCENT: i64 = 3;
const YEAR_MS: i64 = 365 * 86_400_000;
/// The apply version of the last release.
const OLDER_VERSION: &str = "11";
/// A leader looks at the members' versions every second.
const RAISE_TIME: Duration = Duration::from_secs(3);

const ADMIN: &str = "eve";
const PASSWORD: &str = "a password for tests";

fn now_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64
}

async fn expect_end(mut stream: Discovery, node: usize) -> Result<()> {
    let ended = timeout(STREAM_ENDS_IN, async { while stream.next().await.is_ok() {} }).await;
    Promise::Streams.require(ended.is_ok(), || format!("the stream of assignments at node {} is open", node + 1))
}

impl World<'_> {
    pub async fn lead(&mut self, node: usize) -> Result<()> {
        if self.site.impairments[node].is_none() {
            self.site.command(&format!("leader transfer {}", self.site.id_of(node).await?)).await?;
        }
        Ok(())
    }

    async fn open_stream(&self, node: usize) -> Result<Discovery> {
        insist(Promise::Progress, async || {
            let mut stream = Discovery::open(&self.site.at(node).internal).await.map_err(|why| why.to_string())?;
            stream.next().await.map(|_| stream).map_err(|why| why.to_string())
        })
        .await
    }

    pub async fn fill_disk(&mut self, node: usize, has_stream: bool) -> Result<()> {
        // A release asks the real kernel for the free space.
        let has_simulated_disk = is_simulated() && self.tools.released.is_none();
        if !self.site.is_whole() || !(self.site.has_small_disks || has_simulated_disk) {
            return Ok(());
        }
        let stream = self.open_stream(node).await?;
        let has_stream = has_stream && !self.older.contains(&node);
        let data = self.site.nodes[node].data_dir();
        let bytes = roost_core::cluster::data_dir::free_bytes(&data)?.saturating_sub(LEFT_FREE_BYTES);
        if has_simulated_disk {
            fs::File::create(data.join(FILLER))?.set_len(bytes)?;
        } else {
            Command::new("fallocate").arg(format!("--length={bytes}")).arg(data.join(FILLER)).output()?;
        }
        self.site.impairments[node] = Some(Impairment::Full);
        self.site.expect_problem(&["disk_full"]).await?;
        if has_stream { expect_end(stream, node).await } else { self.site.expect_pause(node).await }
    }

    pub async fn free_disks(&mut self) -> Result<()> {
        for node in self.site.all() {
            if self.site.impairments[node] == Some(Impairment::Full) {
                fs::remove_file(self.site.nodes[node].data_dir().join(FILLER))?;
                self.site.impairments[node] = None;
            }
        }
        self.check_keys().await
    }

    /// Beside another impaired node the removal must be refused. The writes afterwards show whether it was.
    pub async fn remove_member(&mut self, node: usize) -> Result<()> {
        let is_known =
            |impairment: &Option<Impairment>| matches!(impairment, None | Some(Impairment::Full | Impairment::Down));
        if self.site.impairments[node].is_some()
            || !self.site.impairments.iter().all(is_known)
            || !self.older.is_empty()
        {
            return Ok(());
        }
        let stream = self.open_stream(node).await?;
        let removal = format!("member remove {}", self.site.id_of(node).await?);
        if !self.site.can_spare(node) {
            let refusal = self.site.try_command(&removal).await.err();
            Promise::Majority.require(refusal.is_some(), || format!("`{removal}` left no sound majority"))?;
            return self.put().await;
        }
        self.site.impairments[node] = Some(Impairment::Removed);
        let _ = self.site.try_command(&removal).await;
        while self.site.id_of(node).await.is_ok() {
            self.site.command(&removal).await?;
        }
        // The command twice must not remove another one.
        let _ = self.site.try_command(&removal).await;
        expect_end(stream, node).await?;
        self.put().await
    }

    pub async fn add_admin(&self) -> Result<()> {
        let file = self.password_file()?;
        insist(Promise::Progress, async || {
            let _ = self.site.try_command(&format!("operator add {ADMIN} --role admin --password-file {file}")).await;
            let listed = self.site.try_command("operator list").await.map_err(|failed| failed.text)?;
            listed.to_string().contains(ADMIN).then_some(()).ok_or_else(|| format!("the operators are {listed}"))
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
        let is_checked =
            |node: &usize| self.site.impairments[*node] != Some(Impairment::Foreign) && !self.older.contains(node);
        for node in self.site.all().filter(is_checked) {
            let mut roostctl = self.site.roostctl(&[node]);
            roostctl.variables = vec![("ROOST_OPERATOR", ADMIN.into()), ("ROOST_OPERATOR_PASSWORD", PASSWORD.into())];
            // A node that hears nobody goes by its own tables, for the commands that concern only itself.
            let is_deaf = self.site.impairments[node] == Some(Impairment::Unreachable);
            for command in [&["log", "level", "info"][..], &["user", "list"]].into_iter().skip(is_deaf.into()) {
                let is_denied = roostctl.json(&[&["--timeout=3"], command].concat()).await.is_err();
                Promise::Rights.require(is_denied, || format!("node {} let {ADMIN} use {command:?}", node + 1))?;
            }
        }
        Ok(())
    }

    pub async fn slow_disk(&mut self, node: usize) -> Result<()> {
        if !self.site.is_whole() {
            return Ok(());
        }
        self.site.nodes[node].slow_sync(SLOW_SYNC_US)?;
        self.write_steadily(node)?;
        self.site.expect_problem(&["slow_disk", "starved_cpu"]).await
    }

    pub async fn slow_log(&mut self) -> Result<()> {
        Ok(self.sim.turn(WORKERS[0], Knobs { slow_ms: 200, ..Knobs::default() }).await?)
    }

    pub fn slow_store(&mut self, throttles: bool) -> Result<()> {
        let refused_percent = if throttles { REFUSED_PERCENT } else { 0 };
        self.site.nodes.iter().try_for_each(|node| node.slow_store(SLOW_STORE_US, refused_percent))
    }

    pub async fn leap_clocks(&mut self) -> Result<()> {
        if !self.older.is_empty() {
            return Ok(());
        }
        self.site.nodes.iter().try_for_each(|node| node.step_clock(YEAR_MS))?;
        insist(Promise::Progress, async || {
            write_aside(&self.site.serving()).await?;
            let timestamp = self.site.client().timestamp().await.map_err(|refusal| format!("{refusal:?}"))?;
            let has_leapt = physical_ms(timestamp) > now_ms() + YEAR_MS.unsigned_abs() / 2;
            has_leapt.then_some(()).ok_or_else(|| "the timestamps do not follow the clocks".to_owned())
        })
        .await?;
        self.have_clocks_leapt = true;
        // So one backup has a name from the future.
        self.back_up().await?;
        self.site.nodes.iter().try_for_each(|node| node.step_clock(0))?;
        // The shipped schedule has only one run in an hour.
        if !has_shipped_timeouts() {
            self.expect_scheduled_run().await?;
        }
        self.site.expect_problem(&["clock_ahead"]).await
    }

    async fn expect_scheduled_run(&self) -> Result<()> {
        let newest = async || {
            let listed = self.site.try_command("gc list").await.map_err(|failed| failed.text)?;
            let id = items(&listed["runs"]).iter().filter_map(|run| run["id"].as_u64()).max().unwrap_or(0);
            Ok((id, !listed["held"].is_null()))
        };
        let (before, is_held) = insist(Promise::Progress, newest).await?;
        // One run may have been due already.
        insist(Promise::Schedules, async || match newest().await? {
            (id, _) if id > before + 1 || is_held => Ok(()),
            _ => Err("garbage collection does not run any more".to_owned()),
        })
        .await
    }

    /// Chooses the binary of the node's next start.
    pub fn install(&mut self, node: usize, is_older: bool) {
        let released = self.tools.released.clone().filter(|_| is_older);
        let pretends = is_older && released.is_none();
        let node = &mut self.site.nodes[node];
        node.variables = Vec::from_iter(pretends.then(|| ("ROOST_OFFER_APPLY_VERSION", OLDER_VERSION.to_owned())));
        node.roostd = released.unwrap_or_else(|| self.tools.program.roostd.clone());
    }

    /// A downgrade is possible while another node has the older binary.
    pub async fn change_binary(&mut self, node: usize, is_older: bool) -> Result<()> {
        let has_sound_others = self.site.all().all(|other| other == node || self.site.impairments[other].is_none());
        let is_running = matches!(self.site.impairments[node], None | Some(Impairment::Full));
        if self.older.is_empty() || self.older.contains(&node) == is_older || !has_sound_others || !is_running {
            return Ok(());
        }
        self.site.nodes[node].kill()?;
        self.install(node, is_older);
        if is_older {
            self.older.insert(node)
        } else {
            self.older.remove(&node)
        };
        self.site.nodes[node].start()?;
        self.check_keys().await?;
        // Nothing shows that a version has not risen. A node that it has passed ends, which the next check finds.
        sleep(RAISE_TIME).await;
        self.put().await
    }

    /// Gives the printed commands while the troubles last, and then ends these as their remedies say.
    pub async fn cure(&mut self) -> Result<()> {
        let _ = self.site.follow_remedies().await;
        self.writers.abort_all();
        self.site.nodes.iter().try_for_each(|node| node.slow_store(0, 0))?;
        self.site.nodes.iter().try_for_each(|node| node.slow_sync(0))?;
        self.free_disks().await?;
        for node in self.site.all() {
            match self.site.impairments[node] {
                Some(Impairment::Down) => self.site.nodes[node].start()?,
                Some(Impairment::Unreachable) => self.reconnect(node)?,
                _ => {}
            }
        }
        for node in self.site.all() {
            if matches!(self.site.impairments[node], Some(Impairment::Foreign | Impairment::Removed)) {
                self.replace(node).await?;
            }
        }
        self.site.impairments.fill(None);
        self.cure_workers().await?;
        self.release_garbage_collection().await
    }

    pub async fn cure_workers(&mut self) -> Result<()> {
        for number in WORKERS {
            self.sim.turn(number, Knobs::default()).await?;
        }
        self.has_troubled_workers = false;
        self.power_workers(Power::Running).await
    }

    async fn replace(&mut self, node: usize) -> Result<()> {
        self.site.wipe(node)?;
        self.volumes.remove(&node);
        self.site.nodes[node].start()?;
        if self.site.impairments[node] == Some(Impairment::Removed) {
            self.site.command(&format!("member add {}", self.site.at(node).peer)).await?;
        }
        Ok(())
    }

    async fn release_garbage_collection(&self) -> Result<()> {
        insist(Promise::Progress, async || {
            if self.site.try_command("gc list").await.map_err(|failed| failed.text)?["held"].is_null() {
                return Ok(());
            }
            self.site.follow_remedies().await?;
            Err("the remedies do not release garbage collection".to_owned())
        })
        .await
    }
}
