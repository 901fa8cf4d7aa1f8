//! Milvus' StreamingCoordAssignmentService. The gRPC server is hand-written rather than generated, so that the
//! assignments can be encoded once and shared by all listeners (AssignmentDiscover streams).

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures::Stream;
use futures::future::BoxFuture;
use http_body::Body as HttpBody;
use roost_cluster::call::Call;
use roost_cluster::method_table::{ApiKind, MethodSpec, MethodTable};
use roost_cluster::raft_node::RaftNode;
use roost_cluster::retry;
use roost_cluster::rpc::encoded::PassthroughCodec;
use roost_state_machine::limits;
use roost_state_machine::pb::streaming::{
    AssignmentDiscoverRequest, UpdateReplicateConfigurationRequest, UpdateReplicateConfigurationResponse,
};
use tonic::body::Body;
use tonic::codec::Streaming;
use tonic::codegen::StdError;
use tonic::server::{Grpc, NamedService, StreamingService};
use tonic::{Request, Response, Status};
use tonic_prost::ProstCodec;
use tower::Service;

use super::assignments::AssignmentPublisher;
use super::reports::ErrorReportQueue;
use super::stream::AssignmentListener;
use crate::balancer::Balancer;
use crate::broadcast::{self, ReplicationApi};
use crate::service::{BalancePolicyApi, to_status};

/// Maximum size of a listener's message: a channel's name and why it failed.
const ASSIGNMENT_REQUEST_BYTES_MAX: usize = 64 << 10;

const DISCOVER: &str = "/milvus.proto.streaming.StreamingCoordAssignmentService/AssignmentDiscover";
const UPDATE_POLICY: &str = "/milvus.proto.streaming.StreamingCoordAssignmentService/UpdateWALBalancePolicy";
const UPDATE_REPLICATION: &str = "/milvus.proto.streaming.StreamingCoordAssignmentService/UpdateReplicateConfiguration";
const BUFFER_BYTES: usize = 1 << 10;
/// Bytes per write to the connection, enough for the assignments of a few hundred channels.
const WRITE_BYTES: usize = 32 << 10;

#[derive(Clone)]
pub struct DiscoveryService {
    pub raft: Arc<dyn RaftNode>,
    pub assignments: Arc<AssignmentPublisher>,
    pub balancer: Arc<Balancer>,
    pub reports: Arc<ErrorReportQueue>,
    pub policy: BalancePolicyApi,
    pub replication: ReplicationApi,
}

type Responses = Pin<Box<dyn Stream<Item = Result<Bytes, Status>> + Send>>;

impl DiscoveryService {
    /// Opens a listener whose first assignments include every change acknowledged before the call.
    async fn open(
        &self,
        request: Request<Streaming<AssignmentDiscoverRequest>>,
    ) -> Result<Response<Responses>, Status> {
        let call = Call::from_request(&request)?;
        let permit = self.assignments.reserve_listener()?;
        self.raft.read_barrier(call.deadline).await.map_err(|error| retry::to_status(&error))?;
        self.assignments.refresh().map_err(|error| to_status(error.into()))?;
        let listener = AssignmentListener {
            inbound: request.into_inner(),
            updates: self.balancer.watch_channel_assignments(),
            reports: self.reports.clone(),
            source: call.source,
            _permit: permit,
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
        api: ApiKind::Internal,
        methods: &[
            MethodSpec::write("UpdateReplicateConfiguration"),
            MethodSpec::write("UpdateWALBalancePolicy").operator(),
            MethodSpec::local("AssignmentDiscover").unaudited(),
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
        let max_bytes = Some(ASSIGNMENT_REQUEST_BYTES_MAX);
        Box::pin(async move {
            Ok(match request.uri().path() {
                DISCOVER => {
                    let mut grpc = Grpc::new(PassthroughCodec::new(BUFFER_BYTES, WRITE_BYTES))
                        .apply_max_message_size_config(max_bytes, None);
                    grpc.streaming(service, request).await
                }
                UPDATE_POLICY => {
                    let mut grpc = Grpc::new(ProstCodec::default()).apply_max_message_size_config(max_bytes, None);
                    let policy = service.policy;
                    let update = tower::service_fn(move |request| {
                        let policy = policy.clone();
                        async move {
                            let call = Call::from_request(&request)?;
                            policy.update(&call, request.into_inner()).await.map(Response::new).map_err(to_status)
                        }
                    });
                    grpc.unary(update, request).await
                }
                UPDATE_REPLICATION => {
                    let max_bytes = Some(limits::MESSAGE_BYTES_MAX);
                    let mut grpc = Grpc::new(ProstCodec::default()).apply_max_message_size_config(max_bytes, None);
                    let replication = service.replication;
                    let update = tower::service_fn(move |request: Request<UpdateReplicateConfigurationRequest>| {
                        let replication = replication.clone();
                        async move {
                            let call = Call::from_request(&request)?;
                            let message = request.into_inner();
                            let pending =
                                replication.update(&call, message.configuration.as_ref(), message.force_promote);
                            pending.await.map_err(broadcast::to_streaming_status)?;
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
