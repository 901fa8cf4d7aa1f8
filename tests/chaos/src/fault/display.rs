//! Human-readable fault descriptions for the progress output.

use std::fmt;

use super::{Fault, Outage, Target, UpgradeStage, WorkerFault};

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Target::Leader => "the leader",
            Target::Follower => "a follower",
            Target::Majority => "the leader and a follower",
            Target::All => "all nodes",
        })
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Fault::Kill(target) => write!(f, "kill -9 of {target}"),
            Fault::PowerLoss { target, torn: false } => write!(f, "power loss of {target}"),
            Fault::PowerLoss { target, torn: true } => write!(f, "power loss of {target}, files torn"),
            Fault::RestartWithinLease => write!(f, "a voter restarted within the lease of an isolated leader"),
            Fault::Pause(target, duration) => write!(f, "{target} paused for {duration:?}"),
            Fault::Suspend { hidden, duration } => {
                let clocks = if *hidden { "no clock shows" } else { "its wall clock shows" };
                write!(f, "the leader's machine paused for {duration:?}, which {clocks}")
            }
            Fault::Partition { target, refused } => {
                write!(f, "{target} isolated{}", if *refused { ", connections refused" } else { "" })
            }
            Fault::OneWay { target, outbound: true } => write!(f, "{target} receives but cannot send"),
            Fault::OneWay { target, outbound: false } => write!(f, "{target} sends but cannot receive"),
            Fault::Bridge => write!(f, "two nodes reach each other only through the third"),
            Fault::Delay(delay) => write!(f, "every link delayed by up to {delay:?}"),
            Fault::PacketLoss(rate) => write!(f, "{rate} of 1,000 chunks lost and sent again"),
            Fault::SlowLinks(rate) => write!(f, "{rate} bytes/s on every link"),
            Fault::Resets => write!(f, "connections between nodes reset repeatedly"),
            Fault::FullDisk { entirely: true } => {
                write!(f, "a disk is full to the last byte, and its node starts on it")
            }
            Fault::FullDisk { entirely: false } => write!(f, "a disk is full to the watermark"),
            Fault::SlowSync(target, delay) => write!(f, "each sync of {target} takes {delay:?} longer"),
            Fault::ClockStep(target, ms) => write!(f, "the clock of {target} steps by {ms} ms and back"),
            Fault::ClockDrift(target, ppm) => write!(f, "the clock of {target} drifts by {ppm} us per second"),
            Fault::TransferLeader => write!(f, "leadership transferred three times"),
            Fault::Replace { target, killed: true } => write!(f, "{target} killed and replaced by a new node"),
            Fault::Replace { target, killed: false } => write!(f, "{target} replaced by a new node"),
            Fault::RollingRestart => write!(f, "rolling restart"),
            Fault::KillDuringSnapshot => write!(f, "a node killed while it installs a snapshot"),
            Fault::SnapshotUnderLoad => write!(f, "a node installs a snapshot while clients use it"),
            Fault::MembershipChange { replace: false } => write!(f, "members removed and added while one is down"),
            Fault::MembershipChange { replace: true } => write!(f, "a member replaced while another one is down"),
            Fault::Upgrade(UpgradeStage::First) => write!(f, "one node of the released version upgraded"),
            Fault::Upgrade(UpgradeStage::Rollback) => write!(f, "the upgraded node returned to the released version"),
            Fault::Upgrade(UpgradeStage::AllButOne) => write!(f, "all nodes but one upgraded"),
            Fault::Upgrade(UpgradeStage::Last) => write!(f, "the last node upgraded"),
            Fault::Worker(fault) => write!(f, "{fault}"),
            Fault::Combined(fault, Outage::Leader) => write!(f, "{fault}, and the leader is killed"),
            Fault::Combined(fault, Outage::All) => write!(f, "{fault}, and all nodes are killed"),
        }
    }
}

impl fmt::Display for WorkerFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            WorkerFault::Crash => write!(f, "workers crash"),
            WorkerFault::Pause => write!(f, "workers hang for longer than their session's TTL"),
            WorkerFault::Isolate => write!(f, "workers isolated from the coordinator, not from producers"),
            WorkerFault::Slow(ms) => write!(f, "workers take {ms} ms longer"),
            WorkerFault::Reject => write!(f, "workers refuse every channel"),
            WorkerFault::Drain => write!(f, "workers are drained"),
            WorkerFault::KillForwarder => write!(f, "forwarders in front of live workers die"),
            WorkerFault::Leave => write!(f, "workers leave"),
        }
    }
}
