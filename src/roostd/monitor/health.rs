//! The leader's checks of the coordinators and the cluster, and the answer of `roostctl health`.

use std::time::Duration;

use roost_core::admin::{MemberFinding, member_findings};
use roost_core::cluster::call::Call;
use roost_core::cluster::call_error::CallError;
use roost_core::cluster::leader::Leader;
use roost_core::nodes::wal_kind;
use roost_core::pb::admin::ClusterStatusResponse;
use roost_core::pb::monitor::CheckHealthResponse;
use roost_core::pb::store::{Worker, WorkerRole};
use roost_core::state::{migration, physical_ms};
use tonic::Request;

use super::Monitor;
use super::collections::Listed;
use super::finding::{Checked, Finding, Outcome, State, now_ms, timed};
use super::names::recorded_mismatches;
use crate::monitor::metrics::survey::{Checkpoints, Freshness, Logs};

const REPLICATION: &str = "replication between clusters is configured, but Roost replicates no data";
/// An append takes 0.2 s on an object store, and a broadcast waits for some dozens of others at most.
const BROADCAST_AGE_MAX_MS: u64 = 10_000;
/// Well above the differences between clocks that the leader tolerates.
const AHEAD_MS_MAX: u64 = 600_000;

/// The results of all checks but that of the members.
#[derive(Default)]
pub(super) struct Inspection {
    /// Those of the cluster and its coordinators.
    pub main: Vec<Checked>,
    pub nodes: Vec<Checked>,
    pub collections: Vec<Checked>,
    pub workers: Vec<Worker>,
}

impl Monitor {
    pub(super) async fn health(&self, call: &Call, all: bool) -> Result<CheckHealthResponse, CallError> {
        let listed = if all { Listed::All } else { Listed::NotHealthy };
        let (members, inspection) =
            tokio::join!(timed("cluster", "members", self.members()), self.inspect(call, listed, Freshness::NOW));
        let Inspection { main, nodes, collections, .. } = inspection?;
        let state = main.iter().map(|part| part.state).fold(members.state, State::max).name().to_owned();
        let checks = [members].into_iter().chain(main).chain(nodes).chain(collections);
        Ok(CheckHealthResponse { state, checks: checks.map(|part| part.check).collect() })
    }

    /// Must run on the leader.
    pub(super) async fn inspect(
        &self,
        call: &Call,
        listed: Listed,
        wanted: Freshness,
    ) -> Result<Inspection, CallError> {
        let import = migration::import(self.metastore.view(call).await?.as_ref())?;
        // No coordinator runs during an import from Milvus, or after an export.
        if let Some(progress) = import.progress() {
            let finding =
                if import.is_open() { Finding::Import { progress: progress.clone() } } else { Finding::Exported };
            let import = Outcome::new(State::Unhealthy, progress, [finding]);
            return Ok(Inspection { main: vec![of_cluster("import", import)], ..Inspection::default() });
        }
        let workers = self.metastore.list(call, |view| Ok(view.workers()?)).await?;
        let (of_nodes, nodes) = self.nodes(&workers).await;
        let (querycoord, collections) = self.collections(call, listed).await?;
        let mut main = vec![
            of_nodes,
            timed("coordinator", "rootcoord", self.catalogue(call)).await,
            timed("coordinator", "streamingcoord", self.streaming(&nodes)).await,
            timed("coordinator", "datacoord", self.data(call, &workers, wanted)).await,
            querycoord,
        ];
        main.extend([self.access(), self.backups()?, self.settings().await?].into_iter().flatten());
        main.extend(self.names(call).await?);
        Ok(Inspection { main, nodes, collections, workers })
    }

    async fn members(&self) -> Result<Outcome, CallError> {
        Ok(match self.admin.cluster().await {
            Ok(cluster) => of_members(&cluster, &member_findings(&cluster)),
            Err(error) => Outcome::new(State::Unhealthy, error.to_string(), []),
        })
    }

    /// Returns a check only while callers get in without the secret.
    fn access(&self) -> Option<Checked> {
        let problem = self.strictness.problem()?;
        Some(of_cluster("access", Outcome::new(State::Degraded, problem.clone(), [Finding::OpenAccess(problem)])))
    }

    /// Returns a check only while some process of Milvus has another name than Roost.
    async fn names(&self, call: &Call) -> Result<Option<Checked>, CallError> {
        let mut found = self.stray_names();
        if self.is_coordinator() {
            let config = self.metastore.config();
            found
                .extend(self.metastore.list(call, move |view| Ok(recorded_mismatches(view.as_ref(), &config)?)).await?);
        }
        if found.is_empty() {
            return Ok(None);
        }
        let message = format!("in a process of Milvus, {}", sentences(&found).join("; "));
        Ok(Some(of_cluster("names", Outcome::new(State::Degraded, message, found.into_iter().map(Finding::Misnamed)))))
    }

    /// Returns a check only in a cluster with backups.
    fn backups(&self) -> Result<Option<Checked>, CallError> {
        let Some((found, otherwise)) = self.backups.health()? else { return Ok(None) };
        let (sentences, findings) = (sentences(&found), found.into_iter().map(Finding::Backup).collect());
        Ok(Some(of_cluster("backups", Outcome::unless(&sentences, State::Degraded, &otherwise, findings))))
    }

    /// Returns a check only if a stored setting is not in force.
    async fn settings(&self) -> Result<Option<Checked>, CallError> {
        let ignored = self.settings.ignored().await?;
        if ignored.is_empty() {
            return Ok(None);
        }
        let sentences: Vec<_> = ignored.iter().map(|one| format!("{} is ignored: {}", one.key, one.reason)).collect();
        let findings = ignored.into_iter().map(Finding::IgnoredSetting);
        Ok(Some(of_cluster("settings", Outcome::new(State::Degraded, sentences.join("; "), findings))))
    }

    async fn catalogue(&self, call: &Call) -> Result<Outcome, CallError> {
        let ahead_ms = match self.metastore.timestamp(call).await.map_err(|error| error.to_string()) {
            Ok(timestamp) => physical_ms(timestamp).saturating_sub(now_ms()),
            Err(error) => return Ok(Outcome::new(State::Unhealthy, error.clone(), [Finding::NoTimestamps { error }])),
        };
        let mut found = self.readiness.check(&Request::new(Default::default())).await;
        let state = if found.is_healthy { State::Degraded } else { State::Unhealthy };
        // The other reasons are alarms, which the check of the members finds.
        let reasons = self.readiness.not_ready();
        let mut findings = Vec::from_iter((!reasons.is_empty()).then_some(Finding::LeaderNotReady { reasons }));
        findings.extend(self.readiness.denials().into_iter().map(Finding::Denied));
        if ahead_ms > AHEAD_MS_MAX {
            found.reasons.push(format!("its timestamps are {} minutes ahead of its clock", ahead_ms / 60_000));
            findings.push(Finding::TimestampsAhead { ms: ahead_ms });
        }
        Ok(Outcome::unless(&found.reasons, state, "it gives timestamps, and no quota denies requests", findings))
    }

    async fn streaming(&self, nodes: &[Checked]) -> Result<Outcome, CallError> {
        let logs = self.survey.logs(&Leader::current(&self.proposer)?).await?;
        let mut outcome = channels(&logs);
        let mut add = |sentence: String, finding: Finding| {
            outcome.state = outcome.state.max(State::Degraded);
            outcome.message = format!("{}; {sentence}", outcome.message);
            outcome.findings.push(finding);
        };
        let view = self.metastore.local_view()?;
        if let Some(disagreement) = wal_kind::disagreement(view.as_ref(), &self.root)? {
            add(disagreement.clone(), Finding::LogKinds(disagreement));
        }
        let has_failed =
            |name: &str| nodes.iter().any(|node| node.state == State::Unhealthy && node.check.name == name);
        for wait in super::unfenced::waits(view.as_ref(), &self.root, has_failed)? {
            add(wait.clone(), Finding::Unfenced(wait));
        }
        let late_before_ms = view.clock_ms()?.saturating_sub(BROADCAST_AGE_MAX_MS);
        if let Some(oldest) = logs.oldest_broadcast.clone().filter(|task| task.created_ms < late_before_ms) {
            add(oldest.delay(), Finding::LateBroadcast { oldest, pending: view.broadcasts().totals()?.pending });
        }
        if let Some(left) = self.datacoord.restore_problem()? {
            add(left.to_string(), Finding::Restore(left));
        }
        let replication = view.broadcasts().replication()?.map(|row| row.decoded()).transpose()?;
        if replication.is_some_and(|stored| !stored.cross_cluster_topology.is_empty()) {
            add(REPLICATION.to_owned(), Finding::Replication);
        }
        Ok(outcome)
    }

    /// Returns the oldest checkpoints that lag.
    async fn lags(&self, wanted: Freshness) -> Result<Vec<roost_datacoord::Finding>, CallError> {
        let Checkpoints { oldest, read_ms } =
            &*self.survey.checkpoints(&Leader::current(&self.proposer)?, wanted).await?;
        Ok(self.datacoord.lags(oldest.iter().cloned(), *read_ms))
    }

    async fn data(&self, call: &Call, workers: &[Worker], wanted: Freshness) -> Result<Outcome, CallError> {
        let mut found = Vec::from_iter(self.datacoord.lost_rows()?);
        found.extend(self.datacoord.foreign_format()?);
        found.extend(self.lags(wanted).await?);
        found.extend(self.datacoord.store_problems().await?);
        found.extend_from_slice(&self.survey.failing_tasks(call, wanted).await?);
        let mut sentences = sentences(&found);
        let mut findings: Vec<Finding> = found.into_iter().map(Finding::Data).collect();
        let has_work = !self.metastore.local_view()?.tasks().queue(None, 1)?.is_empty();
        if has_work && workers.iter().all(|worker| worker.role() != WorkerRole::DataNode) {
            sentences.push("tasks wait, and there is no data node".to_owned());
            findings.push(Finding::NoDataNode);
        }
        Ok(Outcome::unless(&sentences, State::Degraded, "no checkpoint lags", findings))
    }
}

fn of_cluster(name: &str, outcome: Outcome) -> Checked {
    outcome.of("cluster", name, Duration::ZERO)
}

fn sentences(found: &[impl ToString]) -> Vec<String> {
    found.iter().map(ToString::to_string).collect()
}

pub(super) fn of_members(cluster: &ClusterStatusResponse, found: &[MemberFinding]) -> Outcome {
    let state = if found.iter().any(MemberFinding::is_fatal) { State::Unhealthy } else { State::Degraded };
    let voters = super::problems::voters(cluster).count();
    Outcome::unless(&sentences(found), state, &format!("{voters} voters answer"), Vec::new())
}

fn channels(&Logs { all, open, opening, .. }: &Logs) -> Outcome {
    let lost = all - open - opening;
    let state = match (lost, opening) {
        (0, 0) => State::Healthy,
        (0, _) => State::Degraded,
        _ => State::Unhealthy,
    };
    let finding = (open < all).then_some(Finding::Channels { all, opening, lost });
    Outcome::new(state, format!("{open} of {all} channels have a streaming node"), finding)
}
