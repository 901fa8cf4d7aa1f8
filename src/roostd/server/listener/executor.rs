//! Keeps unauthenticated callers off the Raft runtime. Peer connections start on the runtime that serves clients.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use http::Request;
use hyper::rt::{Executor, Sleep, Timer};
use hyper_util::rt::TokioTimer;
use roost_cluster::rpc::{Dispatch, HttpService, Middleware};
use tokio::net::TcpStream;
use tokio::runtime::Handle;
use tonic::body::Body;

use crate::budget::{CallerGroup, MemoryAccount};

/// Marks the caller as a peer. Must run directly after the cluster secret check.
#[derive(Clone)]
pub struct PeerLayer;

impl Middleware for PeerLayer {
    fn handle(&self, _: &impl HttpService, request: Request<Body>) -> Dispatch {
        MemoryAccount::for_request(request.extensions()).move_to(CallerGroup::Peers);
        Dispatch::Pass(request)
    }
}

/// Registers the socket with the Raft runtime, so that peer traffic wakes that runtime without a thread hop.
pub(super) fn register(socket: TcpStream, raft: &Handle) -> io::Result<TcpStream> {
    let socket = socket.into_std()?;
    let _entered = raft.enter();
    TcpStream::from_std(socket)
}

/// Gives hyper the runtime for the calls and timers of one connection.
#[derive(Clone)]
pub(super) struct ConnectionExecutor {
    account: Arc<MemoryAccount>,
    raft: Option<Handle>,
}

impl ConnectionExecutor {
    pub fn new(account: &Arc<MemoryAccount>, raft: Option<&Handle>) -> Self {
        ConnectionExecutor { account: account.clone(), raft: raft.cloned() }
    }
}

impl<F: Future<Output: Send> + Send + 'static> Executor<F> for ConnectionExecutor {
    fn execute(&self, call: F) {
        match &self.raft {
            Some(raft) if self.account.group() == CallerGroup::Peers => raft.spawn(call),
            _ => tokio::spawn(call),
        };
    }
}

/// Timers are created on the Raft runtime from the start, because they outlive the connection's move to it.
impl Timer for ConnectionExecutor {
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
