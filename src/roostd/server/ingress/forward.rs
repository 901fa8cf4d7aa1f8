//! Finds the leader, and passes calls on to its peer listener.

use std::time::Instant;

use http::{HeaderValue, Request, Response};
use roost_core::cluster::call::Call;
use roost_core::cluster::peers::{CLUSTER, SECRET};
use roost_core::rpc::{HttpService, body, local};
use roost_core::trace::{self, Phase};
use tonic::body::Body;
use tower::ServiceExt;

use super::dispatch::{Ingress, Stamped};
use super::methods::{Method, Route};
use super::until_shutdown::UntilShutdown;
use crate::monitor::calls::ForwardedRecord;

impl Ingress {
    /// Forwards a streaming call unchanged. The call is never repeated once its body may have been read.
    pub(super) async fn stream(
        &self,
        inner: impl HttpService,
        mut request: Request<Body>,
        method: Method,
        stamped: &Stamped,
    ) -> Response<Body> {
        request.extensions_mut().insert(stamped.call.clone());
        if method.route == Route::Here {
            return local(inner, request).await.map(|body| self.lasting(body));
        }
        let Ok(permit) = self.streams.clone().try_acquire_owned() else {
            return refuse_stream("too many forwarded streams on this node").into_http();
        };
        let response = match self.leader_within(stamped.call.deadline).await {
            Some(Leader::Here) => local(inner, request).await,
            Some(Leader::At(address)) => {
                let _phase = trace::enter(Phase::Forwarding);
                let stamp = stamped.call.clone();
                let request = request.map(|body| UntilShutdown::request(&self.stop, body));
                match self.pass_on(&address, &stamp, request, true).await {
                    Ok(response) => response,
                    Err(error) => refuse_stream(&error.to_string()).into_http(),
                }
            }
            None => refuse_stream("no leader is known").into_http(),
        };
        // The stream counts until its last reply was read, not only until the first.
        response.map(|body| body::held(self.lasting(body), permit))
    }

    /// Sends one request to the peer listener at `address`.
    pub(super) async fn pass_on(
        &self,
        address: &str,
        stamp: &Call,
        mut request: Request<Body>,
        lasting: bool,
    ) -> Result<Response<Body>, tonic::transport::Error> {
        stamp.write(request.headers_mut());
        if lasting {
            // A stream lives as long as both ends want.
            request.headers_mut().remove("grpc-timeout");
        }
        if let Some(proof) = self.peers.proof() {
            request.headers_mut().insert(SECRET, proof);
        }
        if let Ok(cluster) = HeaderValue::try_from(self.replica.cluster_id()) {
            request.headers_mut().insert(CLUSTER, cluster);
        }
        // The target name of the caller's connection is meaningless on the next one.
        request.headers_mut().remove(http::header::HOST);
        self.metrics.forwarded();
        let mut response = self.peers.channel(address)?.oneshot(request).await?;
        ForwardedRecord::take_phases(response.headers_mut());
        Ok(response)
    }

    /// Returns the leader that this node currently sees.
    pub(super) fn leader(&self) -> Option<Leader> {
        let seen = *self.replica.leadership().borrow();
        if seen.is_self {
            return Some(Leader::Here);
        }
        let id = seen.leader.filter(|id| *id != self.replica.node_id())?;
        self.replica.members().into_iter().find(|member| member.id == id).map(|member| Leader::At(member.peer))
    }

    async fn leader_within(&self, deadline: Instant) -> Option<Leader> {
        let mut leadership = self.replica.leadership();
        loop {
            leadership.mark_unchanged();
            if let Some(leader) = self.leader() {
                return Some(leader);
            }
            let _phase = trace::enter(Phase::LeaderWait);
            tokio::time::timeout_at(deadline.into(), leadership.changed()).await.ok()?.ok()?;
        }
    }
}

/// The location of the leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Leader {
    Here,
    At(String),
}

/// Rejects a stream. Callers reopen their streams, and pymilvus opens none.
pub(super) fn refuse_stream(reason: &str) -> tonic::Status {
    tonic::Status::unavailable(reason.to_owned())
}
