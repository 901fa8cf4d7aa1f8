//! The steps that harm the disk of a node, or bring an earlier copy of it back.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Result, ensure};
use roost_core::pb::sim::Power;

use super::checks::{EXIT_DISK, Promise, insist};
use super::clients::{read_keys, write_aside};
use super::site::Impairment;
use super::world::World;
use crate::support::etcd::EtcdClient;

const COLD_KEYS: u8 = 8;
const HARMS: [Harm; 4] = [Harm::Empty, Harm::Cut, Harm::Remove, Harm::Flip];
/// Parts of the names of the files that matter. The first stands for the log with the newest key.
const FILES: [&str; 7] = ["", ".log", ".sst", "MANIFEST", "CURRENT", "OPTIONS", "synced.mark"];

#[derive(Clone, Copy)]
enum Harm {
    Empty,
    Cut,
    Remove,
    Flip,
}

impl Harm {
    fn apply(self, file: &Path) -> Result<()> {
        let mut content = fs::read(file)?;
        let middle = content.len() / 2;
        match self {
            Harm::Remove => return Ok(fs::remove_file(file)?),
            Harm::Empty => content.clear(),
            Harm::Cut => content.truncate(middle),
            Harm::Flip => content.iter_mut().skip(middle).take(1).for_each(|byte| *byte ^= 0x10),
        }
        Ok(fs::write(file, content)?)
    }
}

fn cold_value(number: u8) -> Vec<u8> {
    vec![number; 16 << 10]
}

pub fn copy_folder(from: &Path, to: &Path) -> Result<()> {
    fs::create_dir_all(to)?;
    let copied = Command::new("cp").arg("--archive").arg(from.join(".")).arg(to).output()?;
    // Files of a running cluster may go while they are copied.
    ensure!(to.read_dir()?.next().is_some() || from.read_dir()?.next().is_none(), "cp failed: {copied:?}");
    Ok(())
}

impl World<'_> {
    /// Whether the cluster can do without this node, and all nodes know how to replace themselves.
    fn may_lose_disk(&self) -> bool {
        self.site.is_whole() && self.older.is_empty()
    }

    /// The variant chooses the harm, then the kind of file, and then the file.
    pub async fn damage(&mut self, node: usize, variant: usize) -> Result<()> {
        if !self.may_lose_disk() {
            return Ok(());
        }
        self.site.nodes[node].kill()?;
        let choice = variant / HARMS.len();
        let files = self.files_like(node, FILES[choice % FILES.len()])?;
        if let Some(file) = files.get(choice / FILES.len() % files.len().max(1)) {
            HARMS[variant % HARMS.len()].apply(file)?;
        }
        self.return_from_harm(node).await
    }

    fn files_like(&self, node: usize, part: &str) -> Result<Vec<PathBuf>> {
        let data = self.site.nodes[node].data_dir();
        let mut files = vec![data.join("synced.mark")];
        files.extend(fs::read_dir(data.join("db"))?.flatten().map(|entry| entry.path()));
        files.sort();
        let newest = self.model.keys.last().map_or(&b"key/"[..], |key| key.as_bytes());
        let has_newest =
            |file: &PathBuf| fs::read(file).is_ok_and(|all| all.windows(newest.len()).any(|at| at == newest));
        let is_named = |file: &PathBuf, part| file.file_name().unwrap_or_default().to_string_lossy().contains(part);
        files.retain(
            |file| if part.is_empty() { is_named(file, ".log") && has_newest(file) } else { is_named(file, part) },
        );
        Ok(files)
    }

    /// The node must give no wrong answer, and must become a voter again by itself.
    async fn return_from_harm(&mut self, node: usize) -> Result<()> {
        self.site.nodes[node].start()?;
        self.check_keys_at(node).await?;
        self.put().await?;
        self.check_members().await
    }

    pub async fn hang_disk(&mut self, node: usize, leads: bool) -> Result<()> {
        if !self.site.is_whole() {
            return Ok(());
        }
        if leads {
            self.lead(node).await?;
        }
        self.site.nodes[node].hang_disk(true)?;
        self.site.impairments[node] = Some(Impairment::Down);
        self.expect_service().await?;
        self.put().await?;
        self.insert().await?;
        self.flush().await?;
        // The node may have ended itself, or may be about to.
        self.site.nodes[node].kill()?;
        self.site.nodes[node].hang_disk(false)?;
        self.site.impairments[node] = None;
        self.return_from_harm(node).await
    }

    pub async fn spoil_reads(&mut self, node: usize, leads: bool, flips: bool) -> Result<()> {
        if !self.may_lose_disk() {
            return Ok(());
        }
        let etcd = EtcdClient::new(&self.site.at(node).client);
        for number in 0..COLD_KEYS {
            let put = async || etcd.put(&format!("cold/{number}"), cold_value(number), 0).await;
            insist(Promise::Progress, async || put().await.map_err(|status| status.to_string())).await?;
        }
        // The start writes these keys into tables, which no cache has.
        self.restart(node).await?;
        if leads {
            self.lead(node).await?;
        }
        let id = self.site.id_of(node).await?;
        self.site.nodes[node].spoil_reads(flips)?;
        if let Ok(found) = EtcdClient::new(&self.site.at(node).client).get_prefix("cold/").await {
            let is_intact = found.iter().map(|row| row.value.to_vec()).eq((0..COLD_KEYS).map(cold_value));
            Promise::Keys.require(is_intact, || format!("node {} serves damaged values", node + 1))?;
            self.site.nodes[node].kill()?;
            return self.return_from_harm(node).await;
        }
        self.site.impairments[node] = Some(Impairment::Down);
        self.expect_service().await?;
        let has_new_id = async || self.site.id_of(node).await.is_ok_and(|new| new != id).then_some(());
        insist(Promise::Healing, async || has_new_id().await.ok_or_else(|| format!("member {id} stays"))).await?;
        self.site.impairments[node] = None;
        self.check_running()?;
        self.return_from_harm(node).await
    }

    pub async fn copy_volume(&mut self, node: usize) -> Result<()> {
        if !self.may_lose_disk() {
            return Ok(());
        }
        let name = self.model.name();
        let copy = self.home().join(format!("volume-{name}"));
        self.site.nodes[node].kill()?;
        copy_folder(&self.site.nodes[node].data_dir(), &copy)?;
        self.volumes.insert(node, copy);
        self.site.nodes[node].start()?;
        self.check_keys().await
    }

    fn put_volume_back(&mut self, node: usize, copy: &Path) -> Result<()> {
        self.site.wipe(node)?;
        copy_folder(copy, &self.site.nodes[node].data_dir())
    }

    pub async fn roll_back(&mut self, node: usize) -> Result<()> {
        let Some(copy) = self.volumes.get(&node).cloned().filter(|_| self.may_lose_disk()) else { return Ok(()) };
        // A copy that votes beside a node that is behind loses writes. `fork` does that on purpose.
        self.check_keys().await?;
        self.put_volume_back(node, &copy)?;
        self.return_from_harm(node).await
    }

    /// No Raft can prevent the election. But the node that has the writes must stop, and stay fit for a recovery.
    pub async fn fork(&mut self, keeper: usize, variant: usize) -> Result<()> {
        if !self.may_lose_disk() || self.site.nodes.len() > 3 {
            return Ok(());
        }
        let [rolled_back, behind] = [1, 2].map(|offset| (keeper + offset) % 3);
        self.copy_volume(rolled_back).await?;
        self.lead(if variant % 3 == 1 { behind } else { keeper }).await?;
        self.kill(behind).await?;
        if variant % 3 == 2 {
            self.lead(rolled_back).await?;
            self.lead(keeper).await?;
        }
        self.put().await?;
        // A disk learns that an entry was committed with the sync of a later one.
        insist(Promise::Progress, async || write_aside(&self.site.at(keeper)).await).await?;
        self.power_workers(Power::Crashed).await?;
        self.site.kill_all()?;
        self.put_volume_back(rolled_back, &self.volumes[&rolled_back].clone())?;
        for node in [rolled_back, behind] {
            self.site.impairments[node] = Some(Impairment::Foreign);
            self.site.nodes[node].start()?;
        }
        insist(Promise::Progress, async || read_keys(&self.site.at(behind)).await).await?;
        self.site.impairments[keeper] = Some(Impairment::Foreign);
        self.site.nodes[keeper].start()?;
        self.expect_exit(keeper, EXIT_DISK, Promise::Keys).await?;
        self.recover_stopped(keeper).await
    }
}
