//! A session with one reachable node, for unary and streaming gRPC calls.

use std::time::Duration;

use roost_state_machine::error::Cause;
use roost_state_machine::limits;
use roost_state_machine::pb::access::access_client::AccessClient;
use roost_state_machine::pb::admin::admin_client::AdminClient;
use roost_state_machine::pb::catalog::catalog_client::CatalogClient;
use roost_state_machine::pb::rootcoord::root_coord_client::RootCoordClient;
use roost_state_machine::replies::StatusResponse;
use tokio::time::{Instant, timeout_at};
use tonic::body::Body;
use tonic::{Request, Response, Status, Streaming};
use tower::util::BoxCloneSyncService;

use super::exit::{self, CtlError};

/// A gRPC transport that attaches the caller's credentials: a network connection, or the node's in-process services.
pub type AuthChannel = BoxCloneSyncService<http::Request<Body>, http::Response<Body>, Status>;

pub type AdminApi = AdminClient<AuthChannel>;

/// Every node serves RootCoord on the same connection as the admin API.
pub type RootApi = RootCoordClient<AuthChannel>;

pub type AccessApi = AccessClient<AuthChannel>;

pub type CatalogApi = CatalogClient<AuthChannel>;

/// A connection to a node that responded to a probe. All calls in the session share one deadline.
pub struct CtlSession {
    pub(super) channel: AuthChannel,
    /// The node's address, for messages.
    pub node: String,
    pub(super) deadline: Instant,
    pub(super) started: Instant,
}

pub(super) fn admin_client(channel: AuthChannel) -> AdminApi {
    AdminClient::new(channel)
        .max_decoding_message_size(limits::ADMIN_MESSAGE_BYTES_MAX)
        .max_encoding_message_size(limits::ADMIN_MESSAGE_BYTES_MAX)
}

impl CtlSession {
    pub fn remaining(&self) -> Duration {
        self.deadline.saturating_duration_since(Instant::now())
    }

    /// Makes a unary call to the admin API, within the session's deadline.
    pub async fn call_admin<Q, A, F>(&self, msg: Q, rpc: impl FnOnce(AdminApi, Request<Q>) -> F) -> Result<A, CtlError>
    where
        F: Future<Output = Result<Response<A>, Status>>,
    {
        self.await_reply(rpc(admin_client(self.channel.clone()), self.request(msg))).await
    }

    /// Calls RootCoord, and also checks the Milvus status in the response.
    pub async fn call_root<Q, A, F>(&self, msg: Q, rpc: impl FnOnce(RootApi, Request<Q>) -> F) -> Result<A, CtlError>
    where
        A: StatusResponse,
        F: Future<Output = Result<Response<A>, Status>>,
    {
        let client = RootCoordClient::new(self.channel.clone())
            .max_decoding_message_size(limits::REPLY_BYTES_MAX)
            .max_encoding_message_size(limits::MESSAGE_BYTES_MAX);
        self.await_status(rpc(client, self.request(msg))).await
    }

    /// Calls Roost's Catalog service, and also checks the Milvus status in the response.
    pub async fn call_catalog<Q, A, F>(
        &self,
        msg: Q,
        rpc: impl FnOnce(CatalogApi, Request<Q>) -> F,
    ) -> Result<A, CtlError>
    where
        A: StatusResponse,
        F: Future<Output = Result<Response<A>, Status>>,
    {
        let client = CatalogClient::new(self.channel.clone())
            .max_decoding_message_size(limits::REPLY_BYTES_MAX)
            .max_encoding_message_size(limits::MESSAGE_BYTES_MAX);
        self.await_status(rpc(client, self.request(msg))).await
    }

    /// Like [`Self::await_reply`], but also checks the Milvus status in the response.
    pub async fn await_status<A: StatusResponse>(
        &self,
        rpc: impl Future<Output = Result<Response<A>, Status>>,
    ) -> Result<A, CtlError> {
        let response = self.await_response(rpc).await?;
        match response.get_ref().milvus_status() {
            Some(status) if status.code != 0 || status.error_code != 0 => {
                let cause = Cause::read(response.metadata()).unwrap_or(Cause::Other);
                Err(CtlError::from_milvus(&self.node, status, cause))
            }
            _ => Ok(response.into_inner()),
        }
    }

    pub async fn call_access<Q, A, F>(
        &self,
        msg: Q,
        rpc: impl FnOnce(AccessApi, Request<Q>) -> F,
    ) -> Result<A, CtlError>
    where
        F: Future<Output = Result<Response<A>, Status>>,
    {
        let client = AccessClient::new(self.channel.clone()).max_decoding_message_size(limits::REPLY_BYTES_MAX);
        self.await_reply(rpc(client, self.request(msg))).await
    }

    /// Calls any other service. `rpc` builds the client from the channel.
    pub async fn call<Q, A, F>(&self, msg: Q, rpc: impl FnOnce(AuthChannel, Request<Q>) -> F) -> Result<A, CtlError>
    where
        F: Future<Output = Result<Response<A>, Status>>,
    {
        self.await_reply(rpc(self.channel.clone(), self.request(msg))).await
    }

    pub fn request<Q>(&self, msg: Q) -> Request<Q> {
        let mut request = Request::new(msg);
        request.set_timeout(self.remaining());
        request
    }

    pub async fn await_reply<A>(&self, rpc: impl Future<Output = Result<Response<A>, Status>>) -> Result<A, CtlError> {
        self.await_response(rpc).await.map(Response::into_inner)
    }

    async fn await_response<R>(&self, rpc: impl Future<Output = Result<R, Status>>) -> Result<R, CtlError> {
        match timeout_at(self.deadline, rpc).await {
            Ok(Ok(response)) => Ok(response),
            Ok(Err(status)) => Err(CtlError::from_status(&self.node, &status)),
            Err(_) => Err(CtlError::timed_out(&self.node, self.started.elapsed())),
        }
    }

    /// Makes a streaming call. The deadline applies until the stream opens; then `idle_timeout` limits each wait.
    pub async fn open_stream<Q, A, F>(
        &self,
        msg: Q,
        idle_timeout: Option<Duration>,
        rpc: impl FnOnce(AdminApi, Request<Q>) -> F,
    ) -> Result<ResponseStream<A>, StreamError>
    where
        F: Future<Output = Result<Response<Streaming<A>>, Status>>,
    {
        match timeout_at(self.deadline, rpc(admin_client(self.channel.clone()), Request::new(msg))).await {
            Ok(Ok(response)) => {
                Ok(ResponseStream { stream: response.into_inner(), node: self.node.clone(), idle_timeout })
            }
            Ok(Err(status)) => Err(StreamError::from_status(&self.node, &status)),
            Err(_) => {
                Err(StreamError { failure: CtlError::timed_out(&self.node, self.started.elapsed()), retryable: true })
            }
        }
    }
}

/// Why a stream ended early, and whether another attempt may continue it.
#[derive(Debug)]
pub struct StreamError {
    pub failure: CtlError,
    pub retryable: bool,
}

impl StreamError {
    fn from_status(node: &str, status: &Status) -> Self {
        StreamError { failure: CtlError::from_status(node, status), retryable: exit::is_transient(status) }
    }
}

impl From<StreamError> for CtlError {
    fn from(error: StreamError) -> Self {
        error.failure
    }
}

pub struct ResponseStream<A> {
    stream: Streaming<A>,
    node: String,
    idle_timeout: Option<Duration>,
}

impl<A> ResponseStream<A> {
    /// Returns the next message, or `None` when the stream ends normally.
    pub async fn next(&mut self) -> Result<Option<A>, StreamError> {
        let msg = match self.idle_timeout {
            None => self.stream.message().await,
            Some(limit) => match tokio::time::timeout(limit, self.stream.message()).await {
                Ok(msg) => msg,
                Err(_) => {
                    return Err(StreamError { failure: CtlError::timed_out(&self.node, limit), retryable: true });
                }
            },
        };
        msg.map_err(|status| StreamError::from_status(&self.node, &status))
    }
}
