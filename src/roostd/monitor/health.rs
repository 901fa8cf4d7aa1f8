//! The leader's health checks of the cluster and its coordinators, which serve `roostctl health`.

use std::time::Duration;

use roost_admin::{MemberFinding, member_findings};
use roost_cluster::call::Call;
use roost_cluster::call_error::CallError;
use roost_cluster::leader::Leader;
use roost_milvus::nodes::wal_kind;
use roost_state_machine::pb::admin::ClusterStatusResponse;
use roost_state_machine::pb::monitor::CheckHealthResponse;
use roost_state_machine::pb::store::{Worker, WorkerRole};
use roost_state_machine::state::cluster::migration;
use roost_state_machine::state::physical_ms;
use roost_state_machine::state::streaming::wal_change;
use tonic::Request;

use super::Monitor;
use super::collections::CollectionFilter;
use super::finding::{CheckOutcome, CheckResult, Finding, HealthState, now_ms, run_check};
use super::names::recorded_mismatches;
use crate::monitor::metrics::sampler::{Freshness, OldestCheckpoints, PChannelStats};

const REPLICATION_WARNING: &str = "replication between clusters is configured, but Roost replicates no data";
/// A broadcast pending for longer is late. A WAL append takes 0.2 s on an object store, and at most a few dozen queue.
const BROADCAST_AGE_MAX_MS: u64 = 10_000;
/// How far timestamps may run ahead of the clock before this is reported. Well above the tolerated clock skew.
const TSO_AHEAD_MS_MAX: u64 = 600_000;

/// The results of all checks except the Raft membership check.
#[derive(Default)]
pub(super) struct CheckResults {
    /// The cluster-level and coordinator checks.
    pub main: Vec<CheckResult>,
    pub nodes: Vec<CheckResult>,
    pub collections: Vec<CheckResult>,
    pub workers: Vec<Worker>,
}

impl Monitor {
    pub(super) async fn health(&self, call: &Call, all: bool) -> Result<CheckHealthResponse, CallError> {
        let filter = if all { CollectionFilter::All } else { CollectionFilter::NotHealthy };
        let (members, results) = tokio::join!(
            run_check("cluster", "members", self.check_members()),
            self.run_checks(call, filter, Freshness::NOW)
        );
        let CheckResults { main, nodes, collections, .. } = results?;
        let state = main.iter().map(|result| result.state).fold(members.state, HealthState::max).name().to_owned();
        let checks = [members].into_iter().chain(main).chain(nodes).chain(collections);
        Ok(CheckHealthResponse { state, checks: checks.map(|result| result.check).collect() })
    }

    /// Must run on the leader.
    pub(super) async fn run_checks(
        &self,
        call: &Call,
        filter: CollectionFilter,
        freshness: Freshness,
    ) -> Result<CheckResults, CallError> {
        let import = migration::current(self.metastore.view(call).await?.as_ref())?;
        // No coordinator runs during an import from Milvus, or after an export.
        if let Some(progress) = import.status_message() {
            let finding = if import.is_in_progress() {
                Finding::Import { progress: progress.clone() }
            } else {
                Finding::Exported
            };
            let import = CheckOutcome::new(HealthState::Unhealthy, progress, [finding]);
            return Ok(CheckResults { main: vec![cluster_result("import", import)], ..CheckResults::default() });
        }
        let workers = self.metastore.list(call, |view| Ok(view.workers()?)).await?;
        let (nodes_summary, nodes) = self.check_nodes(&workers).await;
        let (querycoord, collections) = self.check_collections(call, filter).await?;
        let mut main = vec![
            nodes_summary,
            run_check("coordinator", "rootcoord", self.check_rootcoord(call)).await,
            run_check("coordinator", "streamingcoord", self.check_streaming(&nodes)).await,
            run_check("coordinator", "datacoord", self.check_datacoord(call, &workers, freshness)).await,
            querycoord,
        ];
        main.extend([self.check_access(), self.check_backups()?, self.check_settings().await?].into_iter().flatten());
        main.extend(self.check_names(call).await?);
        main.extend(self.check_metadata());
        main.extend(self.check_proxies()?);
        Ok(CheckResults { main, nodes, collections, workers })
    }

    async fn check_members(&self) -> Result<CheckOutcome, CallError> {
        Ok(match self.admin.collect_status().await {
            Ok(cluster) => members_outcome(&cluster, &member_findings(&cluster)),
            Err(error) => CheckOutcome::new(HealthState::Unhealthy, error.to_string(), []),
        })
    }

    /// Returns a result only if Roost and Milvus' proxies disagree on whether clients need passwords.
    fn check_access(&self) -> Option<CheckResult> {
        let demand = &self.demand;
        let outcome = if self.metastore.config().security.authorization_enabled {
            let addresses = Some(demand.open_proxies().join(", ")).filter(|addresses| !addresses.is_empty())?;
            let message = format!("Roost checks users, but these proxies do not: {addresses}");
            CheckOutcome::new(HealthState::Degraded, message, [Finding::OpenProxies { addresses }])
        } else {
            let message = demand.is_demanded().then_some("Milvus' proxies check users, but Roost does not")?;
            CheckOutcome::new(HealthState::Unhealthy, message.to_owned(), [Finding::OpenBesideClosedProxy])
        };
        Some(cluster_result("access", outcome))
    }

    /// Returns a result only if proxies lack changes or grants.
    fn check_proxies(&self) -> Result<Option<CheckResult>, CallError> {
        // Longer than a proxy may take to read all grants.
        let late = self.proxies.unconfirmed(roost_state_machine::limits::PROXY_POLICY_TIMEOUT);
        let mut issues =
            Vec::from_iter(late.iter().map(|proxy| format!("proxy {} has not confirmed changes", proxy.id)));
        let mut findings = Vec::from_iter(late.into_iter().map(Finding::UnconfirmedProxy));
        let policy = self.policy.for_proxies()?;
        if !policy.is_readable() {
            issues.push("proxies get only a part of the grants".to_owned());
            findings.push(Finding::PolicyTooLarge { bytes: policy.bytes() });
        }
        let outcome = CheckOutcome::new(HealthState::Degraded, issues.join("; "), findings);
        Ok((!issues.is_empty()).then(|| cluster_result("proxies", outcome)))
    }

    /// Returns a result only if a Milvus process uses a different root path, channel prefix or WAL kind than Roost.
    async fn check_names(&self, call: &Call) -> Result<Option<CheckResult>, CallError> {
        let mut mismatches = self.stray_mismatches();
        if self.is_coordinator() {
            let config = self.metastore.config();
            mismatches
                .extend(self.metastore.list(call, move |view| Ok(recorded_mismatches(view.as_ref(), &config)?)).await?);
        }
        if mismatches.is_empty() {
            return Ok(None);
        }
        let message = format!("in a process of Milvus, {}", to_strings(&mismatches).join("; "));
        Ok(Some(cluster_result(
            "names",
            CheckOutcome::new(HealthState::Degraded, message, mismatches.into_iter().map(Finding::NameMismatch)),
        )))
    }

    fn check_metadata(&self) -> Option<CheckResult> {
        let keys = self.strays.metadata.recent(&self.metastore.config().milvus.ignored_metadata);
        if keys.is_empty() {
            return None;
        }
        let message = format!("Milvus' processes send metadata that Roost does not know: {}", keys.join(", "));
        let outcome = CheckOutcome::new(HealthState::Degraded, message, [Finding::UnknownMetadata(keys)]);
        Some(cluster_result("metadata", outcome))
    }

    /// Returns a result only if the cluster uses backups.
    fn check_backups(&self) -> Result<Option<CheckResult>, CallError> {
        let Some((problems, ok_message)) = self.backups.health()? else { return Ok(None) };
        let issues = to_strings(&problems);
        let findings = problems.into_iter().map(Finding::Backup).collect();
        Ok(Some(cluster_result(
            "backups",
            CheckOutcome::from_issues(&issues, HealthState::Degraded, &ok_message, findings),
        )))
    }

    /// Returns a result only if a stored setting is being ignored.
    async fn check_settings(&self) -> Result<Option<CheckResult>, CallError> {
        let ignored = self.settings.ignored().await?;
        if ignored.is_empty() {
            return Ok(None);
        }
        let issues: Vec<_> = ignored.iter().map(|item| format!("{} is ignored: {}", item.key, item.reason)).collect();
        let findings = ignored.into_iter().map(Finding::IgnoredSetting);
        Ok(Some(cluster_result("settings", CheckOutcome::new(HealthState::Degraded, issues.join("; "), findings))))
    }

    async fn check_rootcoord(&self, call: &Call) -> Result<CheckOutcome, CallError> {
        let ahead_ms = match self.metastore.timestamp(call).await.map_err(|error| error.to_string()) {
            Ok(timestamp) => physical_ms(timestamp).saturating_sub(now_ms()),
            Err(error) => {
                return Ok(CheckOutcome::new(HealthState::Unhealthy, error.clone(), [Finding::NoTimestamps { error }]));
            }
        };
        let mut health = self.readiness.check(&Request::new(Default::default())).await;
        let state = if health.is_healthy { HealthState::Degraded } else { HealthState::Unhealthy };
        // The remaining reasons are alarms, which the membership check reports.
        let reasons = self.readiness.not_ready_reasons();
        let mut findings = Vec::from_iter((!reasons.is_empty()).then_some(Finding::LeaderNotReady { reasons }));
        findings.extend(self.readiness.denials().into_iter().map(Finding::Denied));
        if ahead_ms > TSO_AHEAD_MS_MAX {
            health.reasons.push(format!("its timestamps are {} minutes ahead of its clock", ahead_ms / 60_000));
            findings.push(Finding::TimestampsAhead { ms: ahead_ms });
        }
        Ok(CheckOutcome::from_issues(
            &health.reasons,
            state,
            "it gives timestamps, and no quota denies requests",
            findings,
        ))
    }

    async fn check_streaming(&self, nodes: &[CheckResult]) -> Result<CheckOutcome, CallError> {
        let stats = self.sampler.channels(&Leader::current(&self.proposer)?).await?;
        let mut outcome = channels_outcome(&stats);
        let mut add = |issue: String, finding: Finding| {
            outcome.state = outcome.state.max(HealthState::Degraded);
            outcome.message = format!("{}; {issue}", outcome.message);
            outcome.findings.push(finding);
        };
        let view = self.metastore.local_view()?;
        if let Some(mismatch) = wal_kind::find_mismatch(view.as_ref(), &self.root)? {
            add(mismatch.clone(), Finding::WalKindMismatch(mismatch));
        }
        if let Some(change) = wal_change::running(view.as_ref())?.filter(|change| !change.obstacle.is_empty()) {
            add(
                format!("the change of the WAL waits: {}", change.obstacle),
                Finding::WalChangeBlocked(change.obstacle),
            );
        }
        let has_failed =
            |name: &str| nodes.iter().any(|node| node.state == HealthState::Unhealthy && node.check.name == name);
        for reason in super::unfenced::wait_reasons(view.as_ref(), &self.root, has_failed)? {
            add(reason.clone(), Finding::Unfenced(reason));
        }
        // After the clocks were ahead, the state's clock advances only with writes, and a task may be from the future.
        let is_late = |created_ms| now_ms().abs_diff(created_ms) > BROADCAST_AGE_MAX_MS;
        if let Some(oldest) = stats.oldest_broadcast.clone().filter(|task| is_late(task.created_ms)) {
            add(
                oldest.timeout_reason(),
                Finding::LateBroadcast { oldest, pending: view.broadcasts().totals()?.pending },
            );
        }
        if let Some(finding) = self.datacoord.restore_problem()? {
            add(finding.to_string(), Finding::Restore(finding));
        }
        let replication = view.broadcasts().replication()?.map(|row| row.decode_config()).transpose()?;
        if replication.is_some_and(|stored| !stored.cross_cluster_topology.is_empty()) {
            add(REPLICATION_WARNING.to_owned(), Finding::Replication);
        }
        Ok(outcome)
    }

    async fn checkpoint_lags(&self, freshness: Freshness) -> Result<Vec<roost_datacoord::DataCoordFinding>, CallError> {
        let OldestCheckpoints { oldest, read_ms } =
            &*self.sampler.checkpoints(&Leader::current(&self.proposer)?, freshness).await?;
        Ok(self.datacoord.checkpoint_lags(oldest.iter().cloned(), *read_ms))
    }

    async fn check_datacoord(
        &self,
        call: &Call,
        workers: &[Worker],
        freshness: Freshness,
    ) -> Result<CheckOutcome, CallError> {
        let mut problems = Vec::from_iter(self.datacoord.lost_rows()?);
        problems.extend(self.checkpoint_lags(freshness).await?);
        problems.extend(self.datacoord.store_problems().await?);
        problems.extend_from_slice(&self.sampler.failing_tasks(call, freshness).await?);
        let mut issues = to_strings(&problems);
        let mut findings: Vec<Finding> = problems.into_iter().map(Finding::Data).collect();
        let has_work = !self.metastore.local_view()?.tasks().queue(None, 1)?.is_empty();
        if has_work && workers.iter().all(|worker| worker.role() != WorkerRole::DataNode) {
            issues.push("tasks wait, and there is no data node".to_owned());
            findings.push(Finding::NoDataNode);
        }
        Ok(CheckOutcome::from_issues(&issues, HealthState::Degraded, "no checkpoint lags", findings))
    }
}

fn cluster_result(name: &str, outcome: CheckOutcome) -> CheckResult {
    outcome.into_result("cluster", name, Duration::ZERO)
}

fn to_strings(items: &[impl ToString]) -> Vec<String> {
    items.iter().map(ToString::to_string).collect()
}

pub(super) fn members_outcome(cluster: &ClusterStatusResponse, findings: &[MemberFinding]) -> CheckOutcome {
    let state =
        if findings.iter().any(MemberFinding::is_fatal) { HealthState::Unhealthy } else { HealthState::Degraded };
    let voters = super::problems::voters(cluster).count();
    CheckOutcome::from_issues(&to_strings(findings), state, &format!("{voters} voters answer"), Vec::new())
}

fn channels_outcome(&PChannelStats { total, open, opening, .. }: &PChannelStats) -> CheckOutcome {
    let lost = total - open - opening;
    let state = match (lost, opening) {
        (0, 0) => HealthState::Healthy,
        (0, _) => HealthState::Degraded,
        _ => HealthState::Unhealthy,
    };
    let finding = (open < total).then_some(Finding::Channels { total, opening, lost });
    CheckOutcome::new(state, format!("{open} of {total} channels have a streaming node"), finding)
}
