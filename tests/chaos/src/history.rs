//! The history that clients record: every call with its start and completion time. A call with an unknown outcome is
//! called open: it may have taken effect at any later time, or never.

use std::time::Instant;

/// Nanoseconds since the run began.
pub type Nanos = u64;

/// The single clock that timestamps all calls of a run.
#[derive(Clone, Copy, Debug)]
pub struct Clock(Instant);

impl Clock {
    pub fn start() -> Self {
        Clock(Instant::now())
    }

    pub fn now(&self) -> Nanos {
        u64::try_from(self.0.elapsed().as_nanos()).unwrap_or(u64::MAX)
    }
}

/// One call of one client.
#[derive(Clone, Debug)]
pub struct Call<I, O> {
    pub called: Nanos,
    /// The completion time and the output, or `None` for an open call.
    pub answer: Option<(Nanos, O)>,
    pub input: I,
    /// The caller, for messages.
    pub by: String,
}

impl<I, O> Call<I, O> {
    /// Returns the completion time, or `Nanos::MAX` for an open call.
    pub fn returned(&self) -> Nanos {
        self.answer.as_ref().map_or(Nanos::MAX, |(returned, _)| *returned)
    }

    pub fn output(&self) -> Option<&O> {
        self.answer.as_ref().map(|(_, output)| output)
    }
}

/// A violation, and the checker that found it.
#[derive(Clone, Debug)]
pub struct Violation {
    pub checker: Checker,
    pub message: String,
}

/// Identifies the property that a violation breaks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Checker {
    Keys,
    Revisions,
    Collections,
    Ddl,
    Timestamps,
    Ids,
    Watch,
    ExactlyOnce,
    Lease,
    Channels,
    CommittedTerms,
    Broadcasts,
    Sessions,
    SingleWriter,
    Rows,
    Files,
    Backups,
    Invariants,
    Work,
    Hash,
    Liveness,
}

impl Checker {
    pub fn violation(self, message: impl Into<String>) -> Violation {
        Violation { checker: self, message: message.into() }
    }
}

impl std::fmt::Display for Checker {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Checker::Keys => "linearizable keys",
            Checker::Revisions => "revisions in real-time order",
            Checker::Collections => "linearizable collections",
            Checker::Ddl => "acknowledged DDL kept, rejected DDL not applied",
            Checker::Timestamps => "timestamps unique and in real-time order",
            Checker::Ids => "ids unique",
            Checker::Watch => "watch in order, without gap or repetition",
            Checker::ExactlyOnce => "each write once",
            Checker::Lease => "leases not expired early",
            Checker::Channels => "one owner per term, no append under an older term",
            Checker::CommittedTerms => "no node receives a term that is not committed",
            Checker::Broadcasts => "broadcasts everywhere or not acknowledged, in one order per resource",
            Checker::Sessions => "no node declared dead before its time",
            Checker::Rows => "a loaded collection answers exactly its rows",
            Checker::SingleWriter => "no channel open on two live nodes of a log that does not fence",
            Checker::Files => "every file of a live record exists",
            Checker::Backups => "a kept backup verifies",
            Checker::Invariants => "the tables agree with each other",
            Checker::Work => "each kind of work succeeds",
            Checker::Hash => "equal state hashes",
            Checker::Liveness => "available after healing",
        })
    }
}

impl std::fmt::Display for Violation {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "VIOLATION of `{}`: {}", self.checker, self.message)
    }
}
