//! The gRPC layer of the Watch service. It is handwritten, because responses are encoded before tonic sees them.

use std::convert::Infallible;
use std::future::Ready;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures::Stream;
use futures::future::BoxFuture;
use http_body::Body as HttpBody;
use roost_cluster::budget::{MemoryAccount, MemoryCharge};
use roost_cluster::method_table::{ApiKind, MethodSpec, MethodTable};
use roost_cluster::rpc::encoded::PassthroughCodec;
use roost_state_machine::pb::etcd::api::WatchRequest;
use tonic::body::Body;
use tonic::codec::Streaming;
use tonic::codegen::StdError;
use tonic::server::{Grpc, NamedService, StreamingService};
use tonic::{Request, Response, Status};
use tower::Service;

use super::deliver::WatchFrame;
use super::hub::WatchHub;
use super::stream::WatchStream;
use crate::limits::ETCD_MESSAGE_BYTES_MAX;
use crate::{HeaderBuilder, error};

const METHOD: &str = "/etcdserverpb.Watch/Watch";
const BUFFER_BYTES: usize = 8 << 10;
/// Write batch size: large enough for several small responses, small enough to buffer little for a slow client.
const WRITE_BYTES: usize = 64 << 10;

/// Serves `etcdserverpb.Watch` from a hub.
#[derive(Clone)]
pub struct WatchService {
    hub: Arc<WatchHub>,
    headers: HeaderBuilder,
}

impl WatchService {
    pub fn new(hub: Arc<WatchHub>, headers: HeaderBuilder) -> Self {
        WatchService { hub, headers }
    }

    fn open(&self, request: Request<Streaming<WatchRequest>>) -> Result<Response<Frames>, Status> {
        let registration = self.hub.register().ok_or_else(|| error::STOPPED.status())?;
        let charge = MemoryCharge::new(MemoryAccount::for_request(request.extensions()), 0);
        let stream = WatchStream::new(self.headers.clone(), registration, request.into_inner(), charge);
        let next = |mut stream: WatchStream<_>| async move { stream.next().await.map(|frame| (frame, stream)) };
        Ok(Response::new(Box::pin(futures::stream::unfold(stream, next))))
    }
}

type Frames = Pin<Box<dyn Stream<Item = Result<WatchFrame, Status>> + Send>>;

impl StreamingService<WatchRequest> for WatchService {
    type Response = WatchFrame;
    type ResponseStream = Frames;
    type Future = Ready<Result<Response<Frames>, Status>>;

    fn call(&mut self, request: Request<Streaming<WatchRequest>>) -> Self::Future {
        std::future::ready(self.open(request))
    }
}

impl WatchService {
    pub const METHODS: MethodTable = MethodTable {
        service: "etcdserverpb.Watch",
        api: ApiKind::Etcd,
        methods: &[MethodSpec::local("Watch").unaudited().allow_milvus_nodes()],
    };
}

impl NamedService for WatchService {
    const NAME: &'static str = "etcdserverpb.Watch";
}

impl<B> Service<http::Request<B>> for WatchService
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
        Box::pin(async move {
            if request.uri().path() != METHOD {
                return Ok(Status::unimplemented("unknown method of etcdserverpb.Watch").into_http());
            }
            let max_bytes = Some(ETCD_MESSAGE_BYTES_MAX);
            let mut grpc = Grpc::new(PassthroughCodec::new(BUFFER_BYTES, WRITE_BYTES))
                .apply_max_message_size_config(max_bytes, None);
            Ok(grpc.streaming(service, request).await)
        })
    }
}
