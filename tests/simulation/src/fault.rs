//! The faults that the simulation injects, and their seeded random selection.

use std::fmt;

use rand::RngExt;
use rand::rngs::SmallRng;

/// A node by its zero-based slot, or whichever node is the leader when the fault starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    Leader,
    Place(usize),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CrashKind {
    /// The process dies. The machine continues, writes its buffers, and closes the connections.
    Kill,
    /// The machine dies. Unsynced data is lost from some point on, and its peers are not notified.
    PowerLoss,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    One(CrashKind, Target),
    Two(CrashKind, Target),
    All(CrashKind),
    /// The power fails at the n-th write or sync from now on, in the middle of any operation.
    PowerFailsAt(u64, Target),
    /// The node is isolated from all other hosts.
    Isolated(Target),
    /// The node is isolated from the other nodes, but not from clients.
    CutFromNodes(Target),
    /// Messages from the node to the others are lost, but those to the node arrive.
    Mute(Target),
    Deaf(Target),
    /// The other two nodes cannot reach each other.
    Bridge(Target),
    /// Messages between the node and the others are held back and delivered late.
    Held(Target),
    SlowLinks,
    SlowDisk(Target),
    ClockStep(Target, i64),
    Transfer,
    /// The leader is isolated, and a voter restarts within the lease that it granted.
    VoterRestarted,
    /// The node is isolated while the log grows and is purged. It receives a snapshot, perhaps during other faults.
    Lagging(Target),
}

impl Fault {
    pub fn random(rng: &mut SmallRng, node_count: usize) -> Self {
        let target = |rng: &mut SmallRng| {
            if rng.random_bool(0.4) { Target::Leader } else { Target::Place(rng.random_range(0..node_count)) }
        };
        let kind = |rng: &mut SmallRng| if rng.random_bool(0.7) { CrashKind::PowerLoss } else { CrashKind::Kill };
        match rng.random_range(0..22) {
            0..3 => Fault::One(kind(rng), target(rng)),
            3 => Fault::Two(kind(rng), target(rng)),
            4 => Fault::All(kind(rng)),
            5..8 => Fault::PowerFailsAt(rng.random_range(0..60), target(rng)),
            8 => Fault::Isolated(target(rng)),
            9 => Fault::CutFromNodes(target(rng)),
            10 => Fault::Mute(target(rng)),
            11 => Fault::Deaf(target(rng)),
            12 => Fault::Bridge(target(rng)),
            13 => Fault::Held(target(rng)),
            14 => Fault::SlowLinks,
            15 => Fault::SlowDisk(target(rng)),
            16 => Fault::ClockStep(target(rng), rng.random_range(-7_200_000..7_200_000)),
            17 => Fault::Transfer,
            18 => Fault::VoterRestarted,
            _ => Fault::Lagging(target(rng)),
        }
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self:?}")
    }
}
