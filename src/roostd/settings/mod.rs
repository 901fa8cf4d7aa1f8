//! Settings that change while a cluster runs (`proto/roost/settings.proto`).
//!
//! - `merge`: puts the cluster's values above a node's own; `updater`: keeps the result in force on this node;
//! - `change`: checks a change before it is proposed; `members`: asks the other nodes;
//! - `report`: what operators see; `log_level`: the filter of the log.

mod change;
mod log_level;
mod members;
mod merge;
mod report;
#[cfg(test)]
mod tests;
mod updater;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::BoxFuture;
use roost_core::admin::readiness::Health;
use roost_core::cluster::call::Call;
use roost_core::cluster::call_error::{CallError, grpc};
use roost_core::cluster::metastore::{Metastore, reply};
use roost_core::cluster::method_table::{Api, MethodTable, Row};
use roost_core::cluster::peers::Peers;
use roost_core::config::Overrides;
use roost_core::error::Rejection;
use roost_core::pb::settings::settings_server::{self, SettingsServer};
use roost_core::pb::settings::{
    ChangeSettingsRequest, ChangeSettingsResponse, GetMilvusValuesRequest, GetMilvusValuesResponse, NodeSettings,
    SetLogLevelRequest, SetLogLevelResponse, ShowSettingsRequest, ShowSettingsResponse,
};
use roost_core::process::shutdown::Shutdown;
use roost_core::rpc::component::{Component, limited};
use roost_core::services::Services;
use roost_core::state::settings::MAX_CHANGES;
use roost_core::state::{Command, Reply};
use tokio::sync::Mutex;
use tonic::service::Routes;
use tonic::{Request, Response, Status};

use change::Planner;
use members::Question;

pub use merge::{Base, one_line};
pub use updater::{SettingsUpdater, at_start, check_log};

const LOG_LEVEL: &str = "log.level";
/// How long a node waits for a leader before it shows what it has.
const BARRIER_WAIT: Duration = Duration::from_secs(3);
/// Directives that must last longer belong in `log.level`.
const LOG_LEVEL_TIME_MAX: Duration = Duration::from_secs(30 * 24 * 60 * 60);

/// The service. Cheap to clone.
#[derive(Clone)]
pub struct Settings {
    updater: Arc<SettingsUpdater>,
    metastore: Metastore,
    peers: Arc<Peers>,
    readiness: Arc<Health>,
    /// Lets one change at a time be checked and committed, because the log rejects one that another has overtaken.
    changing: Arc<Mutex<()>>,
}

impl Settings {
    pub const METHODS: MethodTable = MethodTable {
        service: "roost.settings.v1.Settings",
        api: Api::Internal,
        rows: &[
            Row::here("ShowSettings").unaudited().viewer(),
            Row::log("ChangeSettings"),
            Row::here("GetMilvusValues").unaudited().viewer(),
            Row::here("SetLogLevel"),
        ],
    };

    pub fn new(services: &Services, updater: Arc<SettingsUpdater>) -> Self {
        let (metastore, readiness) = (services.metastore.clone(), services.health.clone());
        Settings { updater, metastore, peers: services.peers.clone(), readiness, changing: Arc::default() }
    }

    fn node_id(&self) -> u64 {
        self.metastore.replica().node_id()
    }

    /// Returns whether this node has all changes that were acknowledged before the call.
    async fn catch_up(&self, call: &Call) -> bool {
        if self.readiness.without_quorum() {
            return false;
        }
        let wait = BARRIER_WAIT.min(call.deadline.saturating_duration_since(Instant::now()) / 2);
        self.metastore.replica().read_barrier(Instant::now() + wait).await.is_ok()
    }

    async fn own_settings(&self, call: &Call) -> Result<NodeSettings, CallError> {
        let current = self.catch_up(call).await;
        let (settings, ignored) = self
            .updater
            .with_state(|state, running| (report::settings(state, running), state.merged.ignored.clone()))
            .await?;
        let log_directives = self.updater.log_level.added();
        Ok(NodeSettings { node: self.node_id(), current, settings, ignored, log_directives })
    }

    async fn show(&self, call: &Call, all_members: bool) -> Result<ShowSettingsResponse, CallError> {
        let mut others = self.metastore.replica().members();
        others.retain(|member| all_members && member.id != self.node_id());
        let asking = members::ask(&self.peers, &others, &Question::Settings, call.deadline);
        let (own, (mut nodes, unconfirmed)) = tokio::join!(self.own_settings(call), asking);
        nodes.insert(0, own?);
        Ok(ShowSettingsResponse { nodes, unconfirmed })
    }

    async fn change(&self, call: &Call, request: ChangeSettingsRequest) -> Result<ChangeSettingsResponse, CallError> {
        let turn = self.changing.lock().await;
        self.metastore.barrier(call).await?;
        let planning = self.updater.with_state(move |state, running| {
            let root = &running.etcd.root_path;
            Planner { base: &state.base, stored: &state.stored, ignored: &state.merged.ignored, root }.plan(&request)
        });
        let plan = match planning.await? {
            Ok(plan) => plan,
            Err(reason) => {
                // Succeeds if an earlier copy of this call was committed.
                self.metastore.refuse(call, Rejection::invalid(reason), reply!(Reply::SettingsChanged => ())).await?;
                return Ok(report::confirmation(self.show(call, true).await?, &Default::default(), Vec::new()));
            }
        };
        self.metastore.propose(call, Command::Settings(plan.command), reply!(Reply::SettingsChanged => ())).await?;
        drop(turn);
        Ok(report::confirmation(self.show(call, true).await?, &plan.keys, plan.warnings))
    }

    async fn milvus_values(&self, call: &Call, keys: Vec<String>) -> Result<GetMilvusValuesResponse, CallError> {
        if keys.len() > MAX_CHANGES {
            return Err(Rejection::invalid(format!("name at most {MAX_CHANGES} keys")).into());
        }
        self.catch_up(call).await;
        let values = self.updater.with_state(|state, running| report::milvus_values(state, running, keys)).await?;
        Ok(GetMilvusValuesResponse { values })
    }

    async fn log_level(&self, call: &Call, request: SetLogLevelRequest) -> Result<SetLogLevelResponse, CallError> {
        let duration = Some(Duration::from_millis(request.duration_ms)).filter(|duration| !duration.is_zero());
        if duration > Some(LOG_LEVEL_TIME_MAX) {
            return Err(Rejection::invalid("for more than 30 days, set log.level").into());
        }
        let directives = self.checked_directives(request.directives.clone()).await?;
        let own = self.node_id();
        let is_meant = |id: u64| request.node == 0 || request.node == id;
        let mut others = self.metastore.replica().members();
        others.retain(|member| !request.forwarded && member.id != own && is_meant(member.id));
        if others.is_empty() && !is_meant(own) {
            return Err(Rejection::invalid(format!("node {own} knows no member {}", request.node)).into());
        }
        let mut confirmed = Vec::new();
        if is_meant(own) {
            self.updater.log_level.add(directives, duration);
            confirmed.push(own);
        }
        let (answers, unconfirmed) =
            members::ask(&self.peers, &others, &Question::LogLevel(request), call.deadline).await;
        confirmed.extend(answers.iter().map(|answer| answer.node));
        confirmed.sort_unstable();
        Ok(SetLogLevelResponse { confirmed, unconfirmed })
    }

    /// Reads directives as the value of `log.level` is read.
    async fn checked_directives(&self, directives: String) -> Result<String, CallError> {
        if directives.trim().is_empty() {
            return Ok(String::new());
        }
        let overrides = Overrides { own: BTreeMap::from([(LOG_LEVEL.to_owned(), directives)]), ..Default::default() };
        let resolving = self.updater.with_state(move |state, _| state.base.resolve(&overrides));
        let resolved = resolving.await?.map_err(|error| Rejection::invalid(merge::one_line(&error)))?;
        match resolved.warnings.iter().find(|warning| warning.key == LOG_LEVEL) {
            Some(doubt) => Err(Rejection::invalid(doubt.to_string()).into()),
            None => Ok(resolved.config.log.level),
        }
    }
}

#[tonic::async_trait]
impl settings_server::Settings for Settings {
    async fn show_settings(
        &self,
        request: Request<ShowSettingsRequest>,
    ) -> Result<Response<ShowSettingsResponse>, Status> {
        let call = Call::of(&request)?;
        grpc(self.show(&call, request.into_inner().all_members).await)
    }

    async fn change_settings(
        &self,
        request: Request<ChangeSettingsRequest>,
    ) -> Result<Response<ChangeSettingsResponse>, Status> {
        let call = Call::of(&request)?;
        grpc(self.change(&call, request.into_inner()).await)
    }

    async fn get_milvus_values(
        &self,
        request: Request<GetMilvusValuesRequest>,
    ) -> Result<Response<GetMilvusValuesResponse>, Status> {
        let call = Call::of(&request)?;
        grpc(self.milvus_values(&call, request.into_inner().keys).await)
    }

    async fn set_log_level(
        &self,
        request: Request<SetLogLevelRequest>,
    ) -> Result<Response<SetLogLevelResponse>, Status> {
        let call = Call::of(&request)?;
        grpc(self.log_level(&call, request.into_inner()).await)
    }
}

impl Component for Settings {
    fn methods(&self) -> &'static [MethodTable] {
        &[Settings::METHODS]
    }

    fn add_to(&self, routes: Routes) -> Routes {
        routes.add_service(limited!(SettingsServer<_>, self.clone()))
    }

    fn serve(&self, shutdown: Shutdown) -> BoxFuture<'static, ()> {
        Box::pin(self.updater.clone().run(shutdown))
    }
}
