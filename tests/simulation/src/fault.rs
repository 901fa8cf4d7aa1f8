//! The faults of the cluster, drawn from the seed.

use std::fmt;

use rand::RngExt;
use rand::rngs::SmallRng;

/// A place in the cluster, counted from 0, or the leader, which is determined when the fault begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    Leader,
    Place(usize),
}

/// How a node ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// The process dies. The machine continues, writes its buffers, and closes the connections.
    Kill,
    /// The machine dies. Unsynced data is lost from some point on, and its peers are not notified.
    PowerLoss,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    One(End, Target),
    Two(End, Target),
    All(End),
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
    pub fn draw(rng: &mut SmallRng, places: usize) -> Self {
        let target = |rng: &mut SmallRng| match rng.random_bool(0.4) {
            true => Target::Leader,
            false => Target::Place(rng.random_range(0..places)),
        };
        let end = |rng: &mut SmallRng| if rng.random_bool(0.7) { End::PowerLoss } else { End::Kill };
        match rng.random_range(0..22) {
            0..3 => Fault::One(end(rng), target(rng)),
            3 => Fault::Two(end(rng), target(rng)),
            4 => Fault::All(end(rng)),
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
