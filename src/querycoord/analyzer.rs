//! Validates and runs text analyzers by forwarding them to Milvus nodes. Any query node embedded in a streaming node
//! can do both, but a field's analyzer runs only on the delegators of its loaded collection.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use roost_cluster::call::Call;
use roost_cluster::call_error::CallError;
use roost_cluster::metastore::Metastore;
use roost_cluster::rpc::handler::CallContext;
use roost_datacoord::AnalyzerCheck;
use roost_milvus::nodes::file_resources;
use roost_milvus::nodes::milvus_channel::MilvusCluster;
use roost_milvus::schema::collect_analyzers;
use roost_state_machine::error::Rejection;
use roost_state_machine::pb::common;
use roost_state_machine::pb::milvus::{self, RunAnalyzerResponse};
use roost_state_machine::pb::query::{
    AnalyzerInfo, GetShardLeadersRequest, RunAnalyzerRequest, ValidateAnalyzerRequest, ValidateAnalyzerResponse,
};
use roost_state_machine::pb::schema::FieldSchema;
use roost_state_machine::pb::store::Worker;
use roost_state_machine::state::catalog::file_resource;
use tokio::task::JoinSet;
use tonic::Request;

use super::QueryCoord;
use super::built_in::is_built_in;
use super::release::wait_deadline;
use super::serving::{QueryNodeError, connect, live_nodes};
use crate::limits;

/// How long to wait for a response before also sending the request to the next node.
const HEDGE_DELAY: Duration = Duration::from_millis(200);

/// Sends a hedged request to the streaming nodes and returns the first response, ignoring nodes that are not ready.
macro_rules! call_any_node {
    ($metastore:expr, $cluster:expr, $call:expr, $until:expr, $method:ident($request:expr)) => {{
        let workers = streaming_nodes($metastore, $call).await?;
        let calls = workers.iter().filter_map(|worker| connect($cluster, worker)).map(|mut client| {
            let request = Request::new($request.clone());
            async move {
                let answer = client.$method(request).await;
                let answer =
                    answer.map_err(|status| QueryNodeError::Unreachable(status.message().to_owned()).to_string())?;
                match &answer.get_ref().status {
                    Some(status) if is_not_serving(status) => Err(status.reason.clone()),
                    _ => Ok(answer.into_inner()),
                }
            }
        });
        hedge(calls, $until).await.map_err(|why| unavailable(&why).into())
    }};
}

/// Starts the calls one by one without cancelling earlier ones. Returns the first response, or why none succeeded.
async fn hedge<T: Send + 'static>(
    mut calls: impl Iterator<Item = impl Future<Output = Result<T, String>> + Send + 'static>,
    deadline: Instant,
) -> Result<T, String> {
    let mut running = JoinSet::new();
    let mut reason = "no streaming node is there".to_owned();
    while Instant::now() < deadline {
        if let Some(call) = calls.next() {
            running.spawn(call);
        }
        let next_at = deadline.min(Instant::now() + HEDGE_DELAY);
        match tokio::time::timeout_at(next_at.into(), running.join_next()).await {
            Ok(Some(Ok(Ok(response)))) => return Ok(response),
            Ok(Some(Ok(Err(failure)))) => reason = failure,
            Ok(None) => return Err(reason),
            Ok(Some(Err(_))) | Err(_) => {}
        }
    }
    Err("no streaming node answered in time".to_owned())
}

/// Fails unless a node can create all of these analyzers, because an invalid analyzer in a collection crashes the
/// streaming node. If no node responds, only built-in analyzers are accepted.
pub async fn validate_analyzers(
    metastore: &Metastore,
    cluster: &MilvusCluster,
    call: &Call,
    analyzer_infos: Vec<AnalyzerInfo>,
) -> Result<(), CallError> {
    if analyzer_infos.is_empty() {
        return Ok(());
    }
    let synced_ids = sync_resources(metastore, cluster, call, &analyzer_infos).await?;
    let request = ValidateAnalyzerRequest { base: None, analyzer_infos };
    match validate_on_node(metastore, cluster, call, &request).await {
        Ok(response) => {
            check_status(&response.status.unwrap_or_default())?;
            Ok(check_resources(&response.resource_ids, &synced_ids)?)
        }
        Err(CallError::Rejected(Rejection::Unavailable { .. })) if are_built_in(&request) => Ok(()),
        Err(error) => Err(error),
    }
}

#[tonic::async_trait]
impl AnalyzerCheck for QueryCoord {
    async fn check(&self, call: &Call, fields: &[FieldSchema]) -> Result<(), CallError> {
        validate_analyzers(&self.metastore, &self.serving.cluster, call, collect_analyzers(fields)).await
    }
}

/// Syncs file resources to all streaming nodes if the analyzers reference any, and returns the referenced ids.
async fn sync_resources(
    metastore: &Metastore,
    cluster: &MilvusCluster,
    call: &Call,
    infos: &[AnalyzerInfo],
) -> Result<Vec<i64>, CallError> {
    let names: BTreeSet<String> = infos.iter().flat_map(|info| file_resource::names_in_params(&info.params)).collect();
    if names.is_empty() {
        return Ok(Vec::new());
    }
    metastore.read_barrier(call).await?;
    let deadline = wait_deadline(call, Some(half_remaining(call).max(limits::QUERY_RPC_TIMEOUT)));
    let list = file_resources::sync_streaming_nodes(metastore, cluster, deadline).await?;
    Ok(list.resources.iter().filter(|resource| names.contains(&resource.name)).map(|resource| resource.id).collect())
}

/// Rejects a resource that the node used but Roost did not find by name. The state machine tracks references by name,
/// so it could remove that resource while it is in use.
fn check_resources(used_ids: &[i64], synced_ids: &[i64]) -> Result<(), Rejection> {
    let Some(id) = used_ids.iter().find(|id| !synced_ids.contains(id)) else { return Ok(()) };
    let detail = format!("Roost does not support the way in which an analyzer names the file resource {id}");
    Err(Rejection::Unimplemented { detail })
}

async fn validate_on_node(
    metastore: &Metastore,
    cluster: &MilvusCluster,
    call: &Call,
    request: &ValidateAnalyzerRequest,
) -> Result<ValidateAnalyzerResponse, CallError> {
    let deadline = wait_deadline(call, Some(validation_timeout(call, request)));
    call_any_node!(metastore, cluster, call, deadline, validate_analyzer(request))
}

/// A node may need long to read a large dictionary. Only built-in analyzers can do without its answer.
fn validation_timeout(call: &Call, request: &ValidateAnalyzerRequest) -> Duration {
    let timeout = half_remaining(call);
    if are_built_in(request) { timeout.min(limits::QUERY_RPC_TIMEOUT) } else { timeout }
}

/// Leaves the other half for the steps that follow.
fn half_remaining(call: &Call) -> Duration {
    call.deadline.saturating_duration_since(Instant::now()) / 2
}

fn are_built_in(request: &ValidateAnalyzerRequest) -> bool {
    request.analyzer_infos.iter().all(|info| is_built_in(&info.params))
}

fn check_status(status: &common::Status) -> Result<(), Rejection> {
    if status.code == 0 && status.error_code == 0 {
        return Ok(());
    }
    if status.code != Rejection::invalid("").code() {
        return Err(unavailable(&status.reason));
    }
    Err(Rejection::invalid(status.reason.strip_suffix(": invalid parameter").unwrap_or(&status.reason)))
}

/// Whether the node is starting or stopping.
fn is_not_serving(status: &common::Status) -> bool {
    status.code == Rejection::NotReady { detail: String::new() }.code()
}

fn unavailable(reason: &str) -> Rejection {
    Rejection::Unavailable { detail: format!("no node can check analyzers: {reason}") }
}

async fn streaming_nodes(metastore: &Metastore, call: &Call) -> Result<Vec<Worker>, CallError> {
    let view = metastore.view(call).await?;
    let workers = live_nodes(view.workers()?);
    Ok(workers.into_values().filter(Worker::can_be_delegator).collect())
}

impl QueryCoord {
    pub async fn validate_analyzer(
        &self,
        request: &CallContext<ValidateAnalyzerRequest>,
    ) -> Result<ValidateAnalyzerResponse, CallError> {
        validate_on_node(&self.metastore, &self.serving.cluster, &request.call, &request.message).await
    }

    pub(super) async fn run_analyzer(
        &self,
        request: &CallContext<RunAnalyzerRequest>,
    ) -> Result<RunAnalyzerResponse, CallError> {
        let deadline = wait_deadline(&request.call, None);
        call_any_node!(&self.metastore, &self.serving.cluster, &request.call, deadline, run_analyzer(request.message))
    }

    /// Runs an analyzer for a client: either the one defined in the request, or a field's analyzer.
    pub async fn analyze(
        &self,
        request: &CallContext<milvus::RunAnalyzerRequest>,
    ) -> Result<RunAnalyzerResponse, CallError> {
        let message = &request.message;
        if message.placeholder.is_empty() {
            return Ok(RunAnalyzerResponse { status: Some(common::Status::default()), results: Vec::new() });
        }
        let base = RunAnalyzerRequest {
            placeholder: message.placeholder.clone(),
            with_detail: message.with_detail,
            with_hash: message.with_hash,
            ..RunAnalyzerRequest::default()
        };
        if message.collection_name.is_empty() {
            let base = RunAnalyzerRequest { analyzer_params: message.analyzer_params.clone(), ..base };
            return self.run_analyzer(&request.with_message(base)).await;
        }
        check_field_request(message)?;
        let row = self.collection(request, &message.db_name, &message.collection_name).await?;
        let schema = row.decoded_schema()?;
        let field = schema.fields.iter().find(|field| field.name == message.field_name);
        let field = field.ok_or_else(|| Rejection::FieldNotFound { field: message.field_name.clone() })?;
        let analyzer_names = message.analyzer_names.clone();
        self.run_on_delegator(request, row.id, RunAnalyzerRequest { field_id: field.field_id, analyzer_names, ..base })
            .await
    }

    /// Sends the request to a delegator of any vchannel of the collection.
    async fn run_on_delegator<T>(
        &self,
        ctx: &CallContext<T>,
        collection_id: i64,
        request: RunAnalyzerRequest,
    ) -> Result<RunAnalyzerResponse, CallError> {
        let get_leaders = GetShardLeadersRequest { collection_id, ..GetShardLeadersRequest::default() };
        let shards = self.shard_leaders(&ctx.with_message(get_leaders)).await?.shards;
        let mut reason = "no delegator is there".to_owned();
        let delegators = shards.iter().flat_map(|shard| {
            let channel = |node: &i64| (shard.channel_name.clone(), *node);
            shard.node_ids.iter().map(channel).collect::<Vec<_>>()
        });
        for (channel, node) in delegators.collect::<Vec<_>>() {
            let worker = self.live_node(ctx, node).await?;
            let Some(mut client) = connect(&self.serving.cluster, &worker) else { continue };
            let request = RunAnalyzerRequest { channel, ..request.clone() };
            let call = client.run_analyzer(Request::new(request));
            match tokio::time::timeout(limits::QUERY_RPC_TIMEOUT, call).await {
                Ok(Ok(response)) => return Ok(response.into_inner()),
                Ok(Err(status)) => reason = QueryNodeError::Unreachable(status.message().to_owned()).to_string(),
                Err(_) => reason = format!("node {node} did not answer"),
            }
        }
        Err(Rejection::Unavailable { detail: format!("no delegator can run the analyzer: {reason}") }.into())
    }
}

fn check_field_request(request: &milvus::RunAnalyzerRequest) -> Result<(), Rejection> {
    let names = request.analyzer_names.len();
    let texts = request.placeholder.len();
    let detail = if !request.analyzer_params.is_empty() {
        "run analyzer can't use analyzer params and (collection,field) in same time".to_owned()
    } else if request.field_name.is_empty() {
        "must set field name when collection name was set".to_owned()
    } else if names > 1 && names != texts {
        format!(
            "only support set one analyzer name for all text or set analyzer name for each text, \
             but now analyzer name num: {names}, text num: {texts}"
        )
    } else {
        return Ok(());
    };
    Err(Rejection::invalid(detail))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_dictionary_may_take_half_of_the_call() {
        let deadline = Instant::now() + Duration::from_secs(3600);
        let call = Call { request: None, principal: String::new(), source: String::new(), deadline };
        let timeout = |params: &str| {
            let analyzer_infos = vec![AnalyzerInfo { params: params.into(), ..AnalyzerInfo::default() }];
            validation_timeout(&call, &ValidateAnalyzerRequest { base: None, analyzer_infos })
        };
        assert_eq!(timeout(r#"{"type": "standard"}"#), limits::QUERY_RPC_TIMEOUT);
        assert!(timeout(r#"{"tokenizer": {"type": "lindera"}}"#) > Duration::from_secs(1200));
    }
}
