//! Keeps the list of problems up to date in the background, so that scrapes only read it.
//!
//! Every node polls the members itself, which needs no quorum. The leader also runs the other checks, and followers
//! fetch its report. Both loops run more often while an operator is watching, and immediately when a call requests it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::join_all;
use parking_lot::Mutex;
use roost_admin::{MemberFinding, member_findings};
use roost_cluster::call::Call;
use roost_cluster::call_error::CallError;
use roost_cluster::peers::MemberAddress;
use roost_state_machine::error::Rejection;
use roost_state_machine::pb::admin::ClusterStatusResponse;
use roost_state_machine::pb::monitor::monitor_client::MonitorClient;
use roost_state_machine::pb::monitor::{Check, LeaderReport, ListProblemsResponse, Problem, ReadLeaderReportRequest};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::Monitor;
use super::collections::CollectionFilter;
use super::database_limits;
use super::finding::{Finding, HealthState, now_ms};
use super::health::{CheckResults, members_outcome};
use super::problems::{self, Diagnosis, MemberDiagnosis};
use super::reports::ReportCache;
use super::rounds::RoundTrigger;
use super::start_times::StartTimes;
use super::workers::WorkerTracker;
use crate::monitor::metrics::sampler::Freshness;

const TICK: Duration = Duration::from_millis(500);
/// An operator counts as watching for this long after a call.
const WATCH_WINDOW: Duration = Duration::from_secs(10);
const MEMBER_POLL: Pace<Duration> = Pace { watched: Duration::from_millis(500), idle: Duration::from_secs(2) };
const LEADER_POLL: Pace<Duration> = Pace { watched: Duration::from_secs(1), idle: Duration::from_secs(4) };
/// Each leader round calls every worker, so the delay between rounds grows with the worker count.
pub(super) const DELAY_PER_WORKER: Duration = Duration::from_millis(20);
const FRESHNESS: Pace<Freshness> = Pace {
    watched: Freshness { factor: 20, age_max: Duration::from_secs(5) },
    idle: Freshness { factor: 400, age_max: Duration::from_secs(45) },
};
const ROUND_TIMEOUT: Duration = Duration::from_secs(10);
const FAILURE_GRACE_PERIOD: Duration = Duration::from_secs(10);
const REPORT_TIMEOUT: Duration = Duration::from_secs(1);
/// A new leader fetches the members' reports only once, so it uses a longer timeout.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(3);
/// A new leader's reports are partial for this long: it detects exceeded quotas only after workers report their load.
const WARMUP: Duration = Duration::from_secs(10);
/// How long a call waits for the first snapshot after startup.
const FIRST_ROUND_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a call waits for a new round of each loop. A hung process makes a round take longer.
const REFRESH_TIMEOUT: Duration = Duration::from_secs(3);
const DELAY_MIN: Duration = Duration::from_millis(50);
const PROBLEMS_MAX: usize = 50;

/// A value that depends on whether an operator is watching.
struct Pace<T> {
    watched: T,
    idle: T,
}

/// One node's view of cluster health at a point in time.
#[derive(Debug, Default)]
pub(super) struct HealthSnapshot {
    pub problems: Vec<Problem>,
    pub checks: Vec<Check>,
    /// Whether this node sees no working leader.
    pub is_leaderless: bool,
    is_complete: bool,
    checked_ms: u64,
}

/// State shared by the polling loops and the RPC handlers.
#[derive(Debug, Default)]
pub(super) struct HealthCache {
    pub snapshot: watch::Sender<Option<Arc<HealthSnapshot>>>,
    pub tracker: Mutex<WorkerTracker>,
    last_request: Mutex<Option<Instant>>,
    reports: Mutex<ReportCache>,
    member_rounds: RoundTrigger,
    leader_rounds: RoundTrigger,
}

impl HealthCache {
    fn is_watched(&self) -> bool {
        self.last_request.lock().is_some_and(|at| at.elapsed() < WATCH_WINDOW)
    }

    fn pace<T>(&self, pace: Pace<T>) -> T {
        if self.is_watched() { pace.watched } else { pace.idle }
    }

    /// Sleeps for `delay`, which is re-evaluated on each tick, or only for `min_delay` if a call requests a round.
    async fn wait_for_round(&self, rounds: &RoundTrigger, min_delay: Duration, delay: impl Fn() -> Duration) {
        let started = tokio::time::Instant::now();
        let timer = async {
            while started.elapsed() < delay().max(min_delay) {
                sleep(TICK).await;
            }
        };
        tokio::select! {
            () = timer => {}
            () = rounds.wait_for_request(min_delay) => {}
        }
    }

    fn recent_report(&self) -> Option<LeaderReport> {
        self.reports.lock().recent(Instant::now()).cloned()
    }

    /// Reports persistent check failures as a problem. Otherwise the last report would expire and all would seem well.
    fn record_failure(&self, error: &CallError, term: u64, since_ms: u64, checked_ms: u64) {
        tracing::debug!(%error, "could not check the cluster");
        if Duration::from_millis(checked_ms.saturating_sub(since_ms)) < FAILURE_GRACE_PERIOD {
            return;
        }
        let problems = vec![problems::unchecked_cluster(&error.to_string(), since_ms)];
        let report = LeaderReport { checked_ms, problems, checks: Vec::new(), partial: true, term, fresh: false };
        self.reports.lock().publish(report, Instant::now());
    }
}

impl Monitor {
    pub(super) async fn problems(&self, call: &Call, is_cached: bool) -> Result<ListProblemsResponse, CallError> {
        *self.cache.last_request.lock() = Some(Instant::now());
        let wait = REFRESH_TIMEOUT.min(call.deadline.saturating_duration_since(Instant::now()) / 3);
        // The member round merges the leader's report into the snapshot, so it must run second.
        let has_new_report = !is_cached && self.refresh_report(wait).await;
        let has_new_members = !is_cached && self.cache.member_rounds.run_now(wait).await;
        let mut snapshots = self.cache.snapshot.subscribe();
        let first = timeout(FIRST_ROUND_TIMEOUT, snapshots.wait_for(Option::is_some)).await;
        let unchecked = || Rejection::Internal { detail: "this node has not checked the members yet".to_owned() };
        let snapshot = first.ok().and_then(|result| result.ok()?.clone()).ok_or_else(unchecked)?;
        let state = snapshot.problems.iter().map(|problem| HealthState::from_name(&problem.state)).max();
        let is_fresh = has_new_members && (has_new_report || !snapshot.is_complete);
        Ok(ListProblemsResponse {
            age_ms: if is_fresh { 0 } else { now_ms().saturating_sub(snapshot.checked_ms).max(1) },
            state: state.unwrap_or(HealthState::Healthy).name().to_owned(),
            node: self.raft.node_id(),
            complete: snapshot.is_complete,
            checked_ms: snapshot.checked_ms,
            omitted: snapshot.problems.len().saturating_sub(PROBLEMS_MAX) as u64,
            problems: snapshot.problems.iter().take(PROBLEMS_MAX).cloned().collect(),
        })
    }

    /// Returns whether this node obtained a report whose checks started after this call.
    async fn refresh_report(&self, wait: Duration) -> bool {
        let leader = self.raft.leadership().borrow().leader;
        match leader.filter(|_| !self.readiness.is_quorum_lost()) {
            None => false,
            Some(leader) if leader == self.raft.node_id() => self.cache.leader_rounds.run_now(wait).await,
            Some(leader) => {
                // The leader must time out first, so that it can still return its previous report.
                let Some(report) = self.fetch_report(leader, wait, wait * 3 / 4).await else { return false };
                let is_fresh = report.fresh;
                self.cache.reports.lock().receive(vec![report], Instant::now());
                is_fresh
            }
        }
    }

    pub(super) async fn leader_report(&self, request: ReadLeaderReportRequest) -> LeaderReport {
        if request.watched {
            *self.cache.last_request.lock() = Some(Instant::now());
        }
        let wait = Duration::from_millis(request.wait_ms).min(REFRESH_TIMEOUT);
        let fresh = !wait.is_zero() && self.term_as_leader().is_some() && self.cache.leader_rounds.run_now(wait).await;
        LeaderReport { fresh, ..self.cache.recent_report().unwrap_or_default() }
    }

    pub(super) fn term_as_leader(&self) -> Option<u64> {
        let leadership = *self.raft.leadership().borrow();
        leadership.is_self.then_some(leadership.term)
    }

    fn leads_with_quorum(&self, term: u64) -> bool {
        self.term_as_leader() == Some(term) && !self.readiness.is_quorum_lost()
    }

    /// Refreshes this node's health snapshot from the members' statuses until cancelled.
    pub(super) async fn poll_members(&self) {
        let mut last_seen_ms = BTreeMap::new();
        let mut start_times = StartTimes::default();
        loop {
            let started = tokio::time::Instant::now();
            let leader = self.raft.leadership().borrow().leader;
            let (cluster, ()) =
                tokio::join!(self.admin.collect_status(), self.fetch_reports(Vec::from_iter(leader), REPORT_TIMEOUT));
            // A storage read error stops the node anyway, so it needs no handling here.
            if let Ok(cluster) = cluster {
                update_last_seen(&mut last_seen_ms, &cluster);
                self.cache.snapshot.send_replace(Some(Arc::new(self.build_snapshot(
                    &cluster,
                    &last_seen_ms,
                    &mut start_times,
                ))));
                self.cache.member_rounds.mark_published(started);
            }
            if let Ok(workers) = self.raft.view().and_then(|view| view.workers()) {
                self.cache.tracker.lock().update(workers, now_ms());
            }
            self.cache.wait_for_round(&self.cache.member_rounds, DELAY_MIN, || self.cache.pace(MEMBER_POLL)).await;
        }
    }

    fn build_snapshot(
        &self,
        cluster: &ClusterStatusResponse,
        last_seen_ms: &BTreeMap<u64, u64>,
        start_times: &mut StartTimes,
    ) -> HealthSnapshot {
        let findings = member_findings(cluster);
        // A node that was removed or is low on disk space never confirms reads, so that is no sign of a partition.
        let is_active = self.raft.low_space_state().is_none() && self.raft.removal_message().is_none();
        let is_isolated = is_active && self.readiness.is_quorum_lost();
        let lacks_leader = |item: &MemberFinding| {
            matches!(
                item,
                MemberFinding::Uninitialized | MemberFinding::NoMajority { .. } | MemberFinding::NoLeader { .. }
            )
        };
        let is_leaderless = is_isolated || findings.iter().any(lacks_leader);
        let config = self.metastore.config();
        let replace_after_ms = config.uses_join().then_some(config.cluster.replace_after_ms);
        let mut problems = MemberDiagnosis { cluster, last_seen_ms, is_isolated, replace_after_ms }.problems(&findings);
        // A misconfigured process may call only this node, in which case the leader does not know about it.
        problems.extend(self.stray_mismatches().into_iter().map(problems::stray_caller));
        problems.extend(problems::unknown_metadata(&self.strays.metadata.recent(&config.milvus.ignored_metadata)));
        start_times.assign(&mut problems, now_ms(), false);
        let mut checks =
            vec![members_outcome(cluster, &findings).into_result("cluster", "members", Duration::ZERO).check];
        let report = self.cache.recent_report().filter(|_| !is_leaderless);
        let is_complete = report.is_some();
        let checked_ms = report.as_ref().map_or_else(now_ms, |r| r.checked_ms);
        if let Some(report) = report {
            problems.retain(|local| {
                !report.problems.iter().any(|item| item.kind == local.kind && item.subject == local.subject)
            });
            problems.extend(report.problems);
            checks.extend(report.checks);
        }
        problems::sort(&mut problems);
        HealthSnapshot { problems, checks, is_leaderless, is_complete, checked_ms }
    }

    async fn fetch_reports(&self, mut nodes: Vec<u64>, wait: Duration) {
        nodes.retain(|node| *node != self.raft.node_id());
        let reports = join_all(nodes.into_iter().map(|node| self.fetch_report(node, wait, Duration::ZERO))).await;
        self.cache.reports.lock().receive(reports.into_iter().flatten().collect(), Instant::now());
    }

    /// `round_wait` is the part of `wait` for which the node may wait for a new round.
    async fn fetch_report(&self, node: u64, wait: Duration, round_wait: Duration) -> Option<LeaderReport> {
        let address = self.address_of(node)?;
        let request =
            ReadLeaderReportRequest { watched: self.cache.is_watched(), wait_ms: round_wait.as_millis() as u64 };
        let rpc = self.peers.call(MemberAddress::Internal(&address), wait, |channel| async move {
            let mut client =
                MonitorClient::new(channel).max_decoding_message_size(roost_state_machine::limits::REPLY_BYTES_MAX);
            client.read_leader_report(request).await
        });
        rpc.await.ok().filter(|report| report.checked_ms != 0)
    }

    /// Runs the cluster-wide checks whenever this node leads, until cancelled.
    pub(super) async fn poll_as_leader(&self) {
        loop {
            match self.term_as_leader() {
                Some(term) => self.poll_term(term).await,
                None => sleep(TICK).await,
            }
            self.cache.tracker.lock().last_seen_ms.clear();
        }
    }

    async fn poll_term(&self, term: u64) {
        // Another member may already show a problem that this node has not fetched.
        self.fetch_reports(self.raft.members().iter().map(|member| member.id).collect(), HANDOVER_TIMEOUT).await;
        let started = Instant::now();
        let mut failing_since = None;
        while self.term_as_leader() == Some(term) {
            let round_start = tokio::time::Instant::now();
            let result = self.run_round(term, started.elapsed() < WARMUP).await;
            if result.is_ok() {
                self.cache.leader_rounds.mark_published(round_start);
            }
            match &result {
                Err(error) if self.leads_with_quorum(term) => {
                    self.cache.record_failure(error, term, *failing_since.get_or_insert_with(now_ms), now_ms());
                }
                _ => failing_since = None,
            }
            let delay = DELAY_PER_WORKER * u32::try_from(result.unwrap_or(0)).unwrap_or(u32::MAX);
            self.cache
                .wait_for_round(&self.cache.leader_rounds, delay.max(DELAY_MIN), || self.cache.pace(LEADER_POLL))
                .await;
        }
    }

    /// Runs the checks and publishes a new report. Returns the number of workers.
    async fn run_round(&self, term: u64, is_warming_up: bool) -> Result<usize, CallError> {
        let deadline = Instant::now() + ROUND_TIMEOUT;
        let checked_ms = now_ms();
        let call = Call { request: None, principal: String::new(), source: "monitor".to_owned(), deadline };
        let checking =
            timeout(ROUND_TIMEOUT * 2, self.run_checks(&call, CollectionFilter::Examples, self.cache.pace(FRESHNESS)));
        let aborted = |reason: &str| Rejection::Internal { detail: reason.to_owned() };
        let CheckResults { main, nodes, workers, .. } = checking.await.map_err(|_| aborted("it took too long"))??;
        // Checks fail when leadership is lost, which must not be reported as a cluster problem.
        if !self.leads_with_quorum(term) {
            return Err(aborted("this node no longer leads").into());
        }
        let mut findings: Vec<Finding> = main.iter().chain(&nodes).flat_map(|result| result.findings.clone()).collect();
        // This finding fails no check, because scripts also wait on `roostctl health` in clusters without backups.
        findings.extend(self.backups.lacks_backups()?.then_some(Finding::NoBackups));
        let view = self.metastore.local_view()?;
        let config = self.metastore.config();
        let loads = self.node_loads.latest().unwrap_or_default();
        let reached = database_limits::find(&view, &config, &loads.factors.full)?;
        findings.extend(reached.into_iter().map(Finding::DatabaseLimit));
        let tracker = {
            let mut tracker = self.cache.tracker.lock();
            tracker.update(view.workers()?, now_ms());
            tracker.clone()
        };
        let storage = &config.object_storage;
        let is_out_of_space = self.raft.is_disk_full();
        let diagnosis = Diagnosis { view: &view, workers: &workers, tracker: &tracker, storage, is_out_of_space };
        let problems = diagnosis.problems(&findings);
        let is_unchecked = |item: &Finding| matches!(item, Finding::Unchecked | Finding::Failed { .. });
        let partial = is_warming_up || findings.iter().any(is_unchecked);
        let checks = main.into_iter().map(|result| Check { message: String::new(), ..result.check }).collect();
        self.cache
            .reports
            .lock()
            .publish(LeaderReport { checked_ms, problems, checks, partial, term, fresh: false }, Instant::now());
        Ok(workers.len())
    }
}

/// Records when each member last responded, and drops former members.
fn update_last_seen(last_seen_ms: &mut BTreeMap<u64, u64>, cluster: &ClusterStatusResponse) {
    let contact = |report: &roost_state_machine::pb::admin::MemberReport| {
        let id = report.member.as_ref()?.id;
        Some((id, if report.status.is_some() { now_ms() } else { *last_seen_ms.get(&id)? }))
    };
    *last_seen_ms = cluster.reports.iter().filter_map(contact).collect();
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rounds_that_keep_failing_are_a_problem() {
        let cache = HealthCache::default();
        let error = Rejection::Internal { detail: "a row is damaged".into() }.into();
        cache.record_failure(&error, 1, 1000, 5000);
        assert_eq!(cache.recent_report(), None);
        cache.record_failure(&error, 1, 1000, 11_000);
        let problem = cache.recent_report().unwrap().problems.remove(0);
        assert_eq!((problem.kind.as_str(), problem.since_ms), ("check_failed", 1000));
        assert!(problem.cause.contains("row is damaged"), "{problem:?}");
    }
}
