//! The operator API for loaded collections (`proto/roost/serving.proto`), used by `roostctl`.

use std::collections::BTreeMap;

use roost_cluster::call::Call;
use roost_cluster::call_error::{CallError, to_grpc};
use roost_cluster::method_table::{ApiKind, MethodSpec, MethodTable};
use roost_cluster::rpc::handler::CallContext;
use roost_config::SegmentPolicy;
use roost_state_machine::error::Rejection;
use roost_state_machine::pb::serving::serving_server::Serving;
use roost_state_machine::pb::serving::*;
use roost_state_machine::pb::store;
use roost_state_machine::state::serving::SetBalance;
use roost_state_machine::state::{GroupConfig, View};
use tonic::{Request, Response, Status};

use super::QueryCoord;
use super::progress::LoadProgress;
use super::serving::live_nodes;

type RpcResult<T> = Result<Response<T>, Status>;

/// Returns `None` for an empty name.
fn parse_policy(name: &str) -> Result<Option<SegmentPolicy>, Rejection> {
    (!name.is_empty()).then(|| name.parse::<SegmentPolicy>().map_err(Rejection::invalid)).transpose()
}

fn saturating_u32(replicas: usize) -> u32 {
    u32::try_from(replicas).unwrap_or(u32::MAX)
}

/// Reads each load and each group once.
fn read_groups(view: &View<'_>) -> Result<ListGroupsResponse, CallError> {
    let mut replicas = BTreeMap::<String, usize>::new();
    for replica in view.loads(None, usize::MAX)?.into_iter().flat_map(|load| load.replicas) {
        *replicas.entry(replica.resource_group).or_default() += 1;
    }
    let live = live_nodes(view.workers()?);
    let mut rows: Vec<_> = view.resource_groups()?.into_values().collect();
    rows.sort_by_key(|row| row.created);
    let to_proto = |row: store::ResourceGroup| {
        let config = GroupConfig::from(&row.config());
        Group {
            requests: config.requests,
            limits: config.limits,
            nodes: row.nodes.into_iter().filter(|id| live.contains_key(id)).collect(),
            replicas: saturating_u32(replicas.get(&row.name).copied().unwrap_or(0)),
            transfer_from: config.transfer_from,
            transfer_to: config.transfer_to,
            labels: config.node_labels.into_iter().collect(),
            name: row.name,
        }
    };
    Ok(ListGroupsResponse { groups: rows.into_iter().map(to_proto).collect() })
}

impl QueryCoord {
    /// Returns the loads of the collections in `filter`, or all loads. Must run on the leader.
    pub async fn loads(&self, call: &Call, filter: Option<Vec<i64>>) -> Result<Vec<Load>, CallError> {
        let cache = self.serving.cache.clone();
        let read = move |view: &View<'_>| {
            let rows = match filter {
                Some(ids) => ids.into_iter().filter_map(|id| view.load(id).transpose()).collect::<Result<_, _>>()?,
                None => view.loads(None, usize::MAX)?,
            };
            let mut loads = Vec::new();
            for load in rows {
                let Some(row) = view.collection_by_id(load.collection_id)? else { continue };
                let Some(progress) = LoadProgress::read(view, row.id)? else { continue };
                loads.push(Load {
                    collection_id: row.id,
                    database: view.database_by_id(row.database_id)?.unwrap_or_default().name,
                    collection: row.name,
                    percent: progress.percent(),
                    replicas: saturating_u32(load.replicas.len()),
                    answering: None,
                    idle: view.serving(row.id)?.is_idle(),
                    groups: load.replicas.into_iter().map(|replica| replica.resource_group).collect(),
                    error: cache.stall_reason(row.id).unwrap_or_default(),
                    given_up: progress.why_given_up(cache.abort_reason(row.id)).unwrap_or_default(),
                });
            }
            Ok(loads)
        };
        self.metastore.list(call, read).await
    }

    /// Returns all loads, each with its number of serving replicas (`answering`) as of the last check.
    async fn loads_with_health(&self, call: &Call) -> Result<ListLoadsResponse, CallError> {
        let mut loads = self.loads(call, None).await?;
        // The control loop does not run during a migration from Milvus, so the health may be unavailable.
        let (health_by_id, _) = self.collection_health().await.unwrap_or_default();
        for load in &mut loads {
            let Some(health) = health_by_id.get(&load.collection_id) else { continue };
            load.answering = Some(saturating_u32(health.serving_replicas));
            if load.error.is_empty() && health.serving_replicas < health.replicas {
                load.error = health.failure.clone().unwrap_or_default();
            }
        }
        Ok(ListLoadsResponse { loads })
    }

    /// Returns the ongoing and recent recoveries of failed or draining query nodes. Must run on the leader.
    pub async fn recoveries(&self) -> Result<Vec<Recovery>, CallError> {
        self.serving.with_state(|state| state.recoveries()).await
    }

    async fn plan(&self, request: &CallContext<PlanLoadRequest>) -> Result<PlanLoadResponse, CallError> {
        let policy = parse_policy(&request.message.policy)?;
        let row = self.collection(request, &request.message.db_name, &request.message.collection).await?;
        self.serving.with_state(move |state| state.explain(&row, policy)).await?
    }

    /// Updates the balance settings that the request specifies, and returns the resulting settings.
    pub(super) async fn update_balance(&self, request: &CallContext<SetBalanceRequest>) -> Result<Balance, CallError> {
        let SetBalanceRequest { policy: name, suspended } = &request.message;
        let parsed = name.as_deref().map(parse_policy).transpose()?;
        let policy = parsed.map(|parsed| parsed.map_or("", SegmentPolicy::name).to_owned());
        if policy.is_some() || suspended.is_some() {
            self.metastore.propose(&request.call, SetBalance { policy, suspended: *suspended }).await?;
        }
        let view = self.metastore.view(&request.call).await?;
        let (policy, suspended) = self.serving.balance_settings(&view)?;
        Ok(Balance { policy: policy.name().to_owned(), suspended })
    }
}

impl QueryCoord {
    pub const OPERATOR_METHODS: MethodTable = MethodTable {
        service: "roost.serving.v1.Serving",
        api: ApiKind::Internal,
        methods: &[
            MethodSpec::leader("ListLoads").unaudited().viewer(),
            MethodSpec::leader("PlanLoad").unaudited().viewer(),
            MethodSpec::write("SetBalance").operator(),
            MethodSpec::leader("ListRecoveries").unaudited().viewer(),
            MethodSpec::leader("CheckReplicas").unaudited().viewer(),
            MethodSpec::local("ListGroups").unaudited().viewer(),
        ],
    };
}

#[tonic::async_trait]
impl Serving for QueryCoord {
    async fn list_loads(&self, request: Request<ListLoadsRequest>) -> RpcResult<ListLoadsResponse> {
        to_grpc(self.loads_with_health(&Call::from_request(&request)?).await)
    }

    async fn plan_load(&self, request: Request<PlanLoadRequest>) -> RpcResult<PlanLoadResponse> {
        to_grpc(self.plan(&CallContext::from_request(request)?).await)
    }

    async fn set_balance(&self, request: Request<SetBalanceRequest>) -> RpcResult<Balance> {
        to_grpc(self.update_balance(&CallContext::from_request(request)?).await)
    }

    async fn list_recoveries(&self, _: Request<ListRecoveriesRequest>) -> RpcResult<ListRecoveriesResponse> {
        to_grpc(self.recoveries().await.map(|recoveries| ListRecoveriesResponse { recoveries }))
    }

    async fn list_groups(&self, request: Request<ListGroupsRequest>) -> RpcResult<ListGroupsResponse> {
        to_grpc(self.metastore.list(&Call::from_request(&request)?, read_groups).await)
    }

    async fn check_replicas(&self, request: Request<CheckReplicasRequest>) -> RpcResult<CheckReplicasResponse> {
        to_grpc(self.check_compliance(&CallContext::from_request(request)?).await)
    }
}
