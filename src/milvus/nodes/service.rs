//! The session gRPC service: workers register and send keep-alives, and operators list, drain and freeze workers.

use std::sync::Arc;
use std::time::Duration;
use std::time::Instant;

use futures::StreamExt;
use futures::stream::BoxStream;
use roost_cluster::call::Call;
use roost_cluster::call_error::{self, CallError};
use roost_cluster::loads::WorkerLoads;
use roost_cluster::metastore::Metastore;
use roost_cluster::method_table::{ApiKind, MethodSpec, MethodTable};
use roost_cluster::relay::{LeaseRenewal, Relay};
use roost_platform::process::shutdown::Shutdown;
use roost_state_machine::pb::relay::KeepAlive;
use roost_state_machine::pb::session::session_server::Session;
use roost_state_machine::pb::session::*;
use roost_state_machine::pb::store;
use roost_state_machine::state::cluster::worker::{
    DeregisterWorker, DrainWorker, FreezeWorkers, NodeCapacity, Registered,
};
use roost_state_machine::state::{RegisterWorker, View};
use tokio::sync::Semaphore;
use tonic::{Request, Response, Status, Streaming};

use super::VersionGate;
use super::metrics::SessionMetrics;
use super::watch::WorkerWatchHub;
use super::{features, wire};

/// TTL of a worker that requests none, in seconds.
const WORKER_TTL_DEFAULT_S: u32 = 10;
/// Maximum number of keep-alive streams per node, which is enough for one stream per possible worker.
const WORKER_STREAMS_MAX: usize = 4096;
/// Maximum number of renewals that one stream sends to the leader at once. Further ones wait.
const WORKER_RENEWALS_PER_STREAM: usize = 256;
/// How long a renewal may take before its stream ends and the worker tries another node. This is longer than an
/// election and well within the default TTL.
const WORKER_RENEWAL_TIMEOUT: Duration = Duration::from_secs(3);

type RpcResult<T> = Result<Response<T>, Status>;

#[derive(Clone)]
pub struct SessionService {
    metastore: Metastore,
    relay: Arc<Relay>,
    loads: Arc<WorkerLoads>,
    hub: Arc<WorkerWatchHub>,
    versions: VersionGate,
    metrics: SessionMetrics,
    streams: Arc<Semaphore>,
    /// Ends watches on shutdown.
    stop: Shutdown,
}

impl SessionService {
    pub fn new(
        metastore: Metastore,
        relay: Arc<Relay>,
        loads: Arc<WorkerLoads>,
        hub: Arc<WorkerWatchHub>,
        versions: VersionGate,
        stop: Shutdown,
    ) -> Self {
        let streams = Arc::new(Semaphore::new(WORKER_STREAMS_MAX));
        SessionService { metastore, relay, loads, hub, versions, metrics: SessionMetrics::default(), streams, stop }
    }

    pub fn metrics(&self) -> &SessionMetrics {
        &self.metrics
    }

    /// Must run on the leader.
    async fn register(&self, call: &Call, request: RegisterRequest) -> Result<RegisterResponse, CallError> {
        let ttl_s = if request.ttl_s == 0 { WORKER_TTL_DEFAULT_S } else { request.ttl_s };
        let command = RegisterWorker {
            request: request.request_id,
            role: request.role,
            address: request.address,
            version: request.version,
            hostname: request.hostname,
            labels: request.labels,
            capacity: request.capacity.map(|total| NodeCapacity {
                cpu_millis: total.cpu_millis,
                memory_bytes: total.memory_bytes,
                disk_bytes: total.disk_bytes,
                network_bytes_per_s: total.network_bytes_per_s,
            }),
            ttl_s: ttl_s.into(),
        };
        command.check()?;
        let Registered { server_id, lease, ttl_s, revision, existed } = self.metastore.propose(call, command).await?;
        if !existed {
            self.metrics.registered.inc();
            tracing::info!(server = server_id, source = call.source, "worker node registered");
        }
        Ok(RegisterResponse { server_id, lease_id: lease, ttl_s: u32::try_from(ttl_s).unwrap_or(u32::MAX), revision })
    }

    /// Returns a function that reads the requested workers. Their loads are available only on the leader.
    fn worker_lister(&self, request: ListRequest) -> impl FnOnce(&View<'_>) -> Result<ListResponse, CallError> + use<> {
        let ListRequest { role, server_id } = request;
        let loads = self.loads.clone();
        let versions = self.versions;
        move |view| {
            let revision = view.worker_meta()?.revision;
            let versions = versions.for_view(view)?;
            let is_selected =
                |row: &store::Worker| (role == 0 || row.role == role) && (server_id == 0 || row.id == server_id);
            let rows = view.workers()?.into_iter().filter(is_selected);
            let workers = rows.map(|row| wire::to_list_entry(row, &loads, versions)).collect();
            Ok(ListResponse { revision, workers })
        }
    }

    /// Answers one request of a keep-alive stream.
    async fn renew(self, mut call: Call, request: KeepAliveRequest) -> Result<KeepAliveResponse, Status> {
        let KeepAliveRequest { server_id, lease_id, load } = request;
        // The stream lives as long as its worker, but a slow renewal should be tried on another node.
        call.deadline = Instant::now() + WORKER_RENEWAL_TIMEOUT;
        let renewal = self.relay.keep_alive(&call, KeepAlive { server_id, lease_id, load }).await;
        let (alive, ttl_s) = match renewal.map_err(renewal_error)? {
            LeaseRenewal::Renewed { ttl_s } => {
                self.metrics.renewed.inc();
                (true, u32::try_from(ttl_s).unwrap_or(u32::MAX))
            }
            LeaseRenewal::NotFound => {
                self.metrics.dead.inc();
                (false, 0)
            }
        };
        Ok(KeepAliveResponse { server_id, lease_id, alive, ttl_s })
    }
}

impl SessionService {
    pub const METHODS: MethodTable = MethodTable {
        service: "roost.session.v1.Session",
        api: ApiKind::Internal,
        methods: &[
            MethodSpec::write("Register"),
            MethodSpec::local("KeepAlive").unaudited().allow_detached(),
            MethodSpec::write("Leave"),
            MethodSpec::write("Drain").operator(),
            MethodSpec::write("Freeze").operator(),
            // Only the leader has the loads.
            MethodSpec::leader("List").unaudited().listing().viewer(),
            MethodSpec::local("ListStale").unaudited().listing().viewer(),
            MethodSpec::local("ListFeatures").unaudited().viewer(),
            MethodSpec::local("Watch").unaudited().viewer(),
        ],
    };
}

#[tonic::async_trait]
impl Session for SessionService {
    async fn register(&self, request: Request<RegisterRequest>) -> RpcResult<RegisterResponse> {
        call_error::to_grpc(self.register(&Call::from_request(&request)?, request.into_inner()).await)
    }

    type KeepAliveStream = BoxStream<'static, Result<KeepAliveResponse, Status>>;

    async fn keep_alive(&self, request: Request<Streaming<KeepAliveRequest>>) -> RpcResult<Self::KeepAliveStream> {
        let call = Call::from_request(&request)?;
        let exhausted = |_| Status::resource_exhausted("too many streams of worker nodes on this node");
        let permit = self.streams.clone().try_acquire_owned().map_err(exhausted)?;
        let service = self.clone();
        let renewals = request.into_inner().map(move |request| {
            let service = service.clone();
            let call = call.clone();
            async move { service.renew(call, request?).await }
        });
        // The permit is held as long as the stream exists.
        let renewals = renewals.buffer_unordered(WORKER_RENEWALS_PER_STREAM).map(move |response| {
            let _permit = &permit;
            response
        });
        Ok(Response::new(renewals.boxed()))
    }

    async fn leave(&self, request: Request<LeaveRequest>) -> RpcResult<LeaveResponse> {
        let call = Call::from_request(&request)?;
        let result = self.metastore.propose(&call, DeregisterWorker { id: request.into_inner().server_id }).await;
        call_error::to_grpc(result.map(|_| LeaveResponse {}))
    }

    async fn drain(&self, request: Request<DrainRequest>) -> RpcResult<DrainResponse> {
        let call = Call::from_request(&request)?;
        let DrainRequest { server_id: id, draining } = request.into_inner();
        let result = self.metastore.propose(&call, DrainWorker { id, draining }).await;
        call_error::to_grpc(result.map(|_| DrainResponse {}))
    }

    async fn freeze(&self, request: Request<FreezeRequest>) -> RpcResult<FreezeResponse> {
        let call = Call::from_request(&request)?;
        let FreezeRequest { server_ids: ids, frozen } = request.into_inner();
        let result = self.metastore.propose(&call, FreezeWorkers { ids, frozen }).await;
        call_error::to_grpc(result.map(|_| FreezeResponse {}))
    }

    async fn list(&self, request: Request<ListRequest>) -> RpcResult<ListResponse> {
        let call = Call::from_request(&request)?;
        call_error::to_grpc(self.metastore.list(&call, self.worker_lister(request.into_inner())).await)
    }

    async fn list_stale(&self, request: Request<ListRequest>) -> RpcResult<ListResponse> {
        let read = self.worker_lister(request.into_inner());
        call_error::to_grpc(self.metastore.local_view().and_then(|view| read(&view)))
    }

    async fn list_features(&self, request: Request<ListFeaturesRequest>) -> RpcResult<ListFeaturesResponse> {
        let call = Call::from_request(&request)?;
        call_error::to_grpc(self.metastore.list(&call, |view| Ok(features::list(view)?)).await)
    }

    type WatchStream = BoxStream<'static, Result<WatchResponse, Status>>;

    async fn watch(&self, request: Request<WatchRequest>) -> RpcResult<Self::WatchStream> {
        let call = Call::from_request(&request)?;
        // A revision that another node returned must be visible on this node too.
        if let Err(error) = self.metastore.read_barrier(&call).await {
            return call_error::to_grpc(Err(error));
        }
        let stream = self.hub.watch(request.into_inner().after_revision, self.stop.clone())?;
        Ok(Response::new(stream.boxed()))
    }
}

/// Returns the status that ends the stream, so that the worker tries another node. A retry hint has no effect here.
fn renewal_error(error: CallError) -> Status {
    match error {
        CallError::Rejected(rejection) | CallError::Committed(rejection) => rejection.to_tonic(),
        CallError::Retry(error) => Status::unavailable(error.to_string()),
    }
}
