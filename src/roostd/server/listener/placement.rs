//! Keeps strangers off Raft's thread. A connection of the peer listener begins beside those of clients.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use http::Request;
use hyper::rt::{Executor, Sleep, Timer};
use hyper_util::rt::TokioTimer;
use roost_core::rpc::{Handling, HttpService, Middleware};
use tokio::net::TcpStream;
use tokio::runtime::Handle;
use tonic::body::Body;

use crate::budget::{Account, Group};

/// Declares the caller a peer. Belongs right behind the check of the cluster's secret.
#[derive(Clone)]
pub struct PeerLayer;

impl Middleware for PeerLayer {
    fn handle(&self, _: &impl HttpService, request: Request<Body>) -> Handling {
        Account::of(request.extensions()).move_to(Group::Peers);
        Handling::Pass(request)
    }
}

/// Has Raft's runtime watch the socket, so that a peer's bytes wake it without the help of another thread.
pub(super) fn register(socket: TcpStream, raft: &Handle) -> io::Result<TcpStream> {
    let socket = socket.into_std()?;
    let _entered = raft.enter();
    TcpStream::from_std(socket)
}

/// Gives hyper the runtime for the calls and timers of one connection.
#[derive(Clone)]
pub(super) struct Placement {
    account: Arc<Account>,
    raft: Option<Handle>,
}

impl Placement {
    pub fn new(account: &Arc<Account>, raft: Option<&Handle>) -> Self {
        Placement { account: account.clone(), raft: raft.cloned() }
    }
}

impl<F: Future<Output: Send> + Send + 'static> Executor<F> for Placement {
    fn execute(&self, call: F) {
        match &self.raft {
            Some(raft) if self.account.group() == Group::Peers => raft.spawn(call),
            _ => tokio::spawn(call),
        };
    }
}

/// A timer outlives the move of its connection, so it is Raft's from the start.
impl Timer for Placement {
    fn sleep(&self, duration: Duration) -> Pin<Box<dyn Sleep>> {
        self.sleep_until(Instant::now() + duration)
    }

    fn sleep_until(&self, deadline: Instant) -> Pin<Box<dyn Sleep>> {
        let _entered = self.raft.as_ref().map(Handle::enter);
        TokioTimer::new().sleep_until(deadline)
    }

    fn reset(&self, sleep: &mut Pin<Box<dyn Sleep>>, deadline: Instant) {
        TokioTimer::new().reset(sleep, deadline);
    }
}
