//! Dynamic settings, which can be changed while the cluster runs (`proto/roost/settings.proto`).
//!
//! - `merge` overlays the cluster's values on a node's configuration; `updater` applies the result to this node.
//! - `change` validates a change before it is proposed; `members` queries the other nodes.
//! - `report` formats settings for operators; `log_level` manages the logging filter.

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

use change::SettingsPlanner;
use futures::future::BoxFuture;
use members::MemberRequest;
use roost_cluster::call::Call;
use roost_cluster::call_error::{CallError, to_grpc};
use roost_cluster::metastore::Metastore;
use roost_cluster::method_table::{ApiKind, MethodSpec, MethodTable};
use roost_cluster::peers::Peers;
use roost_cluster::rpc::component::{Component, limited};
use roost_config::ConfigOverrides;
use roost_milvus::inspect::readiness::NodeHealth;
use roost_milvus::services::NodeServices;
use roost_platform::process::shutdown::Shutdown;
use roost_state_machine::error::Rejection;
use roost_state_machine::pb::settings::settings_server::{self, SettingsServer};
use roost_state_machine::pb::settings::{
    ChangeSettingsRequest, ChangeSettingsResponse, GetMilvusValuesRequest, GetMilvusValuesResponse, NodeSettings,
    SetLogLevelRequest, SetLogLevelResponse, ShowSettingsRequest, ShowSettingsResponse,
};
use roost_state_machine::state::cluster::settings::MAX_CHANGES;
use roost_state_machine::state::engine::reply::SettingsChanged;
use tokio::sync::Mutex;
use tonic::service::Routes;
use tonic::{Request, Response, Status};

pub use merge::{BaseConfig, format_error};
pub use updater::{SettingsUpdater, check_wal_kind, startup_config};

const LOG_LEVEL: &str = "log.level";
/// How long a node waits for the read barrier before it reports possibly stale settings.
const BARRIER_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum duration of a temporary log level override. Longer changes belong in `log.level`.
const LOG_LEVEL_TIME_MAX: Duration = Duration::from_secs(30 * 24 * 60 * 60);

/// Cheap to clone.
#[derive(Clone)]
pub struct SettingsService {
    updater: Arc<SettingsUpdater>,
    metastore: Metastore,
    peers: Arc<Peers>,
    readiness: Arc<NodeHealth>,
    /// Serializes changes, because the state machine rejects a change that was validated against an older revision.
    change_lock: Arc<Mutex<()>>,
}

impl SettingsService {
    pub const METHODS: MethodTable = MethodTable {
        service: "roost.settings.v1.Settings",
        api: ApiKind::Internal,
        methods: &[
            MethodSpec::local("ShowSettings").unaudited().viewer(),
            MethodSpec::write("ChangeSettings"),
            MethodSpec::local("GetMilvusValues").unaudited().viewer(),
            MethodSpec::local("SetLogLevel"),
        ],
    };

    pub fn new(services: &NodeServices, updater: Arc<SettingsUpdater>) -> Self {
        let metastore = services.metastore.clone();
        let readiness = services.health.clone();
        SettingsService { updater, metastore, peers: services.peers.clone(), readiness, change_lock: Arc::default() }
    }

    fn node_id(&self) -> u64 {
        self.metastore.raft().node_id()
    }

    /// Returns whether this node has all changes that were acknowledged before the call.
    async fn catch_up(&self, call: &Call) -> bool {
        if self.readiness.is_quorum_lost() {
            return false;
        }
        let timeout = BARRIER_TIMEOUT.min(call.deadline.saturating_duration_since(Instant::now()) / 2);
        self.metastore.raft().read_barrier(Instant::now() + timeout).await.is_ok()
    }

    async fn local_settings(&self, call: &Call) -> Result<NodeSettings, CallError> {
        let current = self.catch_up(call).await;
        let (settings, ignored) = self
            .updater
            .with_state(|state, running| (report::settings(state, running), state.merged.ignored.clone()))
            .await?;
        let log_directives = self.updater.log_level.overrides();
        Ok(NodeSettings { node: self.node_id(), current, settings, ignored, log_directives })
    }

    async fn show(&self, call: &Call, all_members: bool) -> Result<ShowSettingsResponse, CallError> {
        let mut others = self.metastore.raft().members();
        others.retain(|member| all_members && member.id != self.node_id());
        let remote = members::fan_out(&self.peers, &others, &MemberRequest::Settings, call.deadline);
        let (local, (mut nodes, unconfirmed)) = tokio::join!(self.local_settings(call), remote);
        nodes.insert(0, local?);
        Ok(ShowSettingsResponse { nodes, unconfirmed })
    }

    async fn change(&self, call: &Call, request: ChangeSettingsRequest) -> Result<ChangeSettingsResponse, CallError> {
        let guard = self.change_lock.lock().await;
        self.metastore.read_barrier(call).await?;
        let planning = self.updater.with_state(move |state, running| {
            let root = &running.etcd.root_path;
            SettingsPlanner { base: &state.base, stored: &state.stored, ignored: &state.merged.ignored, root }
                .plan(&request)
        });
        let plan = match planning.await? {
            Ok(plan) => plan,
            Err(reason) => {
                // This succeeds instead of rejecting if the call is a retry whose earlier attempt was committed.
                self.metastore.reject::<SettingsChanged>(call, Rejection::invalid(reason)).await?;
                return Ok(report::change_response(self.show(call, true).await?, &Default::default(), Vec::new()));
            }
        };
        self.metastore.propose(call, plan.command).await?;
        drop(guard);
        Ok(report::change_response(self.show(call, true).await?, &plan.keys, plan.warnings))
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
        let directives = self.parse_directives(request.directives.clone()).await?;
        let local = self.node_id();
        let is_target = |id: u64| request.node == 0 || request.node == id;
        let mut others = self.metastore.raft().members();
        others.retain(|member| !request.forwarded && member.id != local && is_target(member.id));
        if others.is_empty() && !is_target(local) {
            return Err(Rejection::invalid(format!("node {local} knows no member {}", request.node)).into());
        }
        let mut confirmed = Vec::new();
        if is_target(local) {
            self.updater.log_level.set_overrides(directives, duration);
            confirmed.push(local);
        }
        let (responses, unconfirmed) =
            members::fan_out(&self.peers, &others, &MemberRequest::LogLevel(request), call.deadline).await;
        confirmed.extend(responses.iter().map(|response| response.node));
        confirmed.sort_unstable();
        Ok(SetLogLevelResponse { confirmed, unconfirmed })
    }

    /// Validates `directives` with the parser of `log.level`.
    async fn parse_directives(&self, directives: String) -> Result<String, CallError> {
        if directives.trim().is_empty() {
            return Ok(String::new());
        }
        let overrides =
            ConfigOverrides { roost: BTreeMap::from([(LOG_LEVEL.to_owned(), directives)]), ..Default::default() };
        let resolving = self.updater.with_state(move |state, _| state.base.resolve(&overrides));
        let resolved = resolving.await?.map_err(|error| Rejection::invalid(merge::format_error(&error)))?;
        match resolved.warnings.iter().find(|warning| warning.key == LOG_LEVEL) {
            Some(warning) => Err(Rejection::invalid(warning.to_string()).into()),
            None => Ok(resolved.config.log.level),
        }
    }
}

#[tonic::async_trait]
impl settings_server::Settings for SettingsService {
    async fn show_settings(
        &self,
        request: Request<ShowSettingsRequest>,
    ) -> Result<Response<ShowSettingsResponse>, Status> {
        let call = Call::from_request(&request)?;
        to_grpc(self.show(&call, request.into_inner().all_members).await)
    }

    async fn change_settings(
        &self,
        request: Request<ChangeSettingsRequest>,
    ) -> Result<Response<ChangeSettingsResponse>, Status> {
        let call = Call::from_request(&request)?;
        to_grpc(self.change(&call, request.into_inner()).await)
    }

    async fn get_milvus_values(
        &self,
        request: Request<GetMilvusValuesRequest>,
    ) -> Result<Response<GetMilvusValuesResponse>, Status> {
        let call = Call::from_request(&request)?;
        to_grpc(self.milvus_values(&call, request.into_inner().keys).await)
    }

    async fn set_log_level(
        &self,
        request: Request<SetLogLevelRequest>,
    ) -> Result<Response<SetLogLevelResponse>, Status> {
        let call = Call::from_request(&request)?;
        to_grpc(self.log_level(&call, request.into_inner()).await)
    }
}

impl Component for SettingsService {
    fn methods(&self) -> &'static [MethodTable] {
        &[SettingsService::METHODS]
    }

    fn add_routes(&self, routes: Routes) -> Routes {
        routes.add_service(limited!(SettingsServer<_>, self.clone()))
    }

    fn serve(&self, shutdown: Shutdown) -> BoxFuture<'static, ()> {
        Box::pin(self.updater.clone().run(shutdown))
    }
}
