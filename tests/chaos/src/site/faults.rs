//! What is wrong with each machine and link at one moment. Each trouble adds its part, so that any can overlap.

use std::time::Duration;

use roost_state_machine::pb::sim::{Knobs, Power};

use crate::plan::WORKERS;

const NODES_MAX: usize = 5;

#[derive(Default)]
pub struct Faults {
    nodes: [NodeFaults; NODES_MAX],
    workers: [WorkerFaults; WORKERS.len()],
    pub links: Vec<LinkRule>,
}

impl Faults {
    pub fn node(&mut self, number: u8) -> &mut NodeFaults {
        &mut self.nodes[usize::from(number - 1)]
    }

    pub fn worker(&mut self, number: u8) -> &mut WorkerFaults {
        &mut self.workers[usize::from(number - 1)]
    }
}

/// From the mildest to the hardest.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Process {
    #[default]
    Running,
    Stopped,
    Frozen,
    Suspended,
    Killed,
    Unpowered,
}

#[derive(Clone, Default, PartialEq)]
pub struct NodeFaults {
    process: Process,
    /// Another program works on the disk. It syncs what it writes, and no power loss is simulated for it.
    pub is_serviced: bool,
    pub has_other_setting: bool,
    pub control: Control,
}

impl NodeFaults {
    pub fn make(&mut self, process: Process) {
        self.process = self.process.max(process);
    }

    pub fn process(&self) -> Process {
        if self.is_serviced { Process::Killed } else { self.process }
    }
}

/// `struct control` of shim.c, which explains the fields.
#[derive(Clone, Copy, Default, PartialEq)]
pub struct Control {
    pub clock_step_ns: i64,
    pub sync_delay_us: i64,
    pub drift_ppm: i64,
    pub stall_us: i64,
    pub store_delay_us: i64,
    pub store_refused_percent: i64,
    pub disk_hangs: bool,
    pub spoiled_reads: i64,
    pub store_hangs: bool,
    pub mark_is_unreadable: bool,
    pub syncs_fail: bool,
    pub writes_fail: bool,
    pub power_fails_at: i64,
    pub free_bytes: i64,
    pub failed_reads_ppm: i64,
    pub late_proposals_ppm: i64,
}

impl Control {
    /// The machine's clocks have stood still for `paused`, and its wall clock is set right again.
    pub fn encode(&self, paused: Duration) -> Vec<u8> {
        let paused_ns = paused.as_nanos() as i64;
        let fields = [
            self.clock_step_ns + paused_ns,
            self.sync_delay_us,
            self.drift_ppm,
            paused_ns,
            paused_ns,
            self.stall_us,
            self.store_delay_us,
            self.store_refused_percent,
            self.disk_hangs.into(),
            0,
            self.spoiled_reads,
            self.store_hangs.into(),
            self.mark_is_unreadable.into(),
            self.syncs_fail.into(),
            self.writes_fail.into(),
            self.power_fails_at,
            self.free_bytes,
            self.failed_reads_ppm,
            self.late_proposals_ppm,
        ];
        fields.into_iter().flat_map(i64::to_ne_bytes).collect()
    }
}

#[derive(Clone, Copy, Default, PartialEq)]
pub struct WorkerFaults {
    pub is_crashed: bool,
    pub is_stopped: bool,
    pub is_paused: bool,
    pub knobs: Knobs,
}

impl WorkerFaults {
    pub fn power(&self) -> Power {
        let powers =
            [(self.is_crashed, Power::Crashed), (self.is_stopped, Power::Stopped), (self.is_paused, Power::Paused)];
        powers.into_iter().find(|(is_set, _)| *is_set).map_or(Power::Running, |(_, power)| power)
    }
}

/// `LinkRule` of tests/lockstep, which explains the fields.
#[derive(Clone, Copy, PartialEq)]
#[repr(C)]
pub struct LinkRule {
    pub from: u8,
    pub to: u8,
    pub port: u16,
    pub delay_ns: u64,
}

impl LinkRule {
    pub const CUT: u64 = u64::MAX;
}
