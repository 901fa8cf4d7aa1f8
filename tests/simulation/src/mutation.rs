//! The deliberate bugs (mutations) that the simulation can detect, and their checkers.

use roost_chaos::history::Checker;

/// A deliberate error: see `roost_raft::injected_bug`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Mutation {
    SkipWalSync,
    ReadWithoutBarrier,
    DropDeduplication,
    SnapshotLateMetadata,
    TsoWithoutLeaseCheck,
    ReuseTsoWindow,
}

impl Mutation {
    pub const ALL: [Mutation; 6] = [
        Mutation::SkipWalSync,
        Mutation::ReadWithoutBarrier,
        Mutation::DropDeduplication,
        Mutation::SnapshotLateMetadata,
        Mutation::TsoWithoutLeaseCheck,
        Mutation::ReuseTsoWindow,
    ];

    /// Returns the value of `ROOST_MUTATION`.
    pub fn name(self) -> &'static str {
        match self {
            Mutation::SkipWalSync => "skip-wal-sync",
            Mutation::ReadWithoutBarrier => "read-without-barrier",
            Mutation::DropDeduplication => "drop-deduplication",
            Mutation::SnapshotLateMetadata => "snapshot-late-metadata",
            Mutation::TsoWithoutLeaseCheck => "tso-without-lease-check",
            Mutation::ReuseTsoWindow => "reuse-tso-window",
        }
    }

    /// Returns the checkers that may detect the error; one of them is sufficient.
    pub fn detected_by(self) -> Vec<String> {
        let checkers: &[Checker] = match self {
            // A key, collection or id is lost. Or the leader detects that a follower's Raft log has shrunk, and exits.
            Mutation::SkipWalSync => &[Checker::Keys, Checker::Collections, Checker::Ids, Checker::Liveness],
            Mutation::ReadWithoutBarrier => &[Checker::Keys, Checker::Collections],
            Mutation::DropDeduplication => &[Checker::Keys, Checker::Collections],
            Mutation::SnapshotLateMetadata => &[Checker::Hash],
            Mutation::TsoWithoutLeaseCheck | Mutation::ReuseTsoWindow => &[Checker::Timestamps],
        };
        checkers.iter().map(ToString::to_string).collect()
    }
}
