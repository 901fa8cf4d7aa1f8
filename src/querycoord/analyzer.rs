//! Text analyzers run in Milvus' nodes. Any query node inside a streaming node can validate and run them. The analyzer
//! of a field runs only on the delegators of a loaded collection.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use roost_core::cluster::call::Call;
use roost_core::cluster::call_error::CallError;
use roost_core::cluster::metastore::Metastore;
use roost_core::error::Rejection;
use roost_core::nodes::file_resources;
use roost_core::nodes::milvus_channel::MilvusCluster;
use roost_core::pb::common;
use roost_core::pb::milvus::{self, RunAnalyzerResponse};
use roost_core::pb::query::{
    AnalyzerInfo, GetShardLeadersRequest, RunAnalyzerRequest, ValidateAnalyzerRequest, ValidateAnalyzerResponse,
};
use roost_core::pb::store::Worker;
use roost_core::rpc::handler::CallContext;
use roost_core::state::file_resource;
use tokio::task::JoinSet;
use tonic::Request;

use super::QueryCoord;
use super::built_in::is_built_in;
use super::release::until;
use super::serving::{NodeError, connect, live};
use crate::limits;

/// The next node is asked too if no answer has come after this time.
const NEXT_NODE_PAUSE: Duration = Duration::from_millis(200);

/// Returns the first answer of a streaming node that is not about the node's own state.
macro_rules! ask_any {
    ($metastore:expr, $cluster:expr, $call:expr, $until:expr, $method:ident($request:expr)) => {{
        let workers = streaming_nodes($metastore, $call).await?;
        let calls = workers.iter().filter_map(|worker| connect($cluster, worker)).map(|mut client| {
            let request = Request::new($request.clone());
            async move {
                let answer = client.$method(request).await;
                let answer =
                    answer.map_err(|status| NodeError::Unreachable(status.message().to_owned()).to_string())?;
                match &answer.get_ref().status {
                    Some(status) if is_not_serving(status) => Err(status.reason.clone()),
                    _ => Ok(answer.into_inner()),
                }
            }
        });
        first_answer(calls, $until).await.map_err(|why| unchecked(&why).into())
    }};
}

/// Starts one call after the other, without ending the earlier ones. Returns the first answer, or why there is none.
async fn first_answer<T: Send + 'static>(
    mut calls: impl Iterator<Item = impl Future<Output = Result<T, String>> + Send + 'static>,
    until: Instant,
) -> Result<T, String> {
    let mut running = JoinSet::new();
    let mut why = "no streaming node is there".to_owned();
    while Instant::now() < until {
        if let Some(call) = calls.next() {
            running.spawn(call);
        }
        let next_at = until.min(Instant::now() + NEXT_NODE_PAUSE);
        match tokio::time::timeout_at(next_at.into(), running.join_next()).await {
            Ok(Some(Ok(Ok(answer)))) => return Ok(answer),
            Ok(Some(Ok(Err(failure)))) => why = failure,
            Ok(None) => return Err(why),
            Ok(Some(Err(_))) | Err(_) => {}
        }
    }
    Err("no streaming node answered in time".to_owned())
}

/// Fails unless nodes can create all of these analyzers. A streaming node ends if a collection has an invalid one. If
/// no node answers, only built-in analyzers pass.
pub async fn validate_analyzers(
    metastore: &Metastore,
    cluster: &MilvusCluster,
    call: &Call,
    analyzer_infos: Vec<AnalyzerInfo>,
) -> Result<(), CallError> {
    if analyzer_infos.is_empty() {
        return Ok(());
    }
    let are_built_in = analyzer_infos.iter().all(|info| is_built_in(&info.params));
    let named = supply_resources(metastore, cluster, call, &analyzer_infos).await?;
    let request = ValidateAnalyzerRequest { base: None, analyzer_infos };
    match ask_to_validate(metastore, cluster, call, &request).await {
        Ok(answer) => {
            verdict(&answer.status.unwrap_or_default())?;
            Ok(check_resources(&answer.resource_ids, &named)?)
        }
        Err(CallError::Rejected(Rejection::Unavailable { .. })) if are_built_in => Ok(()),
        Err(error) => Err(error),
    }
}

/// Returns the ids of the file resources that the analyzers name, once all streaming nodes have their files.
async fn supply_resources(
    metastore: &Metastore,
    cluster: &MilvusCluster,
    call: &Call,
    infos: &[AnalyzerInfo],
) -> Result<Vec<i64>, CallError> {
    let names: BTreeSet<String> = infos.iter().flat_map(|info| file_resource::named_by(&info.params)).collect();
    if names.is_empty() {
        return Ok(Vec::new());
    }
    metastore.barrier(call).await?;
    let until = until(call, Some(limits::QUERY_NODE_CALL_WAIT));
    let list = file_resources::supply_streaming_nodes(metastore, cluster, until).await?;
    Ok(list.resources.iter().filter(|resource| names.contains(&resource.name)).map(|resource| resource.id).collect())
}

/// The log finds the resources of a collection by their names. One that it missed could be removed while it is in use.
fn check_resources(read_by_node: &[i64], named: &[i64]) -> Result<(), Rejection> {
    let Some(id) = read_by_node.iter().find(|id| !named.contains(id)) else { return Ok(()) };
    let detail = format!("Roost does not support the way in which an analyzer names the file resource {id}");
    Err(Rejection::Unimplemented { detail })
}

async fn ask_to_validate(
    metastore: &Metastore,
    cluster: &MilvusCluster,
    call: &Call,
    request: &ValidateAnalyzerRequest,
) -> Result<ValidateAnalyzerResponse, CallError> {
    // The change that follows needs time too.
    let half = call.deadline.saturating_duration_since(Instant::now()) / 2;
    let until = until(call, Some(half.min(limits::QUERY_NODE_CALL_WAIT)));
    ask_any!(metastore, cluster, call, until, validate_analyzer(request))
}

fn verdict(status: &common::Status) -> Result<(), Rejection> {
    if status.code == 0 && status.error_code == 0 {
        return Ok(());
    }
    if status.code != Rejection::invalid("").code() {
        return Err(unchecked(&status.reason));
    }
    Err(Rejection::invalid(status.reason.strip_suffix(": invalid parameter").unwrap_or(&status.reason)))
}

/// Whether the node is starting or stopping.
fn is_not_serving(status: &common::Status) -> bool {
    status.code == Rejection::NotReady { detail: String::new() }.code()
}

fn unchecked(why: &str) -> Rejection {
    Rejection::Unavailable { detail: format!("no node can check analyzers: {why}") }
}

async fn streaming_nodes(metastore: &Metastore, call: &Call) -> Result<Vec<Worker>, CallError> {
    let view = metastore.view(call).await?;
    let workers = live(view.workers()?);
    Ok(workers.into_values().filter(Worker::is_streamer).collect())
}

impl QueryCoord {
    pub async fn validate_analyzer(
        &self,
        asked: &CallContext<ValidateAnalyzerRequest>,
    ) -> Result<ValidateAnalyzerResponse, CallError> {
        ask_to_validate(&self.metastore, &self.serving.cluster, &asked.call, &asked.message).await
    }

    pub(super) async fn run_analyzer(
        &self,
        asked: &CallContext<RunAnalyzerRequest>,
    ) -> Result<RunAnalyzerResponse, CallError> {
        let until = until(&asked.call, Some(limits::QUERY_NODE_CALL_WAIT));
        ask_any!(&self.metastore, &self.serving.cluster, &asked.call, until, run_analyzer(asked.message))
    }

    /// Runs an analyzer for a client: the given one, or that of a field.
    pub async fn analyze(
        &self,
        asked: &CallContext<milvus::RunAnalyzerRequest>,
    ) -> Result<RunAnalyzerResponse, CallError> {
        let request = &asked.message;
        if request.placeholder.is_empty() {
            return Ok(RunAnalyzerResponse { status: Some(common::Status::default()), results: Vec::new() });
        }
        let any = RunAnalyzerRequest {
            placeholder: request.placeholder.clone(),
            with_detail: request.with_detail,
            with_hash: request.with_hash,
            ..RunAnalyzerRequest::default()
        };
        if request.collection_name.is_empty() {
            let any = RunAnalyzerRequest { analyzer_params: request.analyzer_params.clone(), ..any };
            return self.run_analyzer(&asked.about(any)).await;
        }
        check_field_request(request)?;
        let row = self.collection(asked, &request.db_name, &request.collection_name).await?;
        let schema = row.decoded_schema()?;
        let field = schema.fields.iter().find(|field| field.name == request.field_name);
        let field = field.ok_or_else(|| Rejection::FieldNotFound { field: request.field_name.clone() })?;
        let analyzer_names = request.analyzer_names.clone();
        self.ask_delegator(asked, row.id, RunAnalyzerRequest { field_id: field.field_id, analyzer_names, ..any }).await
    }

    /// Sends the request to a delegator of any vchannel of the collection.
    async fn ask_delegator<T>(
        &self,
        asked: &CallContext<T>,
        collection_id: i64,
        request: RunAnalyzerRequest,
    ) -> Result<RunAnalyzerResponse, CallError> {
        let leaders = GetShardLeadersRequest { collection_id, ..GetShardLeadersRequest::default() };
        let shards = self.shard_leaders(&asked.about(leaders)).await?.shards;
        let mut why = "no delegator is there".to_owned();
        let delegators = shards.iter().flat_map(|shard| {
            let channel = |node: &i64| (shard.channel_name.clone(), *node);
            shard.node_ids.iter().map(channel).collect::<Vec<_>>()
        });
        for (channel, node) in delegators.collect::<Vec<_>>() {
            let worker = self.live_node(asked, node).await?;
            let Some(mut client) = connect(&self.serving.cluster, &worker) else { continue };
            let request = RunAnalyzerRequest { channel, ..request.clone() };
            let call = client.run_analyzer(Request::new(request));
            match tokio::time::timeout(limits::QUERY_NODE_CALL_WAIT, call).await {
                Ok(Ok(answer)) => return Ok(answer.into_inner()),
                Ok(Err(status)) => why = NodeError::Unreachable(status.message().to_owned()).to_string(),
                Err(_) => why = format!("node {node} did not answer"),
            }
        }
        Err(Rejection::Unavailable { detail: format!("no delegator can run the analyzer: {why}") }.into())
    }
}

/// Checks a request for the analyzer of a field.
fn check_field_request(request: &milvus::RunAnalyzerRequest) -> Result<(), Rejection> {
    let (names, texts) = (request.analyzer_names.len(), request.placeholder.len());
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
