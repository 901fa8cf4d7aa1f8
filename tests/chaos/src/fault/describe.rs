//! The faults in words, as the progress output shows them.

use std::fmt;

use super::{Fault, Outage, Stage, Trouble, Who};

impl fmt::Display for Who {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Who::Leader => "the leader",
            Who::Follower => "a follower",
            Who::Two => "the leader and a follower",
            Who::All => "all nodes",
        })
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Fault::Kill(who) => write!(f, "kill -9 of {who}"),
            Fault::PowerLoss { who, torn: false } => write!(f, "power loss of {who}"),
            Fault::PowerLoss { who, torn: true } => write!(f, "power loss of {who}, files torn"),
            Fault::RestartWithinLease => write!(f, "a voter restarted within the lease of an isolated leader"),
            Fault::Pause(who, lasting) => write!(f, "{who} paused for {lasting:?}"),
            Fault::Suspend { hidden, lasting } => {
                let clocks = if *hidden { "no clock shows" } else { "its wall clock shows" };
                write!(f, "the leader's machine paused for {lasting:?}, which {clocks}")
            }
            Fault::Partition { who, refused } => {
                write!(f, "{who} isolated{}", if *refused { ", connections refused" } else { "" })
            }
            Fault::OneWay { who, mute: true } => write!(f, "{who} receives but cannot send"),
            Fault::OneWay { who, mute: false } => write!(f, "{who} sends but cannot receive"),
            Fault::Bridge => write!(f, "two nodes reach each other only through the third"),
            Fault::Delay(by) => write!(f, "every link delayed by up to {by:?}"),
            Fault::Loss(rate) => write!(f, "{rate} of 1,000 chunks lost and sent again"),
            Fault::SlowLinks(rate) => write!(f, "{rate} bytes/s on every link"),
            Fault::Resets => write!(f, "connections between nodes reset repeatedly"),
            Fault::FullDisk { entirely: true } => {
                write!(f, "a disk is full to the last byte, and its node starts on it")
            }
            Fault::FullDisk { entirely: false } => write!(f, "a disk is full to the watermark"),
            Fault::SlowSync(who, by) => write!(f, "each sync of {who} takes {by:?} longer"),
            Fault::Clock(who, ms) => write!(f, "the clock of {who} steps by {ms} ms and back"),
            Fault::Drift(who, ppm) => write!(f, "the clock of {who} drifts by {ppm} us per second"),
            Fault::Transfer => write!(f, "leadership transferred three times"),
            Fault::Replace { who, killed: true } => write!(f, "{who} killed and replaced by a new node"),
            Fault::Replace { who, killed: false } => write!(f, "{who} replaced by a new node"),
            Fault::RollingRestart => write!(f, "rolling restart"),
            Fault::SnapshotMidway => write!(f, "a node killed while it installs a snapshot"),
            Fault::SnapshotInUse => write!(f, "a node installs a snapshot while clients use it"),
            Fault::Members { replace: false } => write!(f, "members removed and added while one is down"),
            Fault::Members { replace: true } => write!(f, "a member replaced while another one is down"),
            Fault::Upgrade(Stage::First) => write!(f, "one node of the released version upgraded"),
            Fault::Upgrade(Stage::Back) => write!(f, "the upgraded node returned to the released version"),
            Fault::Upgrade(Stage::Most) => write!(f, "all nodes but one upgraded"),
            Fault::Upgrade(Stage::Last) => write!(f, "the last node upgraded"),
            Fault::Worker(trouble) => write!(f, "{trouble}"),
            Fault::Meanwhile(trouble, Outage::Leader) => write!(f, "{trouble}, and the leader is killed"),
            Fault::Meanwhile(trouble, Outage::All) => write!(f, "{trouble}, and all nodes are killed"),
        }
    }
}

impl fmt::Display for Trouble {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Trouble::Crash => write!(f, "workers crash"),
            Trouble::Pause => write!(f, "workers hang for longer than their session's TTL"),
            Trouble::Isolate => write!(f, "workers isolated from the coordinator, not from producers"),
            Trouble::Slow(ms) => write!(f, "workers take {ms} ms longer"),
            Trouble::Reject => write!(f, "workers refuse every channel"),
            Trouble::Drain => write!(f, "workers are drained"),
            Trouble::Forwarder => write!(f, "forwarders in front of live workers die"),
            Trouble::Leave => write!(f, "workers leave"),
        }
    }
}
