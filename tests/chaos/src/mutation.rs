//! Mutation testing: deliberate bugs that can be enabled in a build with the `mutations` feature, with the faults that
//! expose each bug and the checkers that must detect it.

use std::fmt;
use std::time::Duration;

use clap::ValueEnum;

use crate::cluster::WalKind;
use crate::fault::{Fault, Outage, Target, WorkerFault};
use crate::history::Checker;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Mutation {
    /// The write-ahead log is not synced before an acknowledgement.
    SkipWalSync,
    /// Reads show what the contacted node has applied, without the leader's read index.
    ReadWithoutBarrier,
    /// Timestamps are answered without proof that the node still leads.
    TsoWithoutLeaseCheck,
    /// A new leader starts at its clock's time, not at the stored bound.
    ReuseTsoWindow,
    /// A repeated request is executed again.
    DropDeduplication,
    /// A snapshot's position is read after its rows.
    SnapshotLateMetadata,
    /// Each watch event is delivered twice.
    WatchTwice,
    /// Leases live half as long as they should.
    LeaseEarly,
    /// Ids are assigned twice.
    ReuseIds,
    /// A broken stream to the leader is not reopened while the leader stays the same.
    KeepBrokenLink,
    /// The simulated logs accept appends under old terms. Not an error of Roost: it tests the checker.
    AppendWithoutFence,
    /// Nodes receive assignments before these are committed.
    AssignBeforeCommit,
    /// A broadcast is acknowledged although one of its vchannels has not received it.
    AcknowledgeUnreached,
    /// A new leader does not extend leases.
    LeaseNotExtended,
    /// Roost relies on clocks that hide pauses. Not an error of Roost: the setting `raft.trust_clock` is wrong.
    TrustClock,
    /// Delegators get a target before they have its segments.
    SyncBeforeLoad,
    /// A channel leaves a live node that has not released it, although its log does not fence.
    BypassUnfencedOwner,
    /// Garbage collection deletes files that live records name.
    CollectLiveFiles,
    /// Garbage collection deletes files that kept backups name.
    CollectBackedUpFiles,
}

impl Mutation {
    pub const ALL: [Mutation; 19] = [
        Mutation::SkipWalSync,
        Mutation::ReadWithoutBarrier,
        Mutation::TsoWithoutLeaseCheck,
        Mutation::ReuseTsoWindow,
        Mutation::DropDeduplication,
        Mutation::SnapshotLateMetadata,
        Mutation::WatchTwice,
        Mutation::LeaseEarly,
        Mutation::ReuseIds,
        Mutation::KeepBrokenLink,
        Mutation::AppendWithoutFence,
        Mutation::AssignBeforeCommit,
        Mutation::AcknowledgeUnreached,
        Mutation::LeaseNotExtended,
        Mutation::TrustClock,
        Mutation::SyncBeforeLoad,
        Mutation::BypassUnfencedOwner,
        Mutation::CollectLiveFiles,
        Mutation::CollectBackedUpFiles,
    ];

    /// Returns the value of ROOST_MUTATION.
    pub fn name(self) -> &'static str {
        match self {
            Mutation::SkipWalSync => "skip-wal-sync",
            Mutation::ReadWithoutBarrier => "read-without-barrier",
            Mutation::TsoWithoutLeaseCheck => "tso-without-lease-check",
            Mutation::ReuseTsoWindow => "reuse-tso-window",
            Mutation::DropDeduplication => "drop-deduplication",
            Mutation::SnapshotLateMetadata => "snapshot-late-metadata",
            Mutation::WatchTwice => "watch-twice",
            Mutation::LeaseEarly => "lease-early",
            Mutation::ReuseIds => "reuse-ids",
            Mutation::KeepBrokenLink => "keep-broken-link",
            Mutation::AppendWithoutFence => "append-without-fence",
            Mutation::AssignBeforeCommit => "assign-before-commit",
            Mutation::AcknowledgeUnreached => "acknowledge-unreached",
            Mutation::LeaseNotExtended => "lease-not-extended",
            Mutation::TrustClock => "trust-clock",
            Mutation::SyncBeforeLoad => "sync-before-load",
            Mutation::BypassUnfencedOwner => "bypass-unfenced-owner",
            Mutation::CollectLiveFiles => "collect-live-files",
            Mutation::CollectBackedUpFiles => "collect-backed-up-files",
        }
    }

    /// Returns the WAL kind that exposes the bug.
    pub fn wal(self) -> WalKind {
        match self {
            Mutation::AppendWithoutFence => WalKind::BrokenFence,
            Mutation::BypassUnfencedOwner => WalKind::Pulsar,
            _ => WalKind::Woodpecker,
        }
    }

    /// Returns the faults to repeat until the bug is detected.
    pub fn faults(self) -> Vec<Fault> {
        let second = Duration::from_secs(1);
        match self {
            Mutation::SkipWalSync => vec![Fault::PowerLoss { target: Target::All, torn: false }],
            Mutation::ReadWithoutBarrier => {
                vec![Fault::Delay(second / 5), Fault::Partition { target: Target::Follower, refused: false }]
            }
            Mutation::TsoWithoutLeaseCheck => {
                let duration = second * 5 / 2;
                vec![
                    Fault::Suspend { hidden: true, duration },
                    Fault::Partition { target: Target::Leader, refused: false },
                ]
            }
            // The clock must not catch up before the leader is killed.
            Mutation::ReuseTsoWindow => vec![Fault::ClockStep(Target::Leader, 55_000), Fault::Kill(Target::Leader)],
            Mutation::DropDeduplication => {
                vec![Fault::Resets, Fault::OneWay { target: Target::Leader, outbound: true }]
            }
            Mutation::SnapshotLateMetadata => vec![Fault::KillDuringSnapshot],
            Mutation::WatchTwice | Mutation::LeaseEarly | Mutation::ReuseIds => vec![Fault::Kill(Target::Follower)],
            Mutation::KeepBrokenLink => vec![Fault::Resets],
            Mutation::AppendWithoutFence => vec![Fault::Worker(WorkerFault::Pause)],
            Mutation::AssignBeforeCommit => vec![Fault::Combined(WorkerFault::Crash, Outage::Leader)],
            Mutation::AcknowledgeUnreached | Mutation::SyncBeforeLoad => vec![Fault::Worker(WorkerFault::Crash)],
            Mutation::BypassUnfencedOwner => vec![Fault::Worker(WorkerFault::KillForwarder)],
            Mutation::CollectLiveFiles | Mutation::CollectBackedUpFiles => vec![Fault::Kill(Target::Follower)],
            Mutation::LeaseNotExtended => vec![Fault::Kill(Target::Leader)],
            Mutation::TrustClock => vec![Fault::Suspend { hidden: true, duration: second * 5 / 2 }],
        }
    }

    /// Returns the checkers of which at least one must detect the bug.
    pub fn detected_by(self) -> &'static [Checker] {
        match self {
            Mutation::SkipWalSync => {
                &[Checker::Keys, Checker::Revisions, Checker::Ddl, Checker::Watch, Checker::Ids, Checker::Collections]
            }
            Mutation::ReadWithoutBarrier => &[Checker::Keys, Checker::Revisions, Checker::Collections],
            Mutation::TsoWithoutLeaseCheck | Mutation::ReuseTsoWindow => &[Checker::Timestamps],
            Mutation::DropDeduplication => &[Checker::ExactlyOnce, Checker::Keys],
            Mutation::SnapshotLateMetadata => &[Checker::Hash],
            Mutation::WatchTwice => &[Checker::Watch],
            Mutation::LeaseEarly => &[Checker::Lease],
            Mutation::ReuseIds => &[Checker::Ids],
            Mutation::KeepBrokenLink => &[Checker::Liveness],
            Mutation::AppendWithoutFence => &[Checker::Channels],
            Mutation::AssignBeforeCommit => &[Checker::CommittedTerms, Checker::Channels],
            Mutation::AcknowledgeUnreached => &[Checker::Broadcasts],
            Mutation::LeaseNotExtended => &[Checker::Sessions, Checker::Lease],
            Mutation::BypassUnfencedOwner => &[Checker::SingleWriter],
            Mutation::CollectLiveFiles => &[Checker::Files],
            Mutation::CollectBackedUpFiles => &[Checker::Backups],
            Mutation::SyncBeforeLoad => &[Checker::Rows],
            Mutation::TrustClock => &[Checker::Keys, Checker::Revisions, Checker::Timestamps],
        }
    }
}

impl fmt::Display for Mutation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}
