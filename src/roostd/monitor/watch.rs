//! Keeps the list of problems up to date in the background, so that scrapes only read it.
//!
//! Every node asks the members itself, which needs no quorum. The leader also runs the other checks, and the other
//! nodes fetch its report. Both happen more often while an operator watches, and at once when a call waits.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::join_all;
use parking_lot::Mutex;
use roost_core::admin::{MemberFinding, member_findings};
use roost_core::cluster::call::Call;
use roost_core::cluster::call_error::CallError;
use roost_core::cluster::peers::MemberAddress;
use roost_core::error::Rejection;
use roost_core::pb::admin::ClusterStatusResponse;
use roost_core::pb::monitor::monitor_client::MonitorClient;
use roost_core::pb::monitor::{Check, LeaderReport, ListProblemsResponse, Problem, ReadLeaderReportRequest};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::Monitor;
use super::collections::Listed;
use super::finding::{Finding, State, now_ms};
use super::health::{Inspection, of_members};
use super::onsets::Onsets;
use super::problems::{self, Members, Scene};
use super::reports::Reports;
use super::rounds::Rounds;
use super::workers::Roster;
use crate::monitor::metrics::survey::Freshness;

const TICK: Duration = Duration::from_millis(500);
/// An operator counts as watching for this long after a call.
const ATTENTION: Duration = Duration::from_secs(10);
const MEMBERS: Pace<Duration> = Pace { watched: Duration::from_millis(500), idle: Duration::from_secs(2) };
const LEADER: Pace<Duration> = Pace { watched: Duration::from_secs(1), idle: Duration::from_secs(4) };
/// Each of the leader's rounds calls every worker.
const PAUSE_PER_WORKER: Duration = Duration::from_millis(20);
const SURVEY: Pace<Freshness> = Pace {
    watched: Freshness { factor: 20, age_max: Duration::from_secs(5) },
    idle: Freshness { factor: 400, age_max: Duration::from_secs(45) },
};
const ROUND_WAIT: Duration = Duration::from_secs(10);
const FAILURE_PATIENCE: Duration = Duration::from_secs(10);
const REPORT_WAIT: Duration = Duration::from_secs(1);
/// A new leader asks the members only once, so it waits longer.
const HANDOVER_WAIT: Duration = Duration::from_secs(3);
/// A new leader's reports are partial for this long: it finds a used quota only after workers have told their load.
const SETTLING: Duration = Duration::from_secs(10);
/// A node that has just started needs one round.
const FIRST_WAIT: Duration = Duration::from_secs(2);
/// How long a call waits for a new round of each loop. A process that hangs makes rounds slower than that.
const FRESH_WAIT: Duration = Duration::from_secs(3);
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PROBLEMS_MAX: usize = 50;

struct Pace<T> {
    watched: T,
    idle: T,
}

/// All that one node knows at one time.
#[derive(Debug, Default)]
pub(super) struct Picture {
    pub problems: Vec<Problem>,
    pub checks: Vec<Check>,
    /// Whether the cluster has no leader that works, as far as this node sees.
    pub is_leaderless: bool,
    is_complete: bool,
    checked_ms: u64,
}

/// What the loops and the calls share.
#[derive(Debug, Default)]
pub(super) struct Watch {
    pub picture: watch::Sender<Option<Arc<Picture>>>,
    pub roster: Mutex<Roster>,
    asked: Mutex<Option<Instant>>,
    reports: Mutex<Reports>,
    member_rounds: Rounds,
    leader_rounds: Rounds,
}

impl Watch {
    fn is_watched(&self) -> bool {
        self.asked.lock().is_some_and(|at| at.elapsed() < ATTENTION)
    }

    fn pace<T>(&self, pace: Pace<T>) -> T {
        if self.is_watched() { pace.watched } else { pace.idle }
    }

    /// The pause shortens as soon as an operator watches, and to `least` when a call waits.
    async fn rest(&self, rounds: &Rounds, least: Duration, pause: impl Fn() -> Duration) {
        let began = tokio::time::Instant::now();
        let pausing = async {
            while began.elapsed() < pause().max(least) {
                sleep(TICK).await;
            }
        };
        tokio::select! {
            () = pausing => {}
            () = rounds.wanted_after(least) => {}
        }
    }

    fn recent_report(&self) -> Option<LeaderReport> {
        self.reports.lock().recent(Instant::now()).cloned()
    }

    /// Rounds that keep failing are a problem. Else the last report would expire, and all would seem well.
    fn note_failure(&self, error: &CallError, term: u64, since_ms: u64, checked_ms: u64) {
        tracing::debug!(%error, "could not check the cluster");
        if Duration::from_millis(checked_ms.saturating_sub(since_ms)) < FAILURE_PATIENCE {
            return;
        }
        let problems = vec![problems::unchecked_cluster(&error.to_string(), since_ms)];
        let report = LeaderReport { checked_ms, problems, checks: Vec::new(), partial: true, term, fresh: false };
        self.reports.lock().write(report, Instant::now());
    }
}

impl Monitor {
    pub(super) async fn problems(&self, call: &Call, is_cached: bool) -> Result<ListProblemsResponse, CallError> {
        *self.watch.asked.lock() = Some(Instant::now());
        let wait = FRESH_WAIT.min(call.deadline.saturating_duration_since(Instant::now()) / 3);
        // The round of the members puts the leader's report into the picture, so it comes second.
        let has_new_report = !is_cached && self.renew_report(wait).await;
        let has_new_members = !is_cached && self.watch.member_rounds.next(wait).await;
        let mut pictures = self.watch.picture.subscribe();
        let first = timeout(FIRST_WAIT, pictures.wait_for(Option::is_some)).await;
        let unchecked = || Rejection::Internal { detail: "this node has not checked the members yet".to_owned() };
        let picture = first.ok().and_then(|found| found.ok()?.clone()).ok_or_else(unchecked)?;
        let state = picture.problems.iter().map(|problem| State::named(&problem.state)).max();
        let is_fresh = has_new_members && (has_new_report || !picture.is_complete);
        Ok(ListProblemsResponse {
            age_ms: if is_fresh { 0 } else { now_ms().saturating_sub(picture.checked_ms).max(1) },
            state: state.unwrap_or(State::Healthy).name().to_owned(),
            node: self.replica.node_id(),
            complete: picture.is_complete,
            checked_ms: picture.checked_ms,
            omitted: picture.problems.len().saturating_sub(PROBLEMS_MAX) as u64,
            problems: picture.problems.iter().take(PROBLEMS_MAX).cloned().collect(),
        })
    }

    /// Returns whether this node has got a report of checks that began after this call.
    async fn renew_report(&self, wait: Duration) -> bool {
        let leader = self.replica.leadership().borrow().leader;
        match leader.filter(|_| !self.readiness.without_quorum()) {
            None => false,
            Some(leader) if leader == self.replica.node_id() => self.watch.leader_rounds.next(wait).await,
            Some(leader) => {
                // The leader must give up first, so that its last report still arrives.
                let Some(report) = self.report_of(leader, wait, wait * 3 / 4).await else { return false };
                let is_fresh = report.fresh;
                self.watch.reports.lock().receive(vec![report], Instant::now());
                is_fresh
            }
        }
    }

    pub(super) async fn leader_report(&self, asked: ReadLeaderReportRequest) -> LeaderReport {
        if asked.watched {
            *self.watch.asked.lock() = Some(Instant::now());
        }
        let wait = Duration::from_millis(asked.wait_ms).min(FRESH_WAIT);
        let fresh = !wait.is_zero() && self.term_as_leader().is_some() && self.watch.leader_rounds.next(wait).await;
        LeaderReport { fresh, ..self.watch.recent_report().unwrap_or_default() }
    }

    fn term_as_leader(&self) -> Option<u64> {
        let leadership = *self.replica.leadership().borrow();
        leadership.is_self.then_some(leadership.term)
    }

    fn leads_with_quorum(&self, term: u64) -> bool {
        self.term_as_leader() == Some(term) && !self.readiness.without_quorum()
    }

    /// Runs until it is cancelled.
    pub(super) async fn watch_members(&self) {
        let (mut contacts_ms, mut onsets) = (BTreeMap::new(), Onsets::default());
        loop {
            let (began, leader) = (tokio::time::Instant::now(), self.replica.leadership().borrow().leader);
            let (cluster, ()) =
                tokio::join!(self.admin.cluster(), self.fetch_reports(Vec::from_iter(leader), REPORT_WAIT));
            // A node that cannot read its disk stops.
            if let Ok(cluster) = cluster {
                note_contacts(&mut contacts_ms, &cluster);
                self.watch.picture.send_replace(Some(Arc::new(self.picture(&cluster, &contacts_ms, &mut onsets))));
                self.watch.member_rounds.note_published(began);
            }
            if let Ok(workers) = self.replica.view().and_then(|view| view.workers()) {
                self.watch.roster.lock().update(workers, now_ms());
            }
            self.watch.rest(&self.watch.member_rounds, PAUSE_MIN, || self.watch.pace(MEMBERS)).await;
        }
    }

    fn picture(
        &self,
        cluster: &ClusterStatusResponse,
        contacts_ms: &BTreeMap<u64, u64>,
        onsets: &mut Onsets,
    ) -> Picture {
        let findings = member_findings(cluster);
        // A node that has withdrawn or is removed confirms no reads, whatever the others do.
        let takes_part = self.replica.withdrawal().is_none() && self.replica.removed().is_none();
        let is_cut_off = takes_part && self.readiness.without_quorum();
        let lacks_leader = |one: &MemberFinding| {
            matches!(
                one,
                MemberFinding::Uninitialized | MemberFinding::NoMajority { .. } | MemberFinding::NoLeader { .. }
            )
        };
        let is_leaderless = is_cut_off || findings.iter().any(lacks_leader);
        let config = self.metastore.config();
        let replace_after_ms = config.joins().then_some(config.cluster.replace_after_ms);
        let mut problems = Members { cluster, contacts_ms, is_cut_off, replace_after_ms }.problems(&findings);
        // A process may call only this node, so that the leader does not know of it.
        problems.extend(self.stray_names().into_iter().map(problems::stray_caller));
        onsets.date(&mut problems, now_ms(), false);
        let mut checks = vec![of_members(cluster, &findings).of("cluster", "members", Duration::ZERO).check];
        let report = self.watch.recent_report().filter(|_| !is_leaderless);
        let (is_complete, checked_ms) = (report.is_some(), report.as_ref().map_or_else(now_ms, |it| it.checked_ms));
        if let Some(report) = report {
            problems
                .retain(|own| !report.problems.iter().any(|one| one.kind == own.kind && one.subject == own.subject));
            problems.extend(report.problems);
            checks.extend(report.checks);
        }
        problems::rank(&mut problems);
        Picture { problems, checks, is_leaderless, is_complete, checked_ms }
    }

    async fn fetch_reports(&self, mut nodes: Vec<u64>, wait: Duration) {
        nodes.retain(|node| *node != self.replica.node_id());
        let answers = join_all(nodes.into_iter().map(|node| self.report_of(node, wait, Duration::ZERO))).await;
        self.watch.reports.lock().receive(answers.into_iter().flatten().collect(), Instant::now());
    }

    /// `round_wait` is the part of `wait` for which the node may wait for a new round.
    async fn report_of(&self, node: u64, wait: Duration, round_wait: Duration) -> Option<LeaderReport> {
        let address = self.address_of(node)?;
        let request =
            ReadLeaderReportRequest { watched: self.watch.is_watched(), wait_ms: round_wait.as_millis() as u64 };
        let asking = self.peers.ask(MemberAddress::Internal(&address), wait, |channel| async move {
            let mut client = MonitorClient::new(channel).max_decoding_message_size(roost_core::limits::REPLY_BYTES_MAX);
            client.read_leader_report(request).await
        });
        asking.await.ok().filter(|report| report.checked_ms != 0)
    }

    /// Runs until it is cancelled.
    pub(super) async fn watch_as_leader(&self) {
        loop {
            match self.term_as_leader() {
                Some(term) => self.watch_term(term).await,
                None => sleep(TICK).await,
            }
            self.watch.roster.lock().answered_ms.clear();
        }
    }

    async fn watch_term(&self, term: u64) {
        // Another member may already show a problem that this node has not fetched.
        self.fetch_reports(self.replica.members().iter().map(|member| member.id).collect(), HANDOVER_WAIT).await;
        let (began, mut failing_since) = (Instant::now(), None);
        while self.term_as_leader() == Some(term) {
            let round_began = tokio::time::Instant::now();
            let ended = self.round(term, began.elapsed() < SETTLING).await;
            if ended.is_ok() {
                self.watch.leader_rounds.note_published(round_began);
            }
            match &ended {
                Err(error) if self.leads_with_quorum(term) => {
                    self.watch.note_failure(error, term, *failing_since.get_or_insert_with(now_ms), now_ms());
                }
                _ => failing_since = None,
            }
            let pause = PAUSE_PER_WORKER * u32::try_from(ended.unwrap_or(0)).unwrap_or(u32::MAX);
            self.watch.rest(&self.watch.leader_rounds, pause.max(PAUSE_MIN), || self.watch.pace(LEADER)).await;
        }
    }

    /// Writes a new report. Returns the number of workers.
    async fn round(&self, term: u64, is_settling: bool) -> Result<usize, CallError> {
        let (deadline, checked_ms) = (Instant::now() + ROUND_WAIT, now_ms());
        let call = Call { request: None, principal: String::new(), source: "monitor".to_owned(), deadline };
        let inspecting = timeout(ROUND_WAIT * 2, self.inspect(&call, Listed::Examples, self.watch.pace(SURVEY)));
        let cut_off = |why: &str| Rejection::Internal { detail: why.to_owned() };
        let Inspection { main, nodes, workers, .. } = inspecting.await.map_err(|_| cut_off("it took too long"))??;
        // Checks fail when the term ends, which is no problem of the cluster.
        if !self.leads_with_quorum(term) {
            return Err(cut_off("this node no longer leads").into());
        }
        let mut findings: Vec<Finding> = main.iter().chain(&nodes).flat_map(|part| part.findings.clone()).collect();
        // It belongs to no check, because scripts wait for `roostctl health` in clusters without backups too.
        findings.extend(self.backups.are_lacking()?.then_some(Finding::NoBackups));
        let (view, config) = (self.metastore.local_view()?, self.metastore.config());
        let roster = {
            let mut roster = self.watch.roster.lock();
            roster.update(view.workers()?, now_ms());
            roster.clone()
        };
        let (storage, is_out_of_space) = (&config.object_storage, self.replica.disk_full());
        let scene = Scene { view: &view, workers: &workers, roster: &roster, storage, is_out_of_space };
        let problems = scene.problems(&findings);
        let is_unchecked = |one: &Finding| matches!(one, Finding::Unchecked | Finding::Failed { .. });
        let partial = is_settling || findings.iter().any(is_unchecked);
        let checks = main.into_iter().map(|part| Check { message: String::new(), ..part.check }).collect();
        self.watch
            .reports
            .lock()
            .write(LeaderReport { checked_ms, problems, checks, partial, term, fresh: false }, Instant::now());
        Ok(workers.len())
    }
}

/// Keeps when each member has last answered.
fn note_contacts(contacts_ms: &mut BTreeMap<u64, u64>, cluster: &ClusterStatusResponse) {
    let contact = |report: &roost_core::pb::admin::MemberReport| {
        let id = report.member.as_ref()?.id;
        Some((id, if report.status.is_some() { now_ms() } else { *contacts_ms.get(&id)? }))
    };
    *contacts_ms = cluster.reports.iter().filter_map(contact).collect();
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rounds_that_keep_failing_are_a_problem() {
        let (watch, error) = (Watch::default(), Rejection::Internal { detail: "a row is damaged".into() }.into());
        watch.note_failure(&error, 1, 1000, 5000);
        assert_eq!(watch.recent_report(), None);
        watch.note_failure(&error, 1, 1000, 11_000);
        let problem = watch.recent_report().unwrap().problems.remove(0);
        assert_eq!((problem.kind.as_str(), problem.since_ms), ("check_failed", 1000));
        assert!(problem.cause.contains("row is damaged"), "{problem:?}");
    }
}
