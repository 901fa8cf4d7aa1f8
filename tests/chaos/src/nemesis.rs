//! Injects faults into the cluster, like Jepsen's nemesis. A fault may stay active until [`Cluster::heal`] is called.

mod members;
mod snapshot;
mod upgrade;

use std::fs::File;
use std::io::Write;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use rand::RngExt;
use rand::rngs::StdRng;
use tokio::time::{Instant, sleep};

use crate::cluster::{
    Cluster, FORWARDED_COUNT, HIDDEN_PAUSE_SLOT, SESSION_TTL, SMALL_DISK_SLOT, STREAMING_COUNT, WORKER_COUNT,
};
use crate::fault::{Fault, Outage, Target, WorkerFault};
use crate::proxy::LinkRule;
use crate::workload::Workload;

/// How long to wait for a leader, before a fault that needs one.
const LEADER_TIMEOUT: Duration = Duration::from_secs(20);
/// Shorter than the lease that a follower grants: 500 ms.
const WITHIN_LEASE: Duration = Duration::from_millis(100);
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(30);
const REPLACE_TIMEOUT: Duration = Duration::from_secs(60);
const CUT: LinkRule = LinkRule {
    cut: true,
    refuse: false,
    delay: (Duration::ZERO, Duration::ZERO),
    loss_per_mille: 0,
    bytes_per_second: None,
};
/// The free space watermark. A partial fill leaves half of this free.
const WATERMARK_BYTES: u64 = 16 << 20;
/// The delay between calling a suspended node and resuming it, so that the requests reach its sockets first.
const RESUME_DELAY: Duration = Duration::from_millis(100);
/// How long after resuming a node first hears from its peers. A leader trusts its lease a little longer.
const RETRANSMIT_DELAY: Duration = Duration::from_millis(300);

pub struct Nemesis<'a> {
    pub cluster: &'a mut Cluster,
    pub workload: &'a Workload,
    pub rng: &'a mut StdRng,
    /// Whether nodes are allowed to exit, as they should on a full disk.
    pub may_exit: bool,
}

impl Nemesis<'_> {
    /// Injects `fault` and holds it for a random duration.
    pub async fn run(&mut self, fault: &Fault) -> Result<()> {
        let duration = Fault::random_duration(self.rng);
        self.inject(fault, duration).await
    }

    /// Injects `fault` without waiting.
    pub async fn start(&mut self, fault: &Fault) -> Result<()> {
        self.inject(fault, Duration::ZERO).await
    }

    async fn inject(&mut self, fault: &Fault, duration: Duration) -> Result<()> {
        match fault {
            Fault::Kill(target) => {
                for slot in self.victims(*target).await? {
                    self.cluster.node(slot)?.kill()?;
                }
                sleep(duration).await;
            }
            Fault::PowerLoss { target, torn } => {
                let victims = self.victims(*target).await?;
                // All at once, so that no other node acknowledges anything that relies on a killed one.
                for slot in &victims {
                    self.cluster.node(*slot)?.kill()?;
                }
                for slot in victims {
                    self.cluster.node(slot)?.lose_power(*torn)?;
                }
                sleep(duration / 3).await;
            }
            Fault::RestartWithinLease => self.restart_within_lease().await?,
            Fault::Pause(target, pause) => {
                for slot in self.victims(*target).await? {
                    self.cluster.node(slot)?.pause()?;
                }
                sleep(*pause).await;
            }
            Fault::Suspend { hidden, duration: pause } => self.suspend(*hidden, *pause).await?,
            Fault::Partition { target, refused } => {
                self.isolate(*target, LinkRule { refuse: *refused, ..CUT }, true, true).await?;
                sleep(duration).await;
            }
            Fault::OneWay { target, outbound } => {
                self.isolate(*target, CUT, *outbound, !*outbound).await?;
                sleep(duration).await;
            }
            Fault::Bridge => {
                let slots = self.cluster.slots();
                let leader = self.cluster.wait_for_leader(LEADER_TIMEOUT).await?;
                let other = self.random_other(leader)?;
                // Cut either a link of the leader, or the link between the two followers.
                let (from, other) = match slots.iter().find(|slot| **slot != leader && **slot != other) {
                    Some(third) if self.rng.random() => (*third, other),
                    _ => (leader, other),
                };
                self.cluster.links.set_both(from, other, CUT);
                sleep(duration).await;
            }
            Fault::Delay(delay) => {
                self.degrade_all_links(LinkRule { delay: (*delay / 10, *delay), ..LinkRule::default() }, duration).await
            }
            Fault::PacketLoss(rate) => {
                self.degrade_all_links(LinkRule { loss_per_mille: *rate, ..LinkRule::default() }, duration).await
            }
            Fault::SlowLinks(rate) => {
                self.degrade_all_links(LinkRule { bytes_per_second: Some(*rate), ..LinkRule::default() }, duration)
                    .await;
            }
            Fault::Resets => self.reset_connections(duration).await,
            Fault::FullDisk { entirely } => self.fill_disk(*entirely, duration).await?,
            Fault::SlowSync(target, delay) => {
                for slot in self.victims(*target).await? {
                    self.cluster.node(slot)?.slow_sync(i64::try_from(delay.as_micros())?)?;
                }
                sleep(duration).await;
            }
            Fault::ClockStep(target, ms) => {
                for slot in self.victims(*target).await? {
                    self.cluster.node(slot)?.step_clock(*ms)?;
                }
                sleep(duration).await;
            }
            Fault::ClockDrift(target, ppm) => {
                for slot in self.victims(*target).await? {
                    self.cluster.node(slot)?.drift_clock(*ppm)?;
                }
                // Long enough for the clock skew to exceed an election timeout.
                sleep(duration * 2).await;
            }
            Fault::TransferLeader => {
                for _ in 0..3 {
                    let to = self.random_other(self.cluster.wait_for_leader(LEADER_TIMEOUT).await?)?;
                    self.cluster.transfer_leader(to).await?;
                    sleep(duration / 8).await;
                }
            }
            Fault::Replace { target, killed } => {
                let Some(slot) = self.victims(*target).await?.first().copied() else { return Ok(()) };
                if *killed {
                    self.cluster.node(slot)?.kill()?;
                }
                self.cluster.replace_node(slot, REPLACE_TIMEOUT).await?;
                self.workload.set_active_slots(self.cluster.slots());
            }
            Fault::RollingRestart => self.rolling_restart().await?,
            Fault::KillDuringSnapshot => self.kill_during_snapshot().await?,
            Fault::SnapshotUnderLoad => self.snapshot_under_load().await?,
            Fault::MembershipChange { replace } => self.change_membership(*replace).await?,
            Fault::Upgrade(stage) => self.upgrade(*stage).await?,
            Fault::Worker(kind) => {
                self.inject_worker_fault(*kind).await?;
                self.hold_worker_fault(*kind, duration).await;
            }
            Fault::Combined(kind, outage) => {
                self.inject_worker_fault(*kind).await?;
                // The outage starts before the session expires, during channel reassignment, or after it.
                sleep(SESSION_TTL.mul_f64(self.rng.random_range(0.0..2.0))).await;
                let victims = match outage {
                    Outage::Leader => self.victims(Target::Leader).await?,
                    Outage::All => self.cluster.slots(),
                };
                for slot in victims {
                    self.cluster.node(slot)?.kill()?;
                }
                self.hold_worker_fault(*kind, duration).await;
            }
        }
        Ok(())
    }

    /// Applies the fault to one streaming node, and sometimes to another node.
    async fn inject_worker_fault(&mut self, fault: WorkerFault) -> Result<()> {
        let first = self
            .rng
            .random_range(1..=if fault == WorkerFault::KillForwarder { FORWARDED_COUNT } else { STREAMING_COUNT });
        let second = self.rng.random_range(1..=WORKER_COUNT);
        self.cluster.inject_worker_fault(first, fault).await?;
        if second != first {
            self.cluster.inject_worker_fault(second, fault).await?;
        }
        Ok(())
    }

    async fn hold_worker_fault(&mut self, inject_worker_fault: WorkerFault, duration: Duration) {
        // These faults must outlast the session TTL, and any wrong move by a busy leader. Background faults do not
        // wait.
        let extra =
            if matches!(inject_worker_fault, WorkerFault::Pause | WorkerFault::KillForwarder) && !duration.is_zero() {
                SESSION_TTL
            } else {
                Duration::ZERO
            };
        sleep(duration + extra).await;
    }

    /// Returns the slots that a fault affects.
    async fn victims(&mut self, target: Target) -> Result<Vec<usize>> {
        if target == Target::All {
            return Ok(self.cluster.slots());
        }
        let leader = self.cluster.wait_for_leader(LEADER_TIMEOUT).await?;
        let follower = self.random_other(leader)?;
        Ok(match target {
            Target::Leader => vec![leader],
            Target::Follower => vec![follower],
            Target::Majority | Target::All => vec![leader, follower],
        })
    }

    fn random_other(&mut self, slot: usize) -> Result<usize> {
        let others: Vec<usize> = self.cluster.slots().into_iter().filter(|other| *other != slot).collect();
        if others.is_empty() {
            bail!("there is only one node");
        }
        Ok(others[self.rng.random_range(0..others.len())])
    }

    async fn isolate(&mut self, target: Target, rule: LinkRule, outbound: bool, inbound: bool) -> Result<()> {
        let victims = self.victims(target).await?;
        self.cut_off(&victims, rule, outbound, inbound);
        Ok(())
    }

    /// Applies a rule to the outbound or inbound links between these slots and all others.
    fn cut_off(&self, slots: &[usize], rule: LinkRule, outbound: bool, inbound: bool) {
        for from in slots {
            for other in self.cluster.slots().into_iter().filter(|other| !slots.contains(other)) {
                if outbound {
                    self.cluster.links.set(*from, other, rule);
                }
                if inbound {
                    self.cluster.links.set(other, *from, rule);
                }
            }
        }
    }

    async fn degrade_all_links(&mut self, rule: LinkRule, duration: Duration) {
        for from in self.cluster.slots() {
            for other in self.cluster.slots() {
                self.cluster.links.set(from, other, rule);
            }
        }
        sleep(duration).await;
    }

    async fn reset_connections(&mut self, duration: Duration) {
        let deadline = Instant::now() + duration;
        while Instant::now() < deadline {
            let slots = self.cluster.slots();
            let from = slots[self.rng.random_range(0..slots.len())];
            for to in slots {
                self.cluster.links.reset(from, to);
            }
            sleep(Duration::from_millis(self.rng.random_range(15..120))).await;
        }
    }

    async fn restart_within_lease(&mut self) -> Result<()> {
        let leader = self.cluster.wait_for_leader(LEADER_TIMEOUT).await?;
        let voter = self.random_other(leader)?;
        self.isolate(Target::Leader, CUT, true, true).await?;
        sleep(WITHIN_LEASE.mul_f64(self.rng.random())).await;
        let node = self.cluster.node(voter)?;
        node.kill()?;
        node.start()?;
        // Long enough for the other two to elect a leader, while the old one gets requests.
        sleep(Duration::from_millis(2500)).await;
        Ok(())
    }

    /// Suspends the leader's machine, then sends it requests that it must not serve from its stale state when it
    /// resumes.
    async fn suspend(&mut self, hidden: bool, pause: Duration) -> Result<()> {
        let candidate = self.cluster.slots().into_iter().find(|slot| (*slot == HIDDEN_PAUSE_SLOT) == hidden);
        let slot = candidate.context("no such machine")?;
        let deadline = Instant::now() + LEADER_TIMEOUT;
        while self.cluster.wait_for_leader(LEADER_TIMEOUT).await? != slot {
            if Instant::now() > deadline {
                bail!("node {} did not take over", self.cluster.node(slot)?.id);
            }
            self.cluster.transfer_leader(slot).await?;
        }
        self.cluster.node(slot)?.suspend()?;
        // A suspended machine acknowledges nothing, and TCP retransmits at ever longer intervals.
        self.cut_off(&[slot], CUT, false, true);
        sleep(pause).await;
        let probes = self.workload.probe(slot);
        sleep(RESUME_DELAY).await;
        self.cluster.node(slot)?.resume()?;
        sleep(RETRANSMIT_DELAY).await;
        self.cut_off(&[slot], LinkRule::default(), false, true);
        probes.join_all().await;
        Ok(())
    }

    async fn rolling_restart(&mut self) -> Result<()> {
        for slot in self.cluster.slots() {
            self.restart(slot, None).await?;
        }
        Ok(())
    }

    /// Stops a node gracefully and starts it again, with `program` if it is given.
    async fn restart(&mut self, slot: usize, program: Option<&Path>) -> Result<()> {
        let node = self.cluster.node(slot)?;
        node.terminate()?;
        let deadline = Instant::now() + SHUTDOWN_TIMEOUT;
        while node.is_running()? {
            if Instant::now() > deadline {
                bail!("node {} did not stop within {SHUTDOWN_TIMEOUT:?}", node.id);
            }
            sleep(Duration::from_millis(20)).await;
        }
        node.kill()?;
        if let Some(program) = program {
            node.roostd = program.to_owned();
        }
        node.start()?;
        self.cluster.wait_for_leader(LEADER_TIMEOUT).await?;
        Ok(())
    }

    async fn fill_disk(&mut self, entirely: bool, duration: Duration) -> Result<()> {
        self.may_exit = entirely;
        let filler = self.cluster.small_disk().join("filler");
        fill(&filler, if entirely { 0 } else { WATERMARK_BYTES / 2 })?;
        sleep(duration + Duration::from_secs(2)).await;
        if entirely {
            // RocksDB's WAL is preallocated, so a running node may be unaffected. A starting node needs new files.
            let node = self.cluster.node(SMALL_DISK_SLOT)?;
            node.kill()?;
            node.start()?;
            sleep(Duration::from_secs(1)).await;
        }
        std::fs::remove_file(&filler).context("emptying the disk")?;
        Ok(())
    }
}

/// Writes until only `free_bytes` bytes are free.
fn fill(path: &Path, free_bytes: u64) -> Result<()> {
    let mut file = File::create(path)?;
    let chunk = vec![0xff; 64 << 10];
    while file.write_all(&chunk).is_ok() {}
    let length = file.metadata()?.len();
    Ok(file.set_len(length.saturating_sub(free_bytes))?)
}
