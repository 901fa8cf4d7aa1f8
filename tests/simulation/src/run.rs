//! One simulation run: starts a cluster and its clients, injects faults one after another, and runs the checks after
//! each healing and at the end. The seed determines everything.
//!
//! turmoil does not retransmit lost segments. A connection across a healed partition therefore stays dead until its
//! keep-alive fails. The faults that hold messages back simulate late delivery.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, UNIX_EPOCH};

use rand::rngs::SmallRng;
use rand::seq::IteratorRandom;
use rand::{RngExt, SeedableRng};
use roost_chaos::check::hash::{self, StateHashes};
use roost_chaos::history::{Checker, Violation};
use turmoil::Sim;

use crate::fault::{CrashKind, Fault, Target};
use crate::node::{self, AdminCommand, EPOCH_MS, NodeSlot};
use crate::trace::Trace;
use crate::verify;
use crate::workload::{self, LoadContext};

/// The longest sync of a disk that is not slow, in microseconds.
pub const SYNC_US: u64 = 3_000;
const SLOW_SYNC_US: u64 = 400_000;
const SLOTS: u64 = 3;
/// Number of hosts for the clients.
const CLIENT_HOSTS: usize = 2;
const TICK: Duration = Duration::from_millis(1);
/// Time limit from healing until a new write is readable on every node.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(20);
/// Time limit from the end of the workload until all nodes have the same state.
const CONVERGE_TIMEOUT: Duration = Duration::from_secs(10);
const FAULT_MS: (u64, u64) = (50, 3000);
const QUIET_MS: (u64, u64) = (50, 1200);
/// Long enough to write a megabyte of Raft log, which is one purge batch.
const LAG_DURATION: Duration = Duration::from_millis(3000);

#[derive(Clone)]
pub struct RunPlan {
    pub seed: u64,
    pub faults: u64,
    pub trace: Trace,
    /// Directory for the nodes' files.
    pub dir: PathBuf,
}

pub struct RunOutcome {
    pub violations: Vec<Violation>,
    pub faults: Vec<String>,
    pub answered: u64,
    pub open: u64,
    pub undecided: u64,
    /// Number of installed snapshots.
    pub snapshots: u64,
    pub slowest_recovery: Duration,
    /// In virtual time.
    pub elapsed: Duration,
    pub trace: blake3::Hash,
}

struct Run {
    sim: Sim<'static>,
    slots: Vec<Arc<NodeSlot>>,
    ctx: Arc<LoadContext>,
    trace: Trace,
    rng: SmallRng,
    down: BTreeMap<usize, CrashKind>,
    faults: Vec<String>,
    /// The state hashes of each node by index, over all restarts.
    hashes: BTreeMap<String, StateHashes>,
    violations: Vec<Violation>,
    slowest_recovery: Duration,
    /// The longest delivery time of a message while links are not slow.
    latency: Duration,
}

/// Runs a plan on the current thread.
pub fn run(plan: &RunPlan) -> anyhow::Result<RunOutcome> {
    let RunPlan { seed, faults, trace, dir } = plan.clone();
    roost_raft::random::seed(seed);
    let mut rng = SmallRng::seed_from_u64(seed);
    let latency = Duration::from_millis(rng.random_range(2..=20));
    let sim = turmoil::Builder::new()
        .rng_seed(seed)
        .epoch(UNIX_EPOCH + Duration::from_millis(EPOCH_MS))
        .tick_duration(TICK)
        .simulation_duration(Duration::MAX)
        .min_message_latency(TICK)
        .max_message_latency(latency)
        .tcp_capacity(4096)
        .enable_random_order()
        .build();
    let slots = node::create_slots(SLOTS, &dir, seed, &trace);
    let ctx = LoadContext::new(seed, slots.iter().map(|slot| slot.name.clone()).collect(), trace.clone());
    let mut run = Run {
        sim,
        slots,
        ctx,
        trace,
        rng,
        down: BTreeMap::new(),
        faults: Vec::new(),
        hashes: BTreeMap::new(),
        violations: Vec::new(),
        slowest_recovery: Duration::ZERO,
        latency,
    };
    run.add_hosts();
    run.run_faults(faults)?;
    Ok(run.into_outcome())
}

impl Run {
    fn add_hosts(&mut self) {
        let all: Vec<_> = self.slots.iter().map(Arc::downgrade).collect();
        for slot in &self.slots {
            let slot = slot.clone();
            let all = all.clone();
            self.sim.host(slot.name.clone(), move || node::run(slot.clone(), all.clone()));
        }
        let mut hosts: Vec<Vec<workload::ClientTask>> = (0..CLIENT_HOSTS).map(|_| Vec::new()).collect();
        for (number, task) in workload::clients(&self.ctx).into_iter().enumerate() {
            hosts[number % CLIENT_HOSTS].push(task);
        }
        for (number, tasks) in hosts.into_iter().enumerate() {
            self.sim.client(format!("clients{number}"), async move {
                futures::future::join_all(tasks).await;
                Ok(())
            });
        }
    }

    fn run_faults(&mut self, faults: u64) -> anyhow::Result<()> {
        self.check_recovery("the start")?;
        for _ in 0..faults {
            if !self.violations.is_empty() {
                return Ok(());
            }
            self.advance_random(QUIET_MS)?;
            // Sometimes two faults at once.
            let count = if self.rng.random_bool(0.3) { 2 } else { 1 };
            for _ in 0..count {
                let fault = Fault::random(&mut self.rng, self.slots.len());
                self.inject(fault)?;
            }
            let names = self.faults.split_off(self.faults.len() - count).join(" and ");
            self.faults.push(names.clone());
            self.heal();
            self.check_recovery(&names)?;
        }
        self.ctx.stop.store(true, Ordering::Relaxed);
        self.check_convergence()
    }

    fn trace_event(&self, message: &str) {
        self.trace.set_now(self.sim.elapsed());
        self.trace.record(format_args!("{message}"));
    }

    /// Advances everything by one tick. Returns whether all clients have ended.
    fn step(&mut self) -> anyhow::Result<bool> {
        self.trace.set_now(self.sim.elapsed());
        let is_finished = self.sim.step().map_err(|error| anyhow::anyhow!("the simulation broke: {error}"))?;
        for slot in &self.slots {
            if let Some(reason) = slot.take_failure() {
                let message = format!("{} ended by itself: {reason}", slot.name);
                self.violations.push(Checker::Liveness.violation(message));
            }
        }
        Ok(is_finished)
    }

    fn advance(&mut self, time: Duration) -> anyhow::Result<()> {
        let deadline = self.sim.elapsed() + time;
        while self.sim.elapsed() < deadline {
            self.step()?;
        }
        Ok(())
    }

    fn advance_random(&mut self, (min, max): (u64, u64)) -> anyhow::Result<()> {
        let time = Duration::from_millis(self.rng.random_range(min..=max));
        self.advance(time)
    }

    /// Returns the target's slot. `Leader` means the leader with the highest term, or a random node if there is none.
    fn resolve(&mut self, target: Target) -> usize {
        let slot = match target {
            Target::Place(slot) => Some(slot),
            Target::Leader => {
                let leader_term = |(number, slot): (usize, &Arc<NodeSlot>)| {
                    let leadership = *slot.host()?.leadership().borrow();
                    leadership.is_self.then_some((leadership.term, number))
                };
                self.slots.iter().enumerate().filter_map(leader_term).max().map(|(_, number)| number)
            }
        };
        slot.unwrap_or_else(|| self.rng.random_range(0..self.slots.len()))
    }

    fn others(&self, slot: usize) -> Vec<usize> {
        (0..self.slots.len()).filter(|other| *other != slot).collect()
    }

    fn name(&self, slot: usize) -> String {
        self.slots[slot].name.clone()
    }

    fn other_hosts(&self, slot: usize) -> Vec<String> {
        let clients = (0..CLIENT_HOSTS).map(|number| format!("clients{number}"));
        self.others(slot).into_iter().map(|other| self.name(other)).chain(clients).collect()
    }

    fn inject(&mut self, fault: Fault) -> anyhow::Result<()> {
        self.faults.push(fault.to_string());
        self.trace_event(&format!("fault: {fault}"));
        match fault {
            Fault::One(kind, target) => {
                let slot = self.resolve(target);
                self.crash(slot, kind);
            }
            Fault::Two(kind, target) => {
                let first = self.resolve(target);
                let others = self.others(first);
                let second = others.into_iter().choose(&mut self.rng).unwrap_or(first);
                self.crash(first, kind);
                self.advance_random((0, 200))?;
                self.crash(second, kind);
            }
            Fault::All(kind) => (0..self.slots.len()).for_each(|slot| self.crash(slot, kind)),
            Fault::PowerFailsAt(operations, target) => {
                let slot = self.resolve(target);
                self.slots[slot].disk.fail_after(operations);
                let deadline = self.sim.elapsed() + Duration::from_secs(2);
                while self.slots[slot].disk.has_power() && self.sim.elapsed() < deadline {
                    self.step()?;
                }
                self.crash(slot, CrashKind::PowerLoss);
            }
            Fault::Isolated(target) => {
                let slot = self.resolve(target);
                for other in self.other_hosts(slot) {
                    self.sim.partition(self.name(slot), other);
                }
            }
            Fault::CutFromNodes(target) => {
                let slot = self.resolve(target);
                for other in self.others(slot) {
                    self.sim.partition(self.name(slot), self.name(other));
                }
            }
            Fault::Mute(target) | Fault::Deaf(target) => {
                let slot = self.resolve(target);
                for other in self.others(slot) {
                    let host = self.name(slot);
                    let other = self.name(other);
                    let outbound = matches!(fault, Fault::Mute(_));
                    let (from, to) = if outbound { (host, other) } else { (other, host) };
                    self.sim.partition_oneway(from, to);
                }
            }
            Fault::Bridge(target) => {
                let slot = self.resolve(target);
                let others = self.others(slot);
                self.sim.partition(self.name(others[0]), self.name(others[1]));
            }
            Fault::Held(target) => {
                let slot = self.resolve(target);
                for other in self.others(slot) {
                    self.sim.hold(self.name(slot), self.name(other));
                }
            }
            Fault::SlowLinks => {
                let latency = Duration::from_millis(self.rng.random_range(50..400));
                for (host, other) in self.links() {
                    self.sim.set_link_max_message_latency(host, other, latency);
                }
            }
            Fault::SlowDisk(target) => {
                let slot = self.resolve(target);
                self.slots[slot].sync_us.store(SLOW_SYNC_US, Ordering::Relaxed);
            }
            Fault::ClockStep(target, ms) => {
                let slot = self.resolve(target);
                self.slots[slot].skew_ms.fetch_add(ms, Ordering::Relaxed);
            }
            Fault::Transfer => {
                let slot = self.resolve(Target::Leader);
                self.slots[slot].send_command(AdminCommand::TransferLeadership);
            }
            Fault::VoterRestarted => self.restart_voter_of_cut_leader()?,
            Fault::Lagging(target) => self.force_snapshot(target)?,
        }
        self.advance_random(FAULT_MS)
    }

    fn restart_voter_of_cut_leader(&mut self) -> anyhow::Result<()> {
        let leader = self.resolve(Target::Leader);
        let others = self.others(leader);
        for other in &others {
            self.sim.partition(self.name(leader), self.name(*other));
        }
        if let Some(voter) = others.into_iter().choose(&mut self.rng) {
            self.crash(voter, CrashKind::PowerLoss);
            self.advance_random((1, 100))?;
            self.start(voter);
        }
        Ok(())
    }

    fn force_snapshot(&mut self, target: Target) -> anyhow::Result<()> {
        let slot = self.resolve(target);
        self.ctx.bulk.store(true, Ordering::Relaxed);
        for other in self.others(slot) {
            self.sim.partition(self.name(slot), self.name(other));
        }
        self.advance(LAG_DURATION)?;
        for other in self.others(slot) {
            self.slots[other].send_command(AdminCommand::BuildSnapshot);
        }
        // Housekeeping purges the Raft log every second.
        self.advance(Duration::from_millis(1500))?;
        for other in self.others(slot) {
            self.sim.release(self.name(slot), self.name(other));
        }
        self.ctx.bulk.store(false, Ordering::Relaxed);
        Ok(())
    }

    /// Does nothing if the node is already down.
    fn crash(&mut self, slot: usize, kind: CrashKind) {
        if self.down.contains_key(&slot) {
            return;
        }
        self.record_hashes();
        self.trace_event(&format!("{} ends: {kind:?}", self.name(slot)));
        if kind == CrashKind::PowerLoss {
            // Its peers are not notified.
            for other in self.other_hosts(slot) {
                self.sim.partition(self.name(slot), other);
            }
        }
        self.sim.crash(self.name(slot));
        if kind == CrashKind::PowerLoss {
            self.slots[slot].disk.lose_power(&mut self.rng);
        }
        self.down.insert(slot, kind);
    }

    fn start(&mut self, slot: usize) {
        let Some(kind) = self.down.remove(&slot) else { return };
        if kind == CrashKind::PowerLoss {
            for other in self.other_hosts(slot) {
                self.sim.release(self.name(slot), other);
            }
        }
        self.slots[slot].disk.restore_power();
        self.trace.set_now(self.sim.elapsed());
        self.sim.bounce(self.name(slot));
    }

    /// Returns every link between two hosts.
    fn links(&self) -> Vec<(String, String)> {
        let mut links = BTreeSet::new();
        for slot in 0..self.slots.len() {
            for other in self.other_hosts(slot) {
                let host = self.name(slot);
                links.insert(if host < other { (host, other) } else { (other, host) });
            }
        }
        links.into_iter().collect()
    }

    fn heal(&mut self) {
        let down: Vec<usize> = self.down.keys().copied().collect();
        for slot in down {
            self.start(slot);
        }
        for (host, other) in self.links() {
            // Held messages are delivered now.
            self.sim.release(host.clone(), other.clone());
            self.sim.set_link_max_message_latency(host, other, self.latency);
        }
        for slot in &self.slots {
            slot.sync_us.store(SYNC_US, Ordering::Relaxed);
        }
        self.trace_event("healed");
    }

    /// Checks that the healed cluster accepts a write, that every node serves it, and that the state hashes match at
    /// common indexes.
    fn check_recovery(&mut self, after: &str) -> anyhow::Result<()> {
        let started = self.sim.elapsed();
        let probe_id = self.ctx.probes_requested.fetch_add(1, Ordering::Relaxed) + 1;
        while self.ctx.probes_passed.load(Ordering::Relaxed) < probe_id && self.violations.is_empty() {
            self.step()?;
            if self.sim.elapsed() - started > RECOVERY_TIMEOUT {
                let states: Vec<_> =
                    self.slots.iter().filter_map(|slot| slot.host()).map(|host| format_status(&host)).collect();
                let message = format!("not alive {RECOVERY_TIMEOUT:?} after {after}; nodes: {states:?}");
                self.violations.push(Checker::Liveness.violation(message));
            }
        }
        self.slowest_recovery = self.slowest_recovery.max(self.sim.elapsed() - started);
        self.check_hashes();
        Ok(())
    }

    fn record_hashes(&mut self) {
        for slot in &self.slots {
            let Some(host) = slot.host() else { continue };
            let hashes = self.hashes.entry(slot.name.clone()).or_default();
            hashes.extend(host.recent_hashes().into_iter().map(|(index, hash)| (index, hash.to_string().into_bytes())));
        }
    }

    fn check_hashes(&mut self) {
        self.record_hashes();
        let nodes: Vec<_> = self.hashes.iter().map(|(name, hashes)| (name.clone(), hashes.clone())).collect();
        self.violations.extend(hash::check_equal(&nodes));
    }

    /// Waits, without load, until all nodes have the same index and the same state.
    fn check_convergence(&mut self) -> anyhow::Result<()> {
        while !self.step()? {}
        let deadline = self.sim.elapsed() + CONVERGE_TIMEOUT;
        loop {
            let states: BTreeSet<_> = self
                .slots
                .iter()
                .filter_map(|slot| {
                    let status = slot.host()?.status().ok()?;
                    Some((status.applied_index, status.state_hash.to_string()))
                })
                .collect();
            if states.len() == 1 {
                self.trace_event(&format!("all at {states:?}"));
                break;
            }
            if self.sim.elapsed() > deadline {
                self.violations.push(
                    Checker::Hash.violation(format!("not the same {CONVERGE_TIMEOUT:?} after the load: {states:?}")),
                );
                break;
            }
            self.advance(Duration::from_millis(50))?;
        }
        self.check_hashes();
        Ok(())
    }

    fn into_outcome(mut self) -> RunOutcome {
        let history = std::mem::take(&mut *self.ctx.history.lock());
        let (violations, undecided) = verify::check_history(&history);
        self.violations.extend(violations);
        RunOutcome {
            violations: self.violations,
            faults: self.faults,
            answered: history.answered,
            open: history.open,
            undecided,
            snapshots: self.slots.iter().map(|slot| slot.snapshots_installed.load(Ordering::Relaxed)).sum(),
            slowest_recovery: self.slowest_recovery,
            elapsed: self.sim.elapsed(),
            trace: self.trace.hash(),
        }
    }
}

fn format_status(host: &roost_raft::Host<roost::state::Roost>) -> String {
    let Ok(status) = host.status() else { return "unreadable".to_owned() };
    format!(
        "node {} {:?} term {} leader {:?} log {}..{} committed {} applied {}",
        status.node_id,
        status.state,
        status.term,
        status.leader,
        status.first_log_index,
        status.last_log_index,
        status.committed_index,
        status.applied_index
    )
}
