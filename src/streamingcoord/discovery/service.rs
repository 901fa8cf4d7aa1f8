//! Milvus' StreamingCoordAssignmentService. It is written by hand because assignments are encoded before tonic sees
//! them.

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures::Stream;
use futures::future::BoxFuture;
use http_body::Body as HttpBody;
use roost_core::cluster::call::Call;
use roost_core::cluster::method_table::{Api, MethodTable, Row};
use roost_core::cluster::replica::Replica;
use roost_core::cluster::retry;
use roost_core::limits;
use roost_core::pb::streaming::{
    AssignmentDiscoverRequest, UpdateReplicateConfigurationRequest, UpdateReplicateConfigurationResponse,
};
use roost_core::rpc::encoded::EncodedCodec;
use tonic::body::Body;
use tonic::codec::Streaming;
use tonic::codegen::StdError;
use tonic::server::{Grpc, NamedService, StreamingService};
use tonic::{Request, Response, Status};
use tonic_prost::ProstCodec;
use tower::Service;

use super::assignments::Assignments;
use super::reports::Reports;
use super::stream::Listener;
use crate::balancer::Balancer;
use crate::broadcast::{self, Replication};
use crate::service::{PolicyApi, refused};

/// Maximum size of a listener's message: a channel's name and why it failed.
const ASSIGNMENT_REQUEST_BYTES_MAX: usize = 64 << 10;

const DISCOVER: &str = "/milvus.proto.streaming.StreamingCoordAssignmentService/AssignmentDiscover";
const UPDATE_POLICY: &str = "/milvus.proto.streaming.StreamingCoordAssignmentService/UpdateWALBalancePolicy";
const UPDATE_REPLICATION: &str = "/milvus.proto.streaming.StreamingCoordAssignmentService/UpdateReplicateConfiguration";
const BUFFER_BYTES: usize = 1 << 10;
/// Bytes written to the connection at once: the assignments of some hundred channels.
const WRITE_BYTES: usize = 32 << 10;

/// The service; cheap to clone.
#[derive(Clone)]
pub struct DiscoveryService {
    pub replica: Arc<dyn Replica>,
    pub assignments: Arc<Assignments>,
    pub balancer: Arc<Balancer>,
    pub reports: Arc<Reports>,
    pub policy: PolicyApi,
    pub replication: Replication,
}

type Responses = Pin<Box<dyn Stream<Item = Result<Bytes, Status>> + Send>>;

impl DiscoveryService {
    /// Opens a listener whose first assignments include every change acknowledged before the call.
    async fn open(
        &self,
        request: Request<Streaming<AssignmentDiscoverRequest>>,
    ) -> Result<Response<Responses>, Status> {
        let call = Call::of(&request)?;
        let room = self.assignments.listen()?;
        self.replica.read_barrier(call.deadline).await.map_err(|error| retry::status(&error))?;
        self.assignments.refresh().map_err(|error| refused(error.into()))?;
        let listener = Listener {
            inbound: request.into_inner(),
            pictures: self.balancer.watch_channel_assignments(),
            reports: self.reports.clone(),
            source: call.source,
            _room: room,
        };
        Ok(Response::new(Box::pin(listener.responses())))
    }
}

impl StreamingService<AssignmentDiscoverRequest> for DiscoveryService {
    type Response = Bytes;
    type ResponseStream = Responses;
    type Future = BoxFuture<'static, Result<Response<Responses>, Status>>;

    fn call(&mut self, request: Request<Streaming<AssignmentDiscoverRequest>>) -> Self::Future {
        let service = self.clone();
        Box::pin(async move { service.open(request).await })
    }
}

impl DiscoveryService {
    pub const METHODS: MethodTable = MethodTable {
        service: "milvus.proto.streaming.StreamingCoordAssignmentService",
        api: Api::Internal,
        rows: &[
            Row::log("UpdateReplicateConfiguration"),
            Row::log("UpdateWALBalancePolicy").operator(),
            Row::here("AssignmentDiscover").unaudited(),
        ],
    };
}

impl NamedService for DiscoveryService {
    const NAME: &'static str = "milvus.proto.streaming.StreamingCoordAssignmentService";
}

impl<B> Service<http::Request<B>> for DiscoveryService
where
    B: HttpBody + Send + 'static,
    B::Error: Into<StdError> + Send + 'static,
{
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _context: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<B>) -> Self::Future {
        let service = self.clone();
        let most = Some(ASSIGNMENT_REQUEST_BYTES_MAX);
        Box::pin(async move {
            Ok(match request.uri().path() {
                DISCOVER => {
                    let mut grpc = Grpc::new(EncodedCodec::new(BUFFER_BYTES, WRITE_BYTES))
                        .apply_max_message_size_config(most, None);
                    grpc.streaming(service, request).await
                }
                UPDATE_POLICY => {
                    let mut grpc = Grpc::new(ProstCodec::default()).apply_max_message_size_config(most, None);
                    let policy = service.policy;
                    let update = tower::service_fn(move |request| {
                        let policy = policy.clone();
                        async move {
                            let call = Call::of(&request)?;
                            policy.update(&call, request.into_inner()).await.map(Response::new).map_err(refused)
                        }
                    });
                    grpc.unary(update, request).await
                }
                UPDATE_REPLICATION => {
                    let most = Some(limits::MESSAGE_BYTES_MAX);
                    let mut grpc = Grpc::new(ProstCodec::default()).apply_max_message_size_config(most, None);
                    let replication = service.replication;
                    let update = tower::service_fn(move |request: Request<UpdateReplicateConfigurationRequest>| {
                        let replication = replication.clone();
                        async move {
                            let call = Call::of(&request)?;
                            let asked = request.into_inner();
                            let done = replication.update(&call, asked.configuration.as_ref(), asked.force_promote);
                            done.await.map_err(broadcast::refused)?;
                            Ok::<_, Status>(Response::new(UpdateReplicateConfigurationResponse {}))
                        }
                    });
                    grpc.unary(update, request).await
                }
                _ => Status::unimplemented("unknown method of StreamingCoordAssignmentService").into_http(),
            })
        })
    }
}
