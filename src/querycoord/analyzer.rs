//! Text analyzers run in Milvus' nodes. Any query node inside a streaming node can validate and run them. The analyzer
//! of a field runs only on the delegators of a loaded collection.

use roost_core::cluster::call_error::CallError;
use roost_core::error::Rejection;
use roost_core::limits;
use roost_core::pb::common;
use roost_core::pb::milvus::{self, RunAnalyzerResponse};
use roost_core::pb::query::{
    GetShardLeadersRequest, RunAnalyzerRequest, ValidateAnalyzerRequest, ValidateAnalyzerResponse,
};
use roost_core::pb::store::Worker;
use roost_core::rpc::handler::CallContext;
use roost_core::state::View;
use tonic::Request;

use super::QueryCoord;
use super::serving::{NodeError, connect, live};

/// Calls one node after the other, and returns the first answer.
macro_rules! ask_any {
    ($this:ident, $asked:ident, $method:ident) => {{
        let mut why = "no streaming node is there".to_owned();
        for worker in $this.streaming_nodes($asked).await? {
            let Some(mut client) = connect(&$this.serving.cluster, &worker) else { continue };
            let call = client.$method(Request::new($asked.message.clone()));
            match tokio::time::timeout(limits::QUERY_NODE_CALL_WAIT, call).await {
                Ok(Ok(answer)) => return Ok(answer.into_inner()),
                Ok(Err(status)) => why = NodeError::Unreachable(status.message().to_owned()).to_string(),
                Err(_) => why = format!("node {} did not answer", worker.id),
            }
        }
        Err(Rejection::Unavailable { detail: format!("no node can check analyzers: {why}") }.into())
    }};
}

impl QueryCoord {
    pub async fn validate_analyzer(
        &self,
        asked: &CallContext<ValidateAnalyzerRequest>,
    ) -> Result<ValidateAnalyzerResponse, CallError> {
        ask_any!(self, asked, validate_analyzer)
    }

    pub(super) async fn run_analyzer(
        &self,
        asked: &CallContext<RunAnalyzerRequest>,
    ) -> Result<RunAnalyzerResponse, CallError> {
        ask_any!(self, asked, run_analyzer)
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

    async fn streaming_nodes<T>(&self, asked: &CallContext<T>) -> Result<Vec<Worker>, CallError> {
        let view = self.metastore.view(&asked.call).await?;
        let workers = live(View::new(view.as_ref()).workers()?);
        Ok(workers.into_values().filter(Worker::is_embedded).collect())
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
