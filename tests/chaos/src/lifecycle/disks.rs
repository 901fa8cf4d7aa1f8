//! Lifecycle steps that corrupt a node's disk, or roll it back to an earlier copy.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Result, ensure};
use roost_state_machine::pb::sim::Power;

use super::checks::{EXIT_DISK, Promise, insist};
use super::clients::{read_keys, write_untracked};
use super::site::Impairment;
use super::world::World;
use crate::support::etcd::EtcdClient;

const COLD_KEYS: u8 = 8;
const CORRUPTIONS: [Corruption; 4] = [Corruption::Empty, Corruption::Truncate, Corruption::Remove, Corruption::FlipBit];
/// File name substrings that select what to corrupt. The empty pattern means the RocksDB WAL with the newest key.
const FILE_PATTERNS: [&str; 7] = ["", ".log", ".sst", "MANIFEST", "CURRENT", "OPTIONS", "synced.mark"];

#[derive(Clone, Copy)]
enum Corruption {
    Empty,
    Truncate,
    Remove,
    FlipBit,
}

impl Corruption {
    fn apply(self, file: &Path) -> Result<()> {
        let mut content = fs::read(file)?;
        let middle = content.len() / 2;
        match self {
            Corruption::Remove => return Ok(fs::remove_file(file)?),
            Corruption::Empty => content.clear(),
            Corruption::Truncate => content.truncate(middle),
            Corruption::FlipBit => content.iter_mut().skip(middle).take(1).for_each(|byte| *byte ^= 0x10),
        }
        Ok(fs::write(file, content)?)
    }
}

fn cold_value(number: u8) -> Vec<u8> {
    vec![number; 16 << 10]
}

pub fn copy_dir(from: &Path, to: &Path) -> Result<()> {
    fs::create_dir_all(to)?;
    let output = Command::new("cp").arg("--archive").arg(from.join(".")).arg(to).output()?;
    // The exit code is ignored, because a running cluster may delete files during the copy.
    ensure!(to.read_dir()?.next().is_some() || from.read_dir()?.next().is_none(), "cp failed: {output:?}");
    Ok(())
}

impl World<'_> {
    /// Whether the cluster can tolerate losing a node, and all nodes run a version that can replace itself.
    fn may_lose_disk(&self) -> bool {
        self.site.is_whole() && self.older.is_empty()
    }

    /// `variant` selects the kind of corruption, the kind of file, and the file.
    pub async fn corrupt_file(&mut self, node: usize, variant: usize) -> Result<()> {
        if !self.may_lose_disk() {
            return Ok(());
        }
        self.site.nodes[node].kill()?;
        let choice = variant / CORRUPTIONS.len();
        let files = self.matching_files(node, FILE_PATTERNS[choice % FILE_PATTERNS.len()])?;
        if let Some(file) = files.get(choice / FILE_PATTERNS.len() % files.len().max(1)) {
            CORRUPTIONS[variant % CORRUPTIONS.len()].apply(file)?;
        }
        self.expect_rejoin(node).await
    }

    fn matching_files(&self, node: usize, pattern: &str) -> Result<Vec<PathBuf>> {
        let data = self.site.nodes[node].data_dir();
        let mut files = vec![data.join("synced.mark")];
        files.extend(fs::read_dir(data.join("db"))?.flatten().map(|entry| entry.path()));
        files.sort();
        let newest = self.model.keys.last().map_or(&b"key/"[..], |key| key.as_bytes());
        let has_newest = |file: &PathBuf| {
            fs::read(file).is_ok_and(|bytes| bytes.windows(newest.len()).any(|window| window == newest))
        };
        let name_has =
            |file: &PathBuf, pattern| file.file_name().unwrap_or_default().to_string_lossy().contains(pattern);
        files.retain(|file| {
            if pattern.is_empty() { name_has(file, ".log") && has_newest(file) } else { name_has(file, pattern) }
        });
        Ok(files)
    }

    /// Starts the node, which must never serve wrong data and must become a voter again on its own.
    async fn expect_rejoin(&mut self, node: usize) -> Result<()> {
        self.site.nodes[node].start()?;
        self.check_keys_at(node).await?;
        self.put().await?;
        self.check_members().await
    }

    pub async fn hang_disk(&mut self, node: usize, as_leader: bool) -> Result<()> {
        if !self.site.is_whole() {
            return Ok(());
        }
        if as_leader {
            self.make_leader(node).await?;
        }
        self.site.nodes[node].hang_disk(true)?;
        self.site.impairments[node] = Some(Impairment::Down);
        self.expect_available().await?;
        self.put().await?;
        self.insert().await?;
        self.flush().await?;
        // The node may have exited on its own, or may be about to.
        self.site.nodes[node].kill()?;
        self.site.nodes[node].hang_disk(false)?;
        self.site.impairments[node] = None;
        self.expect_rejoin(node).await
    }

    pub async fn corrupt_reads(&mut self, node: usize, as_leader: bool, flip_bits: bool) -> Result<()> {
        if !self.may_lose_disk() {
            return Ok(());
        }
        let etcd = EtcdClient::new(&self.site.addrs(node).client);
        for number in 0..COLD_KEYS {
            let put = async || etcd.put(&format!("cold/{number}"), cold_value(number), 0).await;
            insist(Promise::Progress, async || put().await.map_err(|status| status.to_string())).await?;
        }
        // The restart flushes these keys to SST files, which are not cached.
        self.restart(node).await?;
        if as_leader {
            self.make_leader(node).await?;
        }
        let id = self.site.id_of(node).await?;
        self.site.nodes[node].corrupt_reads(flip_bits)?;
        if let Ok(found) = EtcdClient::new(&self.site.addrs(node).client).get_prefix("cold/").await {
            let is_intact = found.iter().map(|row| row.value.to_vec()).eq((0..COLD_KEYS).map(cold_value));
            Promise::Keys.require(is_intact, || format!("node {} serves damaged values", node + 1))?;
            self.site.nodes[node].kill()?;
            return self.expect_rejoin(node).await;
        }
        self.site.impairments[node] = Some(Impairment::Down);
        self.expect_available().await?;
        let has_new_id = async || self.site.id_of(node).await.is_ok_and(|new| new != id).then_some(());
        insist(Promise::SelfHealing, async || has_new_id().await.ok_or_else(|| format!("member {id} stays"))).await?;
        self.site.impairments[node] = None;
        self.check_running()?;
        self.expect_rejoin(node).await
    }

    pub async fn copy_volume(&mut self, node: usize) -> Result<()> {
        if !self.may_lose_disk() {
            return Ok(());
        }
        let name = self.model.next_name();
        let copy = self.home().join(format!("volume-{name}"));
        self.site.nodes[node].kill()?;
        copy_dir(&self.site.nodes[node].data_dir(), &copy)?;
        self.volume_copies.insert(node, copy);
        self.site.nodes[node].start()?;
        self.check_keys().await
    }

    fn restore_volume(&mut self, node: usize, copy: &Path) -> Result<()> {
        self.site.wipe(node)?;
        copy_dir(copy, &self.site.nodes[node].data_dir())
    }

    pub async fn roll_back_volume(&mut self, node: usize) -> Result<()> {
        let Some(copy) = self.volume_copies.get(&node).cloned().filter(|_| self.may_lose_disk()) else { return Ok(()) };
        // Let all nodes catch up: a rolled-back node voting with a lagging one loses writes (see `fork_history`).
        self.check_keys().await?;
        self.restore_volume(node, &copy)?;
        self.expect_rejoin(node).await
    }

    /// Lets a rolled-back node and a lagging node elect a leader, which Raft cannot prevent. The `survivor`, which has
    /// the lost writes, must exit and remain usable for a recovery.
    pub async fn fork_history(&mut self, survivor: usize, variant: usize) -> Result<()> {
        if !self.may_lose_disk() || self.site.nodes.len() > 3 {
            return Ok(());
        }
        let [rolled_back, lagging] = [1, 2].map(|offset| (survivor + offset) % 3);
        self.copy_volume(rolled_back).await?;
        self.make_leader(if variant % 3 == 1 { lagging } else { survivor }).await?;
        self.kill(lagging).await?;
        if variant % 3 == 2 {
            self.make_leader(rolled_back).await?;
            self.make_leader(survivor).await?;
        }
        self.put().await?;
        // That an entry is committed becomes durable only when a later entry is synced.
        insist(Promise::Progress, async || write_untracked(&self.site.addrs(survivor)).await).await?;
        self.set_worker_power(Power::Crashed).await?;
        self.site.kill_all()?;
        self.restore_volume(rolled_back, &self.volume_copies[&rolled_back].clone())?;
        for node in [rolled_back, lagging] {
            self.site.impairments[node] = Some(Impairment::ForeignDisk);
            self.site.nodes[node].start()?;
        }
        insist(Promise::Progress, async || read_keys(&self.site.addrs(lagging)).await).await?;
        self.site.impairments[survivor] = Some(Impairment::ForeignDisk);
        self.site.nodes[survivor].start()?;
        self.expect_exit(survivor, EXIT_DISK, Promise::Keys).await?;
        self.recover_stopped(survivor).await
    }
}
