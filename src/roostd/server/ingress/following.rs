//! A node that does not follow the log shows nothing as current, and vouches for no account.
//!
//! Calls that need the state fail at their read barrier. This covers the rest: streams that are open already, and the
//! accounts of operators, which are checked without a barrier.

use futures::FutureExt;
use futures::future::select;
use http::Response;
use roost_core::error::Rejection;
use tonic::Status;
use tonic::body::Body;

use super::dispatch::Ingress;
use super::methods::{Method, Route};
use super::until_shutdown::UntilShutdown;
use crate::etcd::error::STOPPED;

fn not_following() -> Status {
    Rejection::Unavailable { detail: "this node does not follow the log; use another node".into() }.to_tonic()
}

impl Ingress {
    /// Fails at a node that may never learn of the removal of an account.
    pub(super) fn check_may_vouch(&self) -> Result<(), Status> {
        if self.health().is_some_and(|health| health.is_detached()) { Err(not_following()) } else { Ok(()) }
    }

    /// Ends a stream of this node when it stops following, so that the caller continues on another one.
    pub(super) fn while_following(&self, method: Option<Method>, response: Response<Body>) -> Response<Body> {
        let shows_state =
            |method: &Method| method.server_streaming && method.route == Route::Here && !method.detachable;
        let Some((method, health)) = method.filter(shows_state).zip(self.health()) else { return response };
        let detached = health.detaching().boxed();
        response.map(|body| match method.etcd {
            // etcd's clients say themselves whether a stream shall end without a leader.
            Some(_) => UntilShutdown::reply_until(detached, body, || STOPPED.status()),
            None => {
                let either = select(detached, health.quorum_lost().boxed()).map(drop);
                UntilShutdown::reply_until(either.boxed(), body, not_following)
            }
        })
    }
}
