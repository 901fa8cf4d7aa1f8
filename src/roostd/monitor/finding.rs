//! What the leader's checks find. `roostctl health` shows the messages of the checks, and `roostctl problems` is made
//! from their findings.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use super::names::NameMismatch;
use crate::backup::BackupFinding;
use roost_core::cluster::call_error::CallError;
use roost_core::pb::monitor::Check;
use roost_core::pb::serving::Load;
use roost_core::pb::settings::Ignored;
use roost_core::pb::store::{BroadcastTask, Worker};
use roost_core::quota::Denial;
use roost_datacoord::RestoreFinding;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum State {
    Healthy,
    Degraded,
    Unhealthy,
}

impl State {
    pub const ALL: [State; 3] = [State::Healthy, State::Degraded, State::Unhealthy];

    pub fn name(self) -> &'static str {
        match self {
            State::Healthy => "Healthy",
            State::Degraded => "Degraded",
            State::Unhealthy => "Unhealthy",
        }
    }

    /// A state of a later version counts as the worst.
    pub fn named(name: &str) -> State {
        State::ALL.into_iter().find(|state| state.name() == name).unwrap_or(State::Unhealthy)
    }
}

#[derive(Clone, Debug)]
pub(super) enum Finding {
    /// A check could not be made.
    Failed {
        check: String,
        error: String,
    },
    Import {
        progress: String,
    },
    Exported,
    /// Timestamps are this far ahead of the leader's clock.
    TimestampsAhead {
        ms: u64,
    },
    NoTimestamps {
        error: String,
    },
    LeaderNotReady {
        reasons: Vec<String>,
    },
    Denied(Denial),
    /// Of `all` physical channels, `opening` are being given to a node, and `lost` have none.
    Channels {
        all: usize,
        opening: usize,
        lost: usize,
    },
    /// The oldest of `pending` broadcasts is too old.
    LateBroadcast {
        oldest: BroadcastTask,
        pending: u64,
    },
    LogKinds(String),
    Unfenced(String),
    Restore(RestoreFinding),
    Replication,
    Data(roost_datacoord::Finding),
    NoDataNode,
    /// A process with these roles. The first one names it.
    Worker {
        roles: Vec<Worker>,
        fault: WorkerFault,
    },
    /// There are `count` loaded collections with this fault.
    Collections {
        fault: CollectionFault,
        count: usize,
        examples: Vec<Load>,
    },
    /// A new leader has not checked all collections yet.
    Unchecked,
    OpenAccess(String),
    Backup(BackupFinding),
    NoBackups,
    /// Of some process that is not known by its id.
    Misnamed(NameMismatch),
    IgnoredSetting(Ignored),
}

#[derive(Clone, Debug, PartialEq)]
pub(super) enum WorkerFault {
    Silent { error: String },
    Unsupported { complaint: String },
    Misnamed(Vec<NameMismatch>),
    Draining,
    Frozen,
    Memory { percent: f64 },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum CollectionFault {
    /// No replica answers.
    Unserved,
    /// Searches have missed a change of the segments for long.
    Stale,
    /// Some replica does not answer, or a load fails.
    Weakened,
    Loading,
}

/// The result of one check.
pub(super) struct Outcome {
    pub state: State,
    pub message: String,
    pub findings: Vec<Finding>,
}

impl Outcome {
    pub fn new(state: State, message: String, findings: impl IntoIterator<Item = Finding>) -> Self {
        Outcome { state, message, findings: findings.into_iter().collect() }
    }

    /// Has `state` if there are any sentences.
    pub fn unless(sentences: &[String], state: State, otherwise: &str, findings: Vec<Finding>) -> Self {
        match sentences {
            [] => Outcome::new(State::Healthy, otherwise.to_owned(), findings),
            _ => Outcome::new(state, sentences.join("; "), findings),
        }
    }

    pub fn of(self, scope: &str, name: &str, took: Duration) -> Checked {
        let Outcome { state, message, findings } = self;
        let (scope, name, duration_us) = (scope.to_owned(), name.to_owned(), took.as_micros() as u64);
        let check = Check { scope, name, state: state.name().to_owned(), message, time_ms: now_ms(), duration_us };
        Checked { state, check, findings }
    }
}

pub(super) struct Checked {
    pub state: State,
    pub check: Check,
    pub findings: Vec<Finding>,
}

pub(super) fn now_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64
}

/// Runs a check. One that cannot be made has failed.
pub(super) async fn timed(scope: &str, name: &str, check: impl Future<Output = Result<Outcome, CallError>>) -> Checked {
    let began = Instant::now();
    let outcome = check.await.unwrap_or_else(|error| {
        let failed = Finding::Failed { check: name.to_owned(), error: error.to_string() };
        Outcome::new(State::Unhealthy, error.to_string(), [failed])
    });
    outcome.of(scope, name, began.elapsed())
}

/// Returns the worst of these states, and how many are healthy.
pub(super) fn overall(states: impl ExactSizeIterator<Item = State> + Clone, what: &str) -> (State, String) {
    let (all, worst) = (states.len(), states.clone().max().unwrap_or(State::Healthy));
    let healthy = states.filter(|state| *state == State::Healthy).count();
    (worst, format!("{healthy} of {all} {what} are healthy"))
}
