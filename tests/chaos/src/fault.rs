//! The faults that a chaos run can inject, and their seeded random selection.

mod display;

use std::time::Duration;

use rand::RngExt;
use rand::rngs::StdRng;

/// The target of a fault. The leader is determined when the fault happens.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    Leader,
    Follower,
    /// The leader and a follower, so that no majority is left.
    Majority,
    All,
}

impl Target {
    fn random(rng: &mut StdRng) -> Self {
        [Target::Leader, Target::Follower, Target::Majority, Target::All][rng.random_range(0..4)]
    }

    fn random_single(rng: &mut StdRng) -> Self {
        [Target::Leader, Target::Follower][rng.random_range(0..2)]
    }
}

#[derive(Clone, Debug, PartialEq)]
pub enum Fault {
    /// kill -9.
    Kill(Target),
    /// kill -9, then files are truncated to their last synced length, or to a random greater length if `torn`.
    PowerLoss {
        target: Target,
        torn: bool,
    },
    /// The leader is isolated, and a voter is killed and restarted within the lease that it granted.
    RestartWithinLease,
    /// SIGSTOP and SIGCONT.
    Pause(Target, Duration),
    /// The leader's machine is suspended. If `hidden`, none of its clocks advances during the pause.
    Suspend {
        hidden: bool,
        duration: Duration,
    },
    /// One node is separated from the others. `refused`: connections fail at once, not by timeout.
    Partition {
        target: Target,
        refused: bool,
    },
    /// Drops the messages from the node if `outbound`, and otherwise the messages to it.
    OneWay {
        target: Target,
        outbound: bool,
    },
    /// Two nodes cannot reach each other, but the third reaches both.
    Bridge,
    /// Every message takes longer.
    Delay(Duration),
    /// This many chunks per 1,000 are lost and retransmitted.
    PacketLoss(u32),
    /// Bytes per second on every link.
    SlowLinks(u32),
    /// Connections between the nodes are reset repeatedly.
    Resets,
    /// The small disk is filled below the watermark, or entirely.
    FullDisk {
        entirely: bool,
    },
    /// Each sync takes longer.
    SlowSync(Target, Duration),
    /// The wall clock is wrong by this many milliseconds, then corrected.
    ClockStep(Target, i64),
    /// The wall clock drifts by this many microseconds per second, then is corrected.
    ClockDrift(Target, i64),
    TransferLeader,
    /// A new node replaces another one, which may be dead.
    Replace {
        target: Target,
        killed: bool,
    },
    /// All nodes restart gracefully, one after the other.
    RollingRestart,
    /// A lagging node receives a snapshot, and is killed while installing it.
    KillDuringSnapshot,
    /// A previously isolated node installs a snapshot while clients use it.
    SnapshotUnderLoad,
    /// While a node is down, an operator removes and adds members, or replaces another one.
    MembershipChange {
        replace: bool,
    },
    /// Nodes switch from the released binary to the binary under test, or back.
    Upgrade(UpgradeStage),
    Worker(WorkerFault),
    /// A worker fault, followed by a coordinator outage before the worker fault has been handled.
    Combined(WorkerFault, Outage),
}

/// The stages of a rolling upgrade, in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UpgradeStage {
    /// One node is upgraded.
    First,
    /// The upgraded node is downgraded again.
    Rollback,
    AllButOne,
    Last,
}

impl UpgradeStage {
    pub const ALL: [UpgradeStage; 4] =
        [UpgradeStage::First, UpgradeStage::Rollback, UpgradeStage::AllButOne, UpgradeStage::Last];
}

/// The coordinator outage that overlaps a worker fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outage {
    /// The leader is killed.
    Leader,
    /// All nodes of the coordinator are killed.
    All,
}

/// A fault of a simulated Milvus node. Only streaming nodes can reject requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WorkerFault {
    Crash,
    /// The node is paused for longer than its session's TTL.
    Pause,
    /// The node and the coordinator cannot reach each other, but producers reach the node.
    Isolate,
    /// Each assignment and each append takes this many milliseconds longer.
    Slow(u32),
    /// The node rejects every channel assignment.
    Reject,
    /// An operator drains the node.
    Drain,
    /// The node shuts down gracefully.
    Leave,
    /// The TCP forwarder in front of a streaming node dies. The node keeps its session and its WALs.
    KillForwarder,
}

/// What the test environment provides, which determines the possible faults.
#[derive(Clone, Copy, Debug)]
pub struct Capabilities {
    /// A disk that can be filled.
    pub small_disk: bool,
    /// Simulated nodes.
    pub workers: bool,
    /// A node on a machine whose clocks hide pauses.
    pub hides_pauses: bool,
    /// All nodes run the binary under test. A released binary may lack what a fault needs.
    pub is_upgraded: bool,
}

impl Capabilities {
    pub fn allows(self, fault: &Fault) -> bool {
        match fault {
            Fault::FullDisk { .. } => self.small_disk,
            Fault::Worker(_) | Fault::Combined(..) => self.workers,
            Fault::Suspend { hidden, .. } => self.is_upgraded && (self.hides_pauses || !hidden),
            Fault::MembershipChange { .. } => self.is_upgraded,
            _ => true,
        }
    }
}

impl WorkerFault {
    fn random(rng: &mut StdRng) -> Self {
        match rng.random_range(0..10) {
            0 | 1 => WorkerFault::Crash,
            2 => WorkerFault::Pause,
            3 => WorkerFault::Isolate,
            4 => WorkerFault::Slow(rng.random_range(10..400)),
            5 => WorkerFault::Drain,
            6 => WorkerFault::Leave,
            7 | 8 => WorkerFault::KillForwarder,
            _ => WorkerFault::Reject,
        }
    }
}

impl Fault {
    /// Picks a random fault that `caps` allows.
    pub fn random(rng: &mut StdRng, caps: Capabilities) -> Self {
        loop {
            let fault = match rng.random_range(0..39) {
                0..3 => Fault::Kill(Target::random(rng)),
                3..6 => Fault::PowerLoss { target: Target::random(rng), torn: rng.random() },
                6 => Fault::RestartWithinLease,
                7..9 => Fault::Pause(Target::random_single(rng), Duration::from_millis(rng.random_range(700..2500))),
                9..11 => Fault::Partition { target: Target::random_single(rng), refused: rng.random() },
                11..13 => Fault::OneWay { target: Target::random_single(rng), outbound: rng.random() },
                13 => Fault::Bridge,
                14 => Fault::Delay(Duration::from_millis(rng.random_range(20..300))),
                15 => Fault::PacketLoss(rng.random_range(5..80)),
                16 => Fault::SlowLinks(rng.random_range(20_000..400_000)),
                17 => Fault::Resets,
                18 => Fault::FullDisk { entirely: rng.random() },
                19 => Fault::SlowSync(Target::random(rng), Duration::from_millis(rng.random_range(5..150))),
                20..22 => Fault::ClockStep(Target::random(rng), random_clock_step(rng)),
                22 => Fault::TransferLeader,
                23 => Fault::Replace { target: Target::random_single(rng), killed: rng.random() },
                24 => Fault::RollingRestart,
                25 => Fault::ClockDrift(Target::random(rng), rng.random_range(-500_000..500_000)),
                26 => Fault::KillDuringSnapshot,
                27..33 => Fault::Worker(WorkerFault::random(rng)),
                33 => Fault::Combined(WorkerFault::random(rng), Outage::All),
                36 => {
                    let duration = Duration::from_millis(rng.random_range(1500..4000));
                    Fault::Suspend { hidden: rng.random(), duration }
                }
                37 => Fault::SnapshotUnderLoad,
                38 => Fault::MembershipChange { replace: rng.random() },
                _ => Fault::Combined(WorkerFault::random(rng), Outage::Leader),
            };
            if caps.allows(&fault) {
                return fault;
            }
        }
    }

    /// Sometimes returns a second fault to run concurrently. It is mild enough for elections to succeed.
    pub fn random_background(rng: &mut StdRng, caps: Capabilities) -> Option<Self> {
        match rng.random_range(0..18) {
            0 => Some(Fault::Delay(Duration::from_millis(rng.random_range(5..40)))),
            1 => Some(Fault::PacketLoss(rng.random_range(1..20))),
            2 => Some(Fault::SlowSync(Target::All, Duration::from_millis(rng.random_range(2..25)))),
            3 | 4 => Some(Fault::ClockStep(Target::random(rng), random_clock_step(rng))),
            5 | 6 if caps.workers => Some(Fault::Worker(WorkerFault::random(rng))),
            _ => None,
        }
    }

    /// Returns how long a fault lasts before it is healed. One-shot faults ignore this.
    pub fn random_duration(rng: &mut StdRng) -> Duration {
        Duration::from_millis(rng.random_range(400..2800))
    }

    /// Returns one fault of each kind. Rare events come first.
    pub fn faults(caps: Capabilities) -> Vec<Self> {
        let second = Duration::from_secs(1);
        let mut faults = vec![
            Fault::Kill(Target::Leader),
            Fault::Suspend { hidden: true, duration: second * 5 / 2 },
            Fault::Suspend { hidden: false, duration: second * 5 / 2 },
            Fault::SnapshotUnderLoad,
            Fault::MembershipChange { replace: false },
            Fault::MembershipChange { replace: true },
            Fault::PowerLoss { target: Target::All, torn: false },
            Fault::Pause(Target::Leader, second * 3 / 2),
            Fault::Partition { target: Target::Leader, refused: false },
            Fault::RestartWithinLease,
            Fault::KillDuringSnapshot,
            Fault::OneWay { target: Target::Leader, outbound: false },
            Fault::PowerLoss { target: Target::Majority, torn: true },
            Fault::OneWay { target: Target::Leader, outbound: true },
            Fault::Bridge,
            Fault::ClockStep(Target::Leader, 20_000),
            Fault::ClockDrift(Target::Leader, 200_000),
            Fault::Kill(Target::All),
            Fault::Resets,
            Fault::Replace { target: Target::Follower, killed: true },
            Fault::TransferLeader,
            Fault::Delay(second / 10),
            Fault::PacketLoss(50),
            Fault::SlowSync(Target::All, second / 20),
            Fault::SlowLinks(100_000),
            Fault::RollingRestart,
            Fault::FullDisk { entirely: true },
            Fault::FullDisk { entirely: false },
            Fault::Worker(WorkerFault::Crash),
            Fault::Worker(WorkerFault::Pause),
            Fault::Worker(WorkerFault::Isolate),
            Fault::Worker(WorkerFault::Slow(200)),
            Fault::Worker(WorkerFault::Reject),
            Fault::Worker(WorkerFault::Drain),
            Fault::Worker(WorkerFault::Leave),
            Fault::Worker(WorkerFault::KillForwarder),
            Fault::Combined(WorkerFault::KillForwarder, Outage::Leader),
            Fault::Combined(WorkerFault::Crash, Outage::Leader),
            Fault::Combined(WorkerFault::Pause, Outage::Leader),
            Fault::Combined(WorkerFault::Drain, Outage::Leader),
            Fault::Combined(WorkerFault::Isolate, Outage::All),
        ];
        faults.retain(|fault| caps.allows(fault));
        faults
    }

    /// Returns one fault of each kind whose description contains `text`.
    pub fn matching(text: &str) -> Vec<Self> {
        let mut faults =
            Fault::faults(Capabilities { small_disk: true, workers: true, hides_pauses: true, is_upgraded: true });
        faults.retain(|fault| fault.to_string().contains(text));
        faults
    }
}

/// Returns a step in milliseconds, forward or back. The TSO must not follow a step of more than a minute.
fn random_clock_step(rng: &mut StdRng) -> i64 {
    let size = match rng.random_range(0..3) {
        0 => rng.random_range(100..3_000),
        1 => rng.random_range(3_000..50_000),
        _ => rng.random_range(50_000..7_200_000),
    };
    if rng.random() { size } else { -size }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;

    use super::*;

    #[test]
    fn a_seed_repeats_its_faults_and_a_missing_disk_is_not_filled() {
        let random = |seed, small_disk| {
            let caps = Capabilities { small_disk, workers: small_disk, hides_pauses: true, is_upgraded: true };
            let mut rng = StdRng::seed_from_u64(seed);
            (0..200).map(|_| Fault::random(&mut rng, caps)).collect::<Vec<_>>()
        };
        assert_eq!(random(1, true), random(1, true));
        assert_ne!(random(1, true), random(2, true));
        let full = |fault: &Fault| matches!(fault, Fault::FullDisk { .. } | Fault::Worker(_) | Fault::Combined(..));
        assert!(random(1, true).iter().any(full) && !random(1, false).iter().any(full));
    }
}
