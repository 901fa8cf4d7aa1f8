//! The faults, and how they are drawn from the run's random numbers.

mod describe;

use std::time::Duration;

use rand::RngExt;
use rand::rngs::StdRng;

/// The target of a fault. The leader is determined when the fault happens.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Who {
    Leader,
    Follower,
    /// The leader and a follower, so that no majority is left.
    Two,
    All,
}

impl Who {
    fn any(random: &mut StdRng) -> Self {
        [Who::Leader, Who::Follower, Who::Two, Who::All][random.random_range(0..4)]
    }

    fn one(random: &mut StdRng) -> Self {
        [Who::Leader, Who::Follower][random.random_range(0..2)]
    }
}

#[derive(Clone, Debug, PartialEq)]
pub enum Fault {
    /// kill -9.
    Kill(Who),
    /// kill -9, and files end where they were last synced, or at a random later point if `torn`.
    PowerLoss {
        who: Who,
        torn: bool,
    },
    /// The leader is isolated, and a voter is killed and restarted within the lease that it granted.
    RestartWithinLease,
    /// SIGSTOP and SIGCONT.
    Pause(Who, Duration),
    /// The leader's machine is paused. `hidden`: none of its clocks shows the pause.
    Suspend {
        hidden: bool,
        lasting: Duration,
    },
    /// One node is separated from the others. `refused`: connections fail at once, not by timeout.
    Partition {
        who: Who,
        refused: bool,
    },
    /// Messages from the node are lost (`mute`), or messages to it (`deaf`).
    OneWay {
        who: Who,
        mute: bool,
    },
    /// Two nodes cannot reach each other, but the third reaches both.
    Bridge,
    /// Every message takes longer.
    Delay(Duration),
    /// This many of 1,000 chunks are lost and sent again later.
    Loss(u32),
    /// Bytes per second on every link.
    SlowLinks(u32),
    /// Connections between the nodes are reset repeatedly.
    Resets,
    /// The small disk is filled below the watermark, or entirely.
    FullDisk {
        entirely: bool,
    },
    /// Each sync takes longer.
    SlowSync(Who, Duration),
    /// The wall clock is wrong by this many milliseconds, then corrected.
    Clock(Who, i64),
    /// The wall clock drifts by this many microseconds per second, then is corrected.
    Drift(Who, i64),
    Transfer,
    /// A new node replaces another one, which may be dead.
    Replace {
        who: Who,
        killed: bool,
    },
    /// All nodes restart gracefully, one after the other.
    RollingRestart,
    /// A node receives a snapshot after an absence, and is killed during the installation.
    SnapshotMidway,
    /// A node receives a snapshot after an isolation, while clients use it.
    SnapshotInUse,
    /// While a node is down, an operator removes and adds members, or replaces another one.
    Members {
        replace: bool,
    },
    /// Nodes change from the released version to the program under test, or back.
    Upgrade(Stage),
    /// A fault of simulated nodes.
    Worker(Trouble),
    /// A fault of simulated nodes, followed by a fault of the coordinator before the first one is handled.
    Meanwhile(Trouble, Outage),
}

/// The stages of a rolling upgrade, in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// One node is upgraded.
    First,
    /// This node is downgraded again.
    Back,
    /// All nodes but one are upgraded.
    Most,
    Last,
}

impl Stage {
    pub const ALL: [Stage; 4] = [Stage::First, Stage::Back, Stage::Most, Stage::Last];
}

/// The coordinator's fault during a fault of nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outage {
    /// The leader is killed.
    Leader,
    /// All nodes of the coordinator are killed.
    All,
}

/// The fault of a simulated node. Only streaming nodes can refuse anything.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Trouble {
    Crash,
    /// The node is paused for longer than its session's TTL.
    Pause,
    /// The node and the coordinator cannot reach each other, but producers reach the node.
    Isolate,
    /// Each assignment and each append takes this many milliseconds longer.
    Slow(u32),
    /// The node accepts no channel.
    Reject,
    /// An operator drains the node.
    Drain,
    /// The node shuts down gracefully.
    Leave,
    /// The TCP forwarder in front of a streaming node dies. The node keeps its session and its logs.
    Forwarder,
}

/// The faults that are possible in this environment.
#[derive(Clone, Copy, Debug)]
pub struct Means {
    /// A disk that can be filled.
    pub small_disk: bool,
    /// Simulated nodes.
    pub workers: bool,
    /// A node on a machine whose clocks hide pauses.
    pub hides_pauses: bool,
    /// All nodes run the program under test. A released one may not support what a fault needs.
    pub newest: bool,
}

impl Means {
    pub fn allow(self, fault: &Fault) -> bool {
        match fault {
            Fault::FullDisk { .. } => self.small_disk,
            Fault::Worker(_) | Fault::Meanwhile(..) => self.workers,
            Fault::Suspend { hidden, .. } => self.newest && (self.hides_pauses || !hidden),
            Fault::Members { .. } => self.newest,
            _ => true,
        }
    }
}

impl Trouble {
    fn any(random: &mut StdRng) -> Self {
        match random.random_range(0..10) {
            0 | 1 => Trouble::Crash,
            2 => Trouble::Pause,
            3 => Trouble::Isolate,
            4 => Trouble::Slow(random.random_range(10..400)),
            5 => Trouble::Drain,
            6 => Trouble::Leave,
            7 | 8 => Trouble::Forwarder,
            _ => Trouble::Reject,
        }
    }
}

impl Fault {
    /// Draws a fault that is possible.
    pub fn draw(random: &mut StdRng, means: Means) -> Self {
        loop {
            let fault = match random.random_range(0..39) {
                0..3 => Fault::Kill(Who::any(random)),
                3..6 => Fault::PowerLoss { who: Who::any(random), torn: random.random() },
                6 => Fault::RestartWithinLease,
                7..9 => Fault::Pause(Who::one(random), Duration::from_millis(random.random_range(700..2500))),
                9..11 => Fault::Partition { who: Who::one(random), refused: random.random() },
                11..13 => Fault::OneWay { who: Who::one(random), mute: random.random() },
                13 => Fault::Bridge,
                14 => Fault::Delay(Duration::from_millis(random.random_range(20..300))),
                15 => Fault::Loss(random.random_range(5..80)),
                16 => Fault::SlowLinks(random.random_range(20_000..400_000)),
                17 => Fault::Resets,
                18 => Fault::FullDisk { entirely: random.random() },
                19 => Fault::SlowSync(Who::any(random), Duration::from_millis(random.random_range(5..150))),
                20..22 => Fault::Clock(Who::any(random), clock_step(random)),
                22 => Fault::Transfer,
                23 => Fault::Replace { who: Who::one(random), killed: random.random() },
                24 => Fault::RollingRestart,
                25 => Fault::Drift(Who::any(random), random.random_range(-500_000..500_000)),
                26 => Fault::SnapshotMidway,
                27..33 => Fault::Worker(Trouble::any(random)),
                33 => Fault::Meanwhile(Trouble::any(random), Outage::All),
                36 => {
                    let lasting = Duration::from_millis(random.random_range(1500..4000));
                    Fault::Suspend { hidden: random.random(), lasting }
                }
                37 => Fault::SnapshotInUse,
                38 => Fault::Members { replace: random.random() },
                _ => Fault::Meanwhile(Trouble::any(random), Outage::Leader),
            };
            if means.allow(&fault) {
                return fault;
            }
        }
    }

    /// Sometimes returns a second fault for the same time. It is mild enough for elections to succeed.
    pub fn backdrop(random: &mut StdRng, means: Means) -> Option<Self> {
        match random.random_range(0..18) {
            0 => Some(Fault::Delay(Duration::from_millis(random.random_range(5..40)))),
            1 => Some(Fault::Loss(random.random_range(1..20))),
            2 => Some(Fault::SlowSync(Who::All, Duration::from_millis(random.random_range(2..25)))),
            3 | 4 => Some(Fault::Clock(Who::any(random), clock_step(random))),
            5 | 6 if means.workers => Some(Fault::Worker(Trouble::any(random))),
            _ => None,
        }
    }

    /// Returns how long a fault lasts before it is healed, if it lasts at all.
    pub fn lasts(random: &mut StdRng) -> Duration {
        Duration::from_millis(random.random_range(400..2800))
    }

    /// Returns one fault of each kind. Rare events come first.
    pub fn tour(means: Means) -> Vec<Self> {
        let second = Duration::from_secs(1);
        let mut tour = vec![
            Fault::Kill(Who::Leader),
            Fault::Suspend { hidden: true, lasting: second * 5 / 2 },
            Fault::Suspend { hidden: false, lasting: second * 5 / 2 },
            Fault::SnapshotInUse,
            Fault::Members { replace: false },
            Fault::Members { replace: true },
            Fault::PowerLoss { who: Who::All, torn: false },
            Fault::Pause(Who::Leader, second * 3 / 2),
            Fault::Partition { who: Who::Leader, refused: false },
            Fault::RestartWithinLease,
            Fault::SnapshotMidway,
            Fault::OneWay { who: Who::Leader, mute: false },
            Fault::PowerLoss { who: Who::Two, torn: true },
            Fault::OneWay { who: Who::Leader, mute: true },
            Fault::Bridge,
            Fault::Clock(Who::Leader, 20_000),
            Fault::Drift(Who::Leader, 200_000),
            Fault::Kill(Who::All),
            Fault::Resets,
            Fault::Replace { who: Who::Follower, killed: true },
            Fault::Transfer,
            Fault::Delay(second / 10),
            Fault::Loss(50),
            Fault::SlowSync(Who::All, second / 20),
            Fault::SlowLinks(100_000),
            Fault::RollingRestart,
            Fault::FullDisk { entirely: true },
            Fault::FullDisk { entirely: false },
            Fault::Worker(Trouble::Crash),
            Fault::Worker(Trouble::Pause),
            Fault::Worker(Trouble::Isolate),
            Fault::Worker(Trouble::Slow(200)),
            Fault::Worker(Trouble::Reject),
            Fault::Worker(Trouble::Drain),
            Fault::Worker(Trouble::Leave),
            Fault::Worker(Trouble::Forwarder),
            Fault::Meanwhile(Trouble::Forwarder, Outage::Leader),
            Fault::Meanwhile(Trouble::Crash, Outage::Leader),
            Fault::Meanwhile(Trouble::Pause, Outage::Leader),
            Fault::Meanwhile(Trouble::Drain, Outage::Leader),
            Fault::Meanwhile(Trouble::Isolate, Outage::All),
        ];
        tour.retain(|fault| means.allow(fault));
        tour
    }

    /// Returns the faults of the tour whose description contains `text`.
    pub fn described(text: &str) -> Vec<Self> {
        let mut found = Fault::tour(Means { small_disk: true, workers: true, hides_pauses: true, newest: true });
        found.retain(|fault| fault.to_string().contains(text));
        found
    }
}

/// Returns a small or large step, forward or back. The oracle must not follow a step of more than a minute.
fn clock_step(random: &mut StdRng) -> i64 {
    let size = match random.random_range(0..3) {
        0 => random.random_range(100..3_000),
        1 => random.random_range(3_000..50_000),
        _ => random.random_range(50_000..7_200_000),
    };
    if random.random() { size } else { -size }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;

    use super::*;

    #[test]
    fn a_seed_repeats_its_faults_and_a_missing_disk_is_not_filled() {
        let draw = |seed, small_disk| {
            let means = Means { small_disk, workers: small_disk, hides_pauses: true, newest: true };
            let mut random = StdRng::seed_from_u64(seed);
            (0..200).map(|_| Fault::draw(&mut random, means)).collect::<Vec<_>>()
        };
        assert_eq!(draw(1, true), draw(1, true));
        assert_ne!(draw(1, true), draw(2, true));
        let full = |fault: &Fault| matches!(fault, Fault::FullDisk { .. } | Fault::Worker(_) | Fault::Meanwhile(..));
        assert!(draw(1, true).iter().any(full) && !draw(1, false).iter().any(full));
    }
}
