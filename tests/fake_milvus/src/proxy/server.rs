//! The gRPC server of the simulated proxy. It serves the MilvusService calls that Roost forwards to proxies, and the
//! coordinator's calls to proxies. It rejects unsupported features rather than return a wrong result.

use std::pin::Pin;
use std::slice;
use std::sync::Arc;

use http::{HeaderMap, HeaderName, Uri};
use http_body::Frame;
use http_body_util::StreamBody;
use roost_cluster::rpc::handler::{StatusResponse, connection_database};
use roost_cluster::rpc::idempotency;
use roost_state_machine::error::{Rejection, ok_status};
use roost_state_machine::pb::common::{self, ServerInfo, StateCode};
use roost_state_machine::pb::milvus::{ListImportTasksRequest, RunAnalyzerRequest, RunAnalyzerResponse};
use roost_state_machine::pb::proxy::proxy_server::ProxyServer;
use tonic::body::Body;
use tonic::metadata::MetadataMap;
use tonic::service::Routes;
use tonic::{Request, Response, Status};
use tower::util::MapResponseLayer;

use super::Proxy;
use super::collection::unsupported;
use super::internal_service::ProxyService;
use super::policy::Demand;
use super::rows::milvus_service_server::{MilvusService, MilvusServiceServer};
use super::rows::{
    Connected, DeleteRequest, FlushRequest, FlushResponse, GetFlushStateRequest, GetFlushStateResponse, Health,
    HybridSearchRequest, ImportFiles, ImportStarted, ImportTask, ImportTaskId, ImportTasks, MutationResult,
    QueryRequest, QueryResults, Refused, SearchRequest, SearchResults, State, States, Unread, Version, WriteRequest,
};
use crate::advice::with_advice;
use crate::component::RpcResult;
use crate::node::Node;

/// The maximum size of a request: the default of Milvus' `proxy.grpc.serverMaxRecvSize`.
const REQUEST_BYTES_MAX: usize = 64 << 20;

/// The service that clients call on a proxy.
struct Server {
    node: Arc<Node>,
    proxy: Proxy,
}

/// The services of a simulated proxy.
pub fn routes(node: &Arc<Node>) -> Routes {
    let proxy = Proxy { node: Some(node.clone()), caches: node.caches.clone(), ..Proxy::batch(node.world.clone()) };
    let internal = ProxyService::new(node.clone(), proxy.rates.clone());
    let server = Server { node: node.clone(), proxy };
    let clients = MilvusServiceServer::new(server).max_decoding_message_size(REQUEST_BYTES_MAX);
    let routes = Routes::new(clients).add_service(ProxyServer::new(internal));
    routes.into_axum_router().fallback(reject_unknown).layer(MapResponseLayer::new(status_in_trailers)).into()
}

/// A real proxy shares its port with the REST API, whose server sends even an error's status after the headers.
fn status_in_trailers<B>(response: http::Response<B>) -> http::Response<Body>
where
    B: tonic::codegen::Body<Data = tonic::codegen::Bytes> + Send + 'static,
    B::Error: Into<tonic::codegen::StdError>,
{
    let (mut parts, body) = response.into_parts();
    let names = ["grpc-status", "grpc-message"].map(HeaderName::from_static).into_iter();
    let trailers: HeaderMap = names.filter_map(|name| Some((name.clone(), parts.headers.remove(name)?))).collect();
    if trailers.is_empty() {
        return http::Response::from_parts(parts, Body::new(body));
    }
    let frames = futures::stream::iter([Ok::<_, Status>(Frame::<tonic::codegen::Bytes>::trailers(trailers))]);
    http::Response::from_parts(parts, Body::new(StreamBody::new(frames)))
}

/// Rejects an unknown gRPC method with a gRPC status, and a REST request with a JSON error.
async fn reject_unknown(uri: Uri) -> http::Response<String> {
    let path = uri.path();
    if path.starts_with("/milvus.proto.") {
        let detail = format!("the simulated proxy does not serve {path}; Roost may, at its own client port");
        return Status::unimplemented(with_advice(&detail)).into_http();
    }
    let status = unsupported("the REST API");
    let text = serde_json::json!({ "code": status.code, "message": status.reason }).to_string();
    let mut response = http::Response::new(text);
    response.headers_mut().insert(http::header::CONTENT_TYPE, http::HeaderValue::from_static("application/json"));
    response
}

macro_rules! replies {
    ($($reply:ty),*) => { $(
        impl StatusResponse for $reply {
            #[allow(clippy::needless_update, reason = "one of them has no other field")]
            fn from_status(status: common::Status) -> Self {
                Self { status: Some(status), ..Self::default() }
            }

            fn milvus_status(&self) -> Option<&common::Status> {
                self.status.as_ref()
            }
        }
    )* };
}

replies!(
    Connected,
    Health,
    ImportStarted,
    ImportTask,
    ImportTasks,
    MutationResult,
    QueryResults,
    Refused,
    SearchResults
);

fn respond<T: StatusResponse>(outcome: Result<T, common::Status>) -> RpcResult<T> {
    Ok(Response::new(outcome.unwrap_or_else(T::from_status)))
}

impl Server {
    /// Checks the caller's password, and its privilege if the call demands one.
    async fn admit(&self, metadata: &MetadataMap, demand: Option<Demand<'_>>) -> Result<(), Status> {
        let Some(access) = &self.node.access else { return Ok(()) };
        let user = access.authenticate(&self.node, metadata).await?;
        let Some(demand) = demand else { return Ok(()) };
        let database =
            if demand.database.is_empty() { connection_database(metadata.as_ref()) } else { demand.database };
        access.authorize(&self.proxy, &user, Demand { database, ..demand }).await
    }

    /// Waits while the node is paused. Then runs `work` if the node is ready and the caller is admitted.
    async fn serve<T: StatusResponse>(
        &self,
        metadata: &MetadataMap,
        demand: Option<Demand<'_>>,
        work: impl Future<Output = Result<T, common::Status>>,
    ) -> RpcResult<T> {
        self.node.inject_delay().await;
        if let Err(refusal) = self.ready() {
            return respond(Err(refusal));
        }
        // A real proxy needs a timestamp of the coordinator for each call about a collection.
        if demand.is_some() && self.node.knobs().isolated {
            let detail = "the simulated proxy cannot reach its coordinator".to_owned();
            return respond(Err(Rejection::Unavailable { detail }.to_status()));
        }
        self.admit(metadata, demand).await?;
        respond(work.await)
    }

    /// Fails unless the node is registered.
    fn ready(&self) -> Result<(), common::Status> {
        let detail = || "the simulated proxy is not registered".to_owned();
        self.node.server_id().map(drop).ok_or_else(|| Rejection::NotReady { detail: detail() }.to_status())
    }
}

async fn reject(call: &str) -> Result<Refused, common::Status> {
    Err(unsupported(call))
}

/// Defines handlers in one line each: `|proxy, database, message|`, with the database of the client's connection. A
/// privilege after the reply is the one that the caller needs on the request's collection. The signatures are those
/// that `async_trait` generates, because it does not expand macros.
macro_rules! handlers {
    ($($name:ident($request:ty) -> $reply:ty $(, $privilege:literal)? =
        |$proxy:pat_param, $database:pat_param, $message:pat_param| $work:expr;)*) => { $(
        fn $name<'s, 'async_trait>(
            &'s self,
            request: Request<$request>,
        ) -> Pin<Box<dyn Future<Output = RpcResult<$reply>> + Send + 'async_trait>>
        where
            's: 'async_trait,
            Self: 'async_trait,
        {
            Box::pin(async move {
                let demand = None $( .or(Some(Demand {
                    privilege: $privilege,
                    database: &request.get_ref().db_name,
                    collections: slice::from_ref(&request.get_ref().collection_name),
                })) )?;
                let $proxy = &self.proxy;
                let $database = connection_database(request.metadata().as_ref());
                let $message = request.get_ref();
                self.serve(request.metadata(), demand, $work).await
            })
        }
    )* };
}

#[tonic::async_trait]
impl MilvusService for Server {
    async fn connect(&self, request: Request<Unread>) -> RpcResult<Connected> {
        let server_info = ServerInfo { build_tags: self.node.version(), ..ServerInfo::default() };
        let identifier = i64::try_from(self.proxy.world.wals.tick()).unwrap_or_default();
        let connected = Connected { status: Some(ok_status()), server_info: Some(server_info), identifier };
        self.serve(request.metadata(), None, async { Ok(connected) }).await
    }

    async fn get_version(&self, request: Request<Unread>) -> RpcResult<Version> {
        self.node.inject_delay().await;
        self.admit(request.metadata(), None).await?;
        Ok(Response::new(Version { status: Some(ok_status()), version: self.node.version() }))
    }

    async fn get_component_states(&self, request: Request<Unread>) -> RpcResult<States> {
        self.node.inject_delay().await;
        self.admit(request.metadata(), None).await?;
        let state_code = if self.ready().is_ok() { StateCode::Healthy } else { StateCode::Initializing };
        let node_id = self.node.server_id().unwrap_or_default();
        let role = self.node.role_name().to_owned();
        let state = State { node_id, role, state_code: state_code.into() };
        Ok(Response::new(States { state: Some(state), status: Some(ok_status()) }))
    }

    async fn check_health(&self, request: Request<Unread>) -> RpcResult<Health> {
        let health = Health { status: Some(ok_status()), is_healthy: true };
        self.serve(request.metadata(), None, async { Ok(health) }).await
    }

    async fn flush(&self, request: Request<FlushRequest>) -> RpcResult<FlushResponse> {
        let metadata = request.metadata();
        let message = request.get_ref();
        let demand = Demand { privilege: "Flush", database: &message.db_name, collections: &message.collection_names };
        let work = self.proxy.start_flush(connection_database(metadata.as_ref()), message);
        self.serve(metadata, Some(demand), work).await
    }

    async fn import(&self, request: Request<ImportFiles>) -> RpcResult<ImportStarted> {
        let metadata = request.metadata();
        let message = request.get_ref();
        let collections = slice::from_ref(&message.collection_name);
        let demand = Demand { privilege: "Import", database: &message.db_name, collections };
        let key = metadata.get(idempotency::HEADER);
        let work = self.proxy.import(connection_database(metadata.as_ref()), message, key);
        self.serve(metadata, Some(demand), work).await
    }

    handlers! {
        insert(WriteRequest) -> MutationResult, "Insert" =
            |proxy, database, request| proxy.put(database, request, false);
        upsert(WriteRequest) -> MutationResult, "Upsert" =
            |proxy, database, request| proxy.put(database, request, true);
        delete(DeleteRequest) -> MutationResult, "Delete" = |proxy, database, request| proxy.remove(database, request);
        search(SearchRequest) -> SearchResults, "Search" = |proxy, database, request| proxy.search(database, request);
        hybrid_search(HybridSearchRequest) -> SearchResults, "Search" =
            |proxy, database, request| proxy.hybrid_search(database, request);
        query(QueryRequest) -> QueryResults, "Query" = |proxy, database, request| proxy.query(database, request);
        get_flush_state(GetFlushStateRequest) -> GetFlushStateResponse, "GetFlushState" =
            |proxy, database, request| proxy.flush_state(database, request);
        run_analyzer(RunAnalyzerRequest) -> RunAnalyzerResponse = |proxy, _, request| proxy.analyze(request);
        list_import_tasks(ListImportTasksRequest) -> ImportTasks =
            |proxy, database, request| proxy.list_imports(database, request);
        get_import_state(ImportTaskId) -> ImportTask = |proxy, _, request| proxy.import_state(request);

        calc_distance(Unread) -> Refused = |_, _, _| reject("CalcDistance");
    }
}
