//! Checks the members, the coordinators, the loaded collections and Milvus' nodes.

use std::collections::BTreeMap;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use futures::future::join_all;
use roost_core::cluster::call_error::CallError;
use roost_core::nodes::proxy::SessionFolder;
use roost_core::nodes::wal_kind;
use roost_core::pb::admin::admin_server::Admin;
use roost_core::pb::admin::{HealthRequest, Verdict};
use roost_core::pb::monitor::{Check, CheckHealthRequest, CheckHealthResponse};
use roost_core::pb::store::{PChannel, PChannelState, Worker, WorkerRole};
use roost_core::rpc::handler::CallContext;
use roost_core::state::worker::role_name;
use roost_core::state::{View, migration};
use roost_querycoord::CollectionHealth;
use tonic::Request;

use super::Monitor;

/// Query nodes refuse loads above this use of their memory (Milvus: overloadedMemoryThresholdPercentage).
const MEMORY_HIGH: f64 = 0.9;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum State {
    Healthy,
    Degraded,
    Unhealthy,
}

/// A state and its reason.
type Finding = (State, String);
type Checked = (State, Check);

fn checked(scope: &str, name: &str, (state, message): Finding, took: Duration) -> Checked {
    let time_ms = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64;
    let (scope, name, duration_us) = (scope.to_owned(), name.to_owned(), took.as_micros() as u64);
    (state, Check { scope, name, state: format!("{state:?}"), message, time_ms, duration_us })
}

/// Runs a check. One that cannot be made has failed.
async fn timed(scope: &str, name: &str, check: impl Future<Output = Result<Finding, CallError>>) -> Checked {
    let began = Instant::now();
    let finding = check.await.unwrap_or_else(|error| (State::Unhealthy, error.to_string()));
    checked(scope, name, finding, began.elapsed())
}

/// Returns `state` if there are any problems.
fn unless(problems: &[String], state: State, otherwise: &str) -> Finding {
    if problems.is_empty() { (State::Healthy, otherwise.to_owned()) } else { (state, problems.join("; ")) }
}

/// Returns the worst state of these checks, and how many are healthy.
fn overall(checks: &[Checked], what: &str) -> Finding {
    let worst = checks.iter().map(|(state, _)| *state).max().unwrap_or(State::Healthy);
    let healthy = checks.iter().filter(|(state, _)| *state == State::Healthy).count();
    (worst, format!("{healthy} of {} {what} are healthy", checks.len()))
}

impl Monitor {
    pub(super) async fn health(
        &self,
        asked: &CallContext<CheckHealthRequest>,
    ) -> Result<CheckHealthResponse, CallError> {
        let progress = migration::import(self.metastore.view(&asked.call).await?.as_ref())?.progress();
        if let Some(progress) = progress {
            return Ok(self.while_importing(progress).await);
        }
        let workers = self.metastore.list(&asked.call, |view| Ok(view.workers()?)).await?;
        let (members, (of_nodes, nodes)) =
            tokio::join!(timed("cluster", "members", self.members()), self.nodes(&workers));
        let (querycoord, mut collections) = self.collections(asked).await?;
        collections.retain(|(state, _)| asked.message.all || *state != State::Healthy);
        let main = [
            members,
            of_nodes,
            timed("coordinator", "rootcoord", self.catalogue(asked)).await,
            timed("coordinator", "streamingcoord", self.streaming(asked, &nodes)).await,
            timed("coordinator", "datacoord", self.data(asked, &workers)).await,
            querycoord,
        ];
        let access = self.strictness.problem().map(|problem| (State::Degraded, problem));
        let access = access.map(|finding| checked("cluster", "access", finding, Duration::ZERO));
        let mut main: Vec<Checked> = main.into_iter().chain(access).collect();
        if let Some((problems, otherwise)) = self.backups.health()? {
            main.push(checked("cluster", "backups", unless(&problems, State::Degraded, &otherwise), Duration::ZERO));
        }
        main.extend(self.settings().await?);
        let state = format!("{:?}", overall(&main, "parts").0);
        let checks = main.into_iter().chain(nodes).chain(collections).map(|(_, check)| check).collect();
        Ok(CheckHealthResponse { state, checks })
    }

    /// No coordinator runs during an import from Milvus.
    async fn while_importing(&self, progress: String) -> CheckHealthResponse {
        let (_, members) = timed("cluster", "members", self.members()).await;
        let (_, import) = checked("cluster", "import", (State::Unhealthy, progress), Duration::ZERO);
        CheckHealthResponse { state: import.state.clone(), checks: vec![members, import] }
    }

    async fn members(&self) -> Result<Finding, CallError> {
        Ok(match self.admin.health(Request::new(HealthRequest::default())).await.map(tonic::Response::into_inner) {
            Ok(found) => {
                let state = if found.verdict() == Verdict::Unhealthy { State::Unhealthy } else { State::Degraded };
                unless(&found.reasons, state, &format!("{} voters answer", found.voters_reachable))
            }
            Err(status) => (State::Unhealthy, status.message().to_owned()),
        })
    }

    /// Returns a check only if a stored setting is not in force.
    async fn settings(&self) -> Result<Option<Checked>, CallError> {
        let ignored = self.settings.ignored().await?;
        let problems: Vec<String> =
            ignored.iter().map(|one| format!("{} is ignored: {}", one.key, one.reason)).collect();
        let finding = (!problems.is_empty()).then(|| (State::Degraded, problems.join("; ")));
        Ok(finding.map(|finding| checked("cluster", "settings", finding, Duration::ZERO)))
    }

    async fn catalogue<T>(&self, asked: &CallContext<T>) -> Result<Finding, CallError> {
        self.metastore.timestamp(&asked.call).await?;
        let found = self.rootcoord.health.check(&Request::new(Default::default())).await;
        let state = if found.is_healthy { State::Degraded } else { State::Unhealthy };
        Ok(unless(&found.reasons, state, "it gives timestamps, and no quota denies requests"))
    }

    async fn streaming<T>(&self, asked: &CallContext<T>, nodes: &[Checked]) -> Result<Finding, CallError> {
        let (state, message) = self.metastore.list(&asked.call, channels).await?;
        let view = self.metastore.now()?;
        let mut problems = Vec::from_iter(wal_kind::disagreement(view.as_ref(), &self.root)?);
        let has_failed = |name: &str| nodes.iter().any(|(state, node)| *state == State::Unhealthy && node.name == name);
        problems.extend(super::unfenced::waits(view.as_ref(), &self.root, has_failed)?);
        problems.extend(self.datacoord.restore_problem()?);
        let replication = view.broadcasts().replication()?.map(|row| row.decoded()).transpose()?;
        if replication.is_some_and(|stored| !stored.cross_cluster_topology.is_empty()) {
            problems.push("replication between clusters is configured, but Roost replicates no data".to_owned());
        }
        if problems.is_empty() {
            return Ok((state, message));
        }
        Ok((state.max(State::Degraded), format!("{message}; {}", problems.join("; "))))
    }

    /// Returns what is wrong with the node's version. A Milvus that uses this cluster only as its etcd may have any.
    fn unsupported(&self, worker: &Worker) -> Option<String> {
        let complaint = self.versions.complaint(worker)?;
        let view = self.replica.view().ok()?;
        let foreign = SessionFolder::under(&self.root).has_another_coordinator(view.as_ref(), &self.replica.members());
        (!foreign.ok()?).then_some(complaint)
    }

    async fn data<T>(&self, asked: &CallContext<T>, workers: &[Worker]) -> Result<Finding, CallError> {
        let mut problems = self.datacoord.health(asked).await?.reasons;
        problems.extend(self.datacoord.store_problems().await?);
        problems.extend(self.datacoord.failing_tasks(&asked.call).await?);
        let has_work = !self.metastore.now()?.tasks().queue(None, 1)?.is_empty();
        if has_work && workers.iter().all(|worker| worker.role() != WorkerRole::DataNode) {
            problems.push("tasks wait, and there is no data node".to_owned());
        }
        Ok(unless(&problems, State::Degraded, "no checkpoint lags"))
    }

    /// Returns the check of all nodes together, and that of each. Other checks show whether calls fail without a node.
    async fn nodes(&self, workers: &[Worker]) -> (Checked, Vec<Checked>) {
        let (began, mut processes) = (Instant::now(), BTreeMap::<i64, Vec<&Worker>>::new());
        workers.iter().for_each(|worker| processes.entry(worker.id).or_default().push(worker));
        let checks: Vec<_> = processes.values().map(|roles| self.node(roles)).collect();
        let nodes: Vec<Checked> = join_all(checks).await.into_iter().flatten().collect();
        let (state, message) = overall(&nodes, "nodes");
        (checked("cluster", "nodes", (state.min(State::Degraded), message), began.elapsed()), nodes)
    }

    async fn node(&self, roles: &[&Worker]) -> Option<Checked> {
        let with = |role: WorkerRole| roles.iter().copied().find(|one| one.role() == role).or(roles.first().copied());
        // A streaming node reports at the address of its query node.
        let (named, asked, began) = (with(WorkerRole::StreamingNode)?, with(WorkerRole::QueryNode)?, Instant::now());
        let report = self.rootcoord.operations.worker_infos(asked).await;
        let amount = |key: &str| report["hardware_infos"][key].as_f64().unwrap_or(0.0);
        let memory = amount("memory_usage") / amount("memory").max(1.0);
        let finding = if report["has_error"] == true {
            (State::Unhealthy, report["error_reason"].as_str().unwrap_or_default().to_owned())
        } else if let Some(complaint) = self.unsupported(named) {
            (State::Degraded, complaint)
        } else if asked.draining || asked.frozen {
            (State::Degraded, if asked.draining { "it is draining" } else { "it is frozen" }.to_owned())
        } else {
            let state = if memory > MEMORY_HIGH { State::Degraded } else { State::Healthy };
            (state, format!("it answers, and uses {:.0}% of its memory", memory * 100.0))
        };
        Some(checked("node", &format!("{}-{}", role_name(named.role()), named.id), finding, began.elapsed()))
    }

    /// Returns the check of QueryCoord, and the result of each loaded collection's last plan.
    async fn collections<T>(&self, asked: &CallContext<T>) -> Result<(Checked, Vec<Checked>), CallError> {
        let began = Instant::now();
        let (loads, (known, is_complete)) = (self.querycoord.loads(asked).await?, self.querycoord.served().await?);
        let mut checks = Vec::new();
        for load in loads {
            let Some(health) = known.get(&load.collection_id) else { continue };
            let name = format!("{}.{}", load.database, load.collection);
            let (state, check) = checked("collection", &name, of_collection(health, load.percent), health.took);
            let time_ms = if health.time_ms == 0 { check.time_ms } else { health.time_ms };
            checks.push((state, Check { time_ms, ..check }));
        }
        let finding = match is_complete {
            true => overall(&checks, "loaded collections"),
            false => (State::Degraded, "the new leader has not checked all collections yet".to_owned()),
        };
        Ok((checked("coordinator", "querycoord", finding, began.elapsed()), checks))
    }
}

fn of_collection(health: &CollectionHealth, percent: i64) -> Finding {
    let CollectionHealth { is_loaded, replicas, answering, failure, .. } = health;
    let why = failure.as_ref().map(|failure| format!("; {failure}")).unwrap_or_default();
    let state = match *answering {
        _ if !is_loaded => return (State::Degraded, format!("it is being loaded, {percent}%{why}")),
        0 => State::Unhealthy,
        all if all == *replicas && failure.is_none() => State::Healthy,
        _ => State::Degraded,
    };
    (state, format!("{answering} of {replicas} replicas answer{why}"))
}

fn channels(view: &View<'_>) -> Result<Finding, CallError> {
    let (all, mut workers) = (view.pchannels()?, view.workers()?);
    workers.retain(|worker| worker.role() == WorkerRole::StreamingNode);
    let count = |state: PChannelState| {
        let lives = |row: &PChannel| workers.iter().any(|one| Some(one.id) == row.node.as_ref().map(|at| at.server_id));
        all.iter().filter(|row| row.state() == state && lives(row)).count()
    };
    let (open, opening) = (count(PChannelState::Assigned), count(PChannelState::Assigning));
    let state = match all.len() - open {
        0 => State::Healthy,
        rest if rest == opening => State::Degraded,
        _ => State::Unhealthy,
    };
    Ok((state, format!("{open} of {} channels have a streaming node", all.len())))
}
