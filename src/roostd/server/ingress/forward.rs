//! Finds the leader and forwards calls to its peer listener.

use std::time::Instant;

use http::{HeaderValue, Request, Response};
use roost_cluster::call::Call;
use roost_cluster::peers::{CLUSTER_KEY, SECRET_KEY};
use roost_cluster::rpc::{HttpService, body, call_local};
use roost_platform::trace::{self, CallPhase};
use tonic::body::Body;
use tower::ServiceExt;

use super::active_call::ActiveCall;
use super::methods::{MethodInfo, MethodRoute};
use super::state::Ingress;
use super::until_shutdown::UntilShutdown;
use crate::monitor::calls::ForwardedRecord;

impl Ingress {
    /// Forwards a streaming call unchanged. The call is never repeated once its body may have been read.
    pub(super) async fn serve_stream(
        &self,
        inner: impl HttpService,
        mut request: Request<Body>,
        method: MethodInfo,
        active: &ActiveCall,
    ) -> Response<Body> {
        request.extensions_mut().insert(active.call.clone());
        if method.route == MethodRoute::Local {
            return call_local(inner, request).await.map(|body| self.until_shutdown(body));
        }
        let Ok(permit) = self.forwarded_streams.clone().try_acquire_owned() else {
            return stream_error("too many forwarded streams on this node").into_http();
        };
        let response = match self.wait_for_leader(active.call.deadline).await {
            Some(LeaderLocation::Local) => call_local(inner, request).await,
            Some(LeaderLocation::Remote(address)) => {
                let _phase = trace::enter(CallPhase::Forwarding);
                let call = active.call.clone();
                let request = request.map(|body| UntilShutdown::request(&self.stop, body));
                match self.forward(&address, &call, request, true).await {
                    Ok(response) => response,
                    Err(error) => stream_error(&error.to_string()).into_http(),
                }
            }
            None => stream_error("no leader is known").into_http(),
        };
        // Hold the permit until the whole stream has been read.
        response.map(|body| body::with_guard(self.until_shutdown(body), permit))
    }

    /// Ends a reply on shutdown, because it may be an endless stream.
    pub(super) fn until_shutdown(&self, body: Body) -> Body {
        UntilShutdown::reply(&self.stop, body, || stream_error("this node is shutting down"))
    }

    /// Sends one request to the peer listener at `address`.
    pub(super) async fn forward(
        &self,
        address: &str,
        call: &Call,
        mut request: Request<Body>,
        is_stream: bool,
    ) -> Result<Response<Body>, tonic::transport::Error> {
        call.write_headers(request.headers_mut());
        if is_stream {
            // Streams have no deadline.
            request.headers_mut().remove("grpc-timeout");
        }
        if let Some(proof) = self.peers.proof() {
            request.headers_mut().insert(SECRET_KEY, proof);
        }
        if let Ok(cluster) = HeaderValue::try_from(self.raft.cluster_id()) {
            request.headers_mut().insert(CLUSTER_KEY, cluster);
        }
        // The Host header names this node, not the leader.
        request.headers_mut().remove(http::header::HOST);
        self.metrics.inc_forwarded();
        let mut response = self.peers.channel(address)?.oneshot(request).await?;
        ForwardedRecord::take_phases(response.headers_mut());
        Ok(response)
    }

    pub(super) fn leader(&self) -> Option<LeaderLocation> {
        let leadership = *self.raft.leadership().borrow();
        if leadership.is_self {
            return Some(LeaderLocation::Local);
        }
        let id = leadership.leader.filter(|id| *id != self.raft.node_id())?;
        self.raft.members().into_iter().find(|member| member.id == id).map(|member| LeaderLocation::Remote(member.peer))
    }

    async fn wait_for_leader(&self, deadline: Instant) -> Option<LeaderLocation> {
        let mut leadership = self.raft.leadership();
        loop {
            leadership.mark_unchanged();
            if let Some(leader) = self.leader() {
                return Some(leader);
            }
            let _phase = trace::enter(CallPhase::LeaderWait);
            tokio::time::timeout_at(deadline.into(), leadership.changed()).await.ok()?.ok()?;
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum LeaderLocation {
    Local,
    Remote(String),
}

/// UNAVAILABLE is safe for streams: callers reopen them, and pymilvus uses none.
fn stream_error(reason: &str) -> tonic::Status {
    tonic::Status::unavailable(reason.to_owned())
}
