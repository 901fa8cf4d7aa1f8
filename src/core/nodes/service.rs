//! The calls of worker nodes and of their operators.

use std::sync::Arc;
use std::time::Instant;

use futures::StreamExt;
use futures::stream::BoxStream;
use tokio::sync::Semaphore;
use tonic::{Request, Response, Status, Streaming};

use super::VersionGate;
use super::metrics::Counts;
use super::watch::WorkerHub;
use super::{features, wire};
use crate::cluster::call::Call;
use crate::cluster::call_error::{self, CallError};
use crate::cluster::loads::Loads;
use crate::cluster::metastore::{Metastore, reply};
use crate::cluster::method_table::{Api, MethodTable, Row};
use crate::cluster::relay::{Relay, Renewal};
use crate::pb::relay::KeepAlive;
use crate::pb::session::session_server::Session;
use crate::pb::session::*;
use crate::pb::store;
use crate::process::shutdown::Shutdown;
use crate::state::worker::Capacity;
use crate::state::{Command, RegisterWorker, Reply, View, WorkerCommand, WorkerReply};
use std::time::Duration;

/// TTL of a worker that requests none, in seconds.
const WORKER_TTL_DEFAULT_S: u32 = 10;
/// Maximum number of keep-alive streams at one node. It suffices for all possible workers with a stream each.
const WORKER_STREAMS_MAX: usize = 4096;
/// Maximum number of renewals that one stream sends to the leader at once. Further ones wait.
const WORKER_RENEWALS_PER_STREAM: usize = 256;
/// How long a renewal may take before its stream ends and the worker tries another node. This is longer than an
/// election and well within the default TTL.
const WORKER_RENEWAL_WAIT: Duration = Duration::from_secs(3);

type Answer<T> = Result<Response<T>, Status>;

/// Serves worker nodes and their operators.
#[derive(Clone)]
pub struct SessionService {
    metastore: Metastore,
    relay: Arc<Relay>,
    loads: Arc<Loads>,
    hub: Arc<WorkerHub>,
    versions: VersionGate,
    counts: Counts,
    streams: Arc<Semaphore>,
    /// Ends watches on shutdown.
    stop: Shutdown,
}

impl SessionService {
    pub fn new(
        metastore: Metastore,
        relay: Arc<Relay>,
        loads: Arc<Loads>,
        hub: Arc<WorkerHub>,
        versions: VersionGate,
        stop: Shutdown,
    ) -> Self {
        let streams = Arc::new(Semaphore::new(WORKER_STREAMS_MAX));
        SessionService { metastore, relay, loads, hub, versions, counts: Counts::default(), streams, stop }
    }

    pub fn counts(&self) -> &Counts {
        &self.counts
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
            capacity: request.capacity.map(|has| Capacity {
                cpu_millis: has.cpu_millis,
                memory_bytes: has.memory_bytes,
                disk_bytes: has.disk_bytes,
                network_bytes_per_s: has.network_bytes_per_s,
            }),
            ttl_s: ttl_s.into(),
        };
        command.check()?;
        let expected = reply!(Reply::Worker(WorkerReply::Registered { server_id, lease, ttl_s, revision, existed }) => {
            let ttl_s = u32::try_from(ttl_s).unwrap_or(u32::MAX);
            (RegisterResponse { server_id, lease_id: lease, ttl_s, revision }, existed)
        });
        let command = Command::Worker(WorkerCommand::Register(command));
        let (registered, existed) = self.metastore.propose(call, command, expected).await?;
        if !existed {
            self.counts.registered.inc();
            tracing::info!(server = registered.server_id, source = call.source, "worker node registered");
        }
        Ok(registered)
    }

    /// Must run on the leader.
    async fn alter(&self, call: &Call, command: WorkerCommand) -> Result<(), CallError> {
        let altered = reply!(Reply::Worker(WorkerReply::Altered { .. }) => ());
        self.metastore.propose(call, Command::Worker(command), altered).await
    }

    /// Must run on the leader.
    async fn leave(&self, call: &Call, id: i64) -> Result<LeaveResponse, CallError> {
        let left = reply!(Reply::Worker(WorkerReply::Left { .. }) => LeaveResponse {});
        self.metastore.propose(call, Command::Worker(WorkerCommand::Leave { id }), left).await
    }

    /// Must run on the leader, which has the reported loads.
    /// Returns a function that reads the requested workers.
    fn listing(&self, request: ListRequest) -> impl FnOnce(&View<'_>) -> Result<ListResponse, CallError> + use<> {
        let ListRequest { role, server_id } = request;
        let loads = self.loads.clone();
        let versions = self.versions;
        move |view| {
            let revision = view.worker_book()?.revision;
            let versions = versions.at(view)?;
            let wanted =
                |row: &store::Worker| (role == 0 || row.role == role) && (server_id == 0 || row.id == server_id);
            let rows = view.workers()?.into_iter().filter(wanted);
            let workers = rows.map(|row| wire::listed_worker(row, &loads, versions)).collect();
            Ok(ListResponse { revision, workers })
        }
    }

    /// Answers one request of a keep-alive stream.
    async fn renew(self, mut call: Call, asked: KeepAliveRequest) -> Result<KeepAliveResponse, Status> {
        let KeepAliveRequest { server_id, lease_id, load } = asked;
        // The stream lives as long as its worker, but a slow renewal should be tried on another node.
        call.deadline = Instant::now() + WORKER_RENEWAL_WAIT;
        let renewal = self.relay.keep_alive(&call, KeepAlive { server_id, lease_id, load }).await;
        let (alive, ttl_s) = match renewal.map_err(unrenewed)? {
            Renewal::Renewed { ttl_s } => {
                self.counts.renewed.inc();
                (true, u32::try_from(ttl_s).unwrap_or(u32::MAX))
            }
            Renewal::NotFound => {
                self.counts.dead.inc();
                (false, 0)
            }
        };
        Ok(KeepAliveResponse { server_id, lease_id, alive, ttl_s })
    }
}

impl SessionService {
    pub const METHODS: MethodTable = MethodTable {
        service: "roost.session.v1.Session",
        api: Api::Internal,
        rows: &[
            Row::log("Register"),
            Row::here("KeepAlive").unaudited().detachable(),
            Row::log("Leave"),
            Row::log("Drain").operator(),
            Row::log("Freeze").operator(),
            // Only the leader has the loads.
            Row::leader("List").unaudited().listing().viewer(),
            Row::here("ListStale").unaudited().listing().viewer(),
            Row::here("ListFeatures").unaudited().viewer(),
            Row::here("Watch").unaudited().viewer(),
        ],
    };
}

#[tonic::async_trait]
impl Session for SessionService {
    async fn register(&self, request: Request<RegisterRequest>) -> Answer<RegisterResponse> {
        call_error::grpc(self.register(&Call::of(&request)?, request.into_inner()).await)
    }

    type KeepAliveStream = BoxStream<'static, Result<KeepAliveResponse, Status>>;

    async fn keep_alive(&self, request: Request<Streaming<KeepAliveRequest>>) -> Answer<Self::KeepAliveStream> {
        let call = Call::of(&request)?;
        let crowded = |_| Status::resource_exhausted("too many streams of worker nodes on this node");
        let permit = self.streams.clone().try_acquire_owned().map_err(crowded)?;
        let service = self.clone();
        let renewals = request.into_inner().map(move |asked| {
            let (service, call) = (service.clone(), call.clone());
            async move { service.renew(call, asked?).await }
        });
        // The permit is held as long as the stream exists.
        let renewals = renewals.buffer_unordered(WORKER_RENEWALS_PER_STREAM).map(move |answer| {
            let _held = &permit;
            answer
        });
        Ok(Response::new(renewals.boxed()))
    }

    async fn leave(&self, request: Request<LeaveRequest>) -> Answer<LeaveResponse> {
        call_error::grpc(self.leave(&Call::of(&request)?, request.into_inner().server_id).await)
    }

    async fn drain(&self, request: Request<DrainRequest>) -> Answer<DrainResponse> {
        let call = Call::of(&request)?;
        let DrainRequest { server_id: id, draining } = request.into_inner();
        let altered = self.alter(&call, WorkerCommand::Drain { id, draining }).await;
        call_error::grpc(altered.map(|()| DrainResponse {}))
    }

    async fn freeze(&self, request: Request<FreezeRequest>) -> Answer<FreezeResponse> {
        let call = Call::of(&request)?;
        let FreezeRequest { server_ids: ids, frozen } = request.into_inner();
        let altered = self.alter(&call, WorkerCommand::Freeze { ids, frozen }).await;
        call_error::grpc(altered.map(|()| FreezeResponse {}))
    }

    async fn list(&self, request: Request<ListRequest>) -> Answer<ListResponse> {
        let call = Call::of(&request)?;
        call_error::grpc(self.metastore.list(&call, self.listing(request.into_inner())).await)
    }

    async fn list_stale(&self, request: Request<ListRequest>) -> Answer<ListResponse> {
        let read = self.listing(request.into_inner());
        call_error::grpc(self.metastore.local_view().and_then(|view| read(&view)))
    }

    async fn list_features(&self, request: Request<ListFeaturesRequest>) -> Answer<ListFeaturesResponse> {
        let call = Call::of(&request)?;
        call_error::grpc(self.metastore.list(&call, |view| Ok(features::list(view)?)).await)
    }

    type WatchStream = BoxStream<'static, Result<WatchResponse, Status>>;

    async fn watch(&self, request: Request<WatchRequest>) -> Answer<Self::WatchStream> {
        let call = Call::of(&request)?;
        // A revision that another node returned must be visible on this node too.
        if let Err(behind) = self.metastore.barrier(&call).await {
            return call_error::grpc(Err(behind));
        }
        let watched = self.hub.watch(request.into_inner().after_revision, self.stop.clone())?;
        Ok(Response::new(watched.boxed()))
    }
}

/// Ends the stream, so that the worker tries another node. A mark for the ingress has no effect here.
fn unrenewed(failure: CallError) -> Status {
    match failure {
        CallError::Rejected(rejection) | CallError::Committed(rejection) => rejection.to_tonic(),
        CallError::Retry(error) => Status::unavailable(error.to_string()),
    }
}
