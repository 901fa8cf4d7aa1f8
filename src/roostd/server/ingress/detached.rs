//! Stops a detached node, which no longer follows the Raft log, from serving stale state or accepting stale accounts.
//!
//! Most calls already fail at their read barrier. This module covers the remaining cases: open streams, and operator
//! accounts, which are checked without a barrier.

use futures::FutureExt;
use futures::future::select;
use http::Response;
use roost_state_machine::error::Rejection;
use tonic::Status;
use tonic::body::Body;

use super::methods::{MethodInfo, MethodRoute};
use super::state::Ingress;
use super::until_shutdown::UntilShutdown;
use crate::etcd::error::STOPPED;

fn detached_error() -> Status {
    Rejection::Unavailable { detail: "this node does not follow the Raft log; use another node".into() }.to_tonic()
}

impl Ingress {
    /// Fails on a detached node, which may never learn that an account was removed.
    pub(super) fn ensure_attached(&self) -> Result<(), Status> {
        if self.health().is_some_and(|health| health.is_detached()) { Err(detached_error()) } else { Ok(()) }
    }

    /// Ends a local stream when this node detaches, so that the caller resumes on another node.
    pub(super) fn end_on_detach(&self, method: Option<MethodInfo>, response: Response<Body>) -> Response<Body> {
        let streams_state = |method: &MethodInfo| {
            method.server_streaming && method.route == MethodRoute::Local && !method.allow_detached
        };
        let Some((method, health)) = method.filter(streams_state).zip(self.health()) else { return response };
        let detached = health.until_detached().boxed();
        response.map(|body| match method.etcd {
            // etcd clients choose for themselves whether a stream ends on leader loss.
            Some(_) => UntilShutdown::reply_until(detached, body, || STOPPED.status()),
            None => {
                let either = select(detached, health.until_quorum_lost().boxed()).map(drop);
                UntilShutdown::reply_until(either.boxed(), body, detached_error)
            }
        })
    }
}
