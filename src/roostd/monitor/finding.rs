//! The result types of the leader's health checks. `roostctl health` shows each check's message, and `roostctl
//! problems` is derived from its findings.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use roost_cluster::call_error::CallError;
use roost_datacoord::RestoreFinding;
use roost_milvus::quota::Denial;
use roost_state_machine::pb::monitor::Check;
use roost_state_machine::pb::serving::Load;
use roost_state_machine::pb::settings::Ignored;
use roost_state_machine::pb::store::{BroadcastTask, Worker};

use super::database_limits::ReachedLimit;
use super::names::NameMismatch;
use crate::backup::BackupProblem;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum HealthState {
    Healthy,
    Degraded,
    Unhealthy,
}

impl HealthState {
    pub const ALL: [HealthState; 3] = [HealthState::Healthy, HealthState::Degraded, HealthState::Unhealthy];

    pub fn name(self) -> &'static str {
        match self {
            HealthState::Healthy => "Healthy",
            HealthState::Degraded => "Degraded",
            HealthState::Unhealthy => "Unhealthy",
        }
    }

    /// Treats an unknown name, which a newer version may send, as unhealthy.
    pub fn from_name(name: &str) -> HealthState {
        HealthState::ALL.into_iter().find(|state| state.name() == name).unwrap_or(HealthState::Unhealthy)
    }
}

#[derive(Clone, Debug)]
pub(super) enum Finding {
    /// The check itself failed to run.
    Failed {
        check: String,
        error: String,
    },
    /// A migration from Milvus is in progress.
    Import {
        progress: String,
    },
    /// The metadata was exported back to Milvus, so this cluster no longer serves.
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
    DatabaseLimit(ReachedLimit),
    /// Of `total` pchannels, `opening` are being assigned to a node, and `lost` have no node.
    Channels {
        total: usize,
        opening: usize,
        lost: usize,
    },
    /// The oldest of `pending` broadcasts is too old.
    LateBroadcast {
        oldest: BroadcastTask,
        pending: u64,
    },
    WalKindMismatch(String),
    /// Why the change of the WAL makes no progress.
    WalChangeBlocked(String),
    /// Pchannels cannot be reassigned yet, because their WAL cannot fence off the previous writer.
    Unfenced(String),
    Restore(RestoreFinding),
    /// Cross-cluster replication is configured, which Roost does not support.
    Replication,
    Data(roost_datacoord::DataCoordFinding),
    NoDataNode,
    /// A faulty Milvus process, with one entry per role. Messages name it after the first role.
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
    /// Roost checks users, but the proxies at these addresses do not.
    OpenProxies {
        addresses: String,
    },
    /// A proxy checks users, but Roost does not, and so refuses all clients.
    OpenBesideClosedProxy,
    /// A proxy has not confirmed changes of its caches for a while.
    UnconfirmedProxy(roost_milvus::proxies::ProxyStatus),
    /// The grants take more bytes than a proxy can read.
    PolicyTooLarge {
        bytes: usize,
    },
    Backup(BackupProblem),
    NoBackups,
    /// An unidentified Milvus process uses a different root path, channel prefix or WAL kind than Roost.
    NameMismatch(NameMismatch),
    IgnoredSetting(Ignored),
    /// Milvus' processes have sent these keys of metadata, which Roost does not know.
    UnknownMetadata(Vec<String>),
}

#[derive(Clone, Debug, PartialEq)]
pub(super) enum WorkerFault {
    Unresponsive { error: String },
    Unsupported { reason: String },
    NameMismatch(Vec<NameMismatch>),
    Draining,
    Frozen,
    Memory { percent: f64 },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum CollectionFault {
    /// No replica can serve requests.
    Unserved,
    /// Searches have used an outdated segment set for too long.
    Stale,
    /// Some replica cannot serve requests, or a load is failing.
    Degraded,
    Loading,
}

/// What a check found, before its name and duration are attached.
pub(super) struct CheckOutcome {
    pub state: HealthState,
    pub message: String,
    pub findings: Vec<Finding>,
}

impl CheckOutcome {
    pub fn new(state: HealthState, message: String, findings: impl IntoIterator<Item = Finding>) -> Self {
        CheckOutcome { state, message, findings: findings.into_iter().collect() }
    }

    /// Returns `state` with the joined issues, or a healthy outcome with `ok_message` if there are none.
    pub fn from_issues(issues: &[String], state: HealthState, ok_message: &str, findings: Vec<Finding>) -> Self {
        match issues {
            [] => CheckOutcome::new(HealthState::Healthy, ok_message.to_owned(), findings),
            _ => CheckOutcome::new(state, issues.join("; "), findings),
        }
    }

    pub fn into_result(self, scope: &str, name: &str, elapsed: Duration) -> CheckResult {
        let CheckOutcome { state, message, findings } = self;
        let scope = scope.to_owned();
        let name = name.to_owned();
        let duration_us = elapsed.as_micros() as u64;
        let check = Check { scope, name, state: state.name().to_owned(), message, time_ms: now_ms(), duration_us };
        CheckResult { state, check, findings }
    }
}

pub(super) struct CheckResult {
    pub state: HealthState,
    pub check: Check,
    pub findings: Vec<Finding>,
}

pub(super) fn now_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64
}

/// Runs and times a check. An error makes the check unhealthy.
pub(super) async fn run_check(
    scope: &str,
    name: &str,
    check: impl Future<Output = Result<CheckOutcome, CallError>>,
) -> CheckResult {
    let started = Instant::now();
    let outcome = check.await.unwrap_or_else(|error| {
        let failed = Finding::Failed { check: name.to_owned(), error: error.to_string() };
        CheckOutcome::new(HealthState::Unhealthy, error.to_string(), [failed])
    });
    outcome.into_result(scope, name, started.elapsed())
}

/// Returns the worst of these states, and how many are healthy.
pub(super) fn summarize(
    states: impl ExactSizeIterator<Item = HealthState> + Clone,
    noun: &str,
) -> (HealthState, String) {
    let total = states.len();
    let worst = states.clone().max().unwrap_or(HealthState::Healthy);
    let healthy = states.filter(|state| *state == HealthState::Healthy).count();
    (worst, format!("{healthy} of {total} {noun} are healthy"))
}
