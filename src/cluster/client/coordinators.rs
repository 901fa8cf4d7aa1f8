//! Selects the Roost node that a client calls: the last known leader, or else each endpoint in round-robin order.

use std::sync::Arc;
use std::time::Duration;

use roost_platform::tls::Connector;
use roost_state_machine::pb::session::session_client::SessionClient;
use tonic::Status;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Channel;

use crate::peers::{AuthInterceptor, Peers};

/// How long one node may take to answer a call before the next node is tried.
pub(super) const CALL_TIMEOUT: Duration = Duration::from_secs(4);

/// The Roost nodes that a program may call. Cheap to clone; clones share their connections.
#[derive(Clone)]
pub struct Coordinators {
    endpoints: Arc<[String]>,
    peers: Arc<Peers>,
}

pub(super) type Client = SessionClient<InterceptedService<Channel, AuthInterceptor>>;

impl Coordinators {
    /// `endpoints` are the internal listeners (`host:port`) of some nodes, ideally of all.
    pub fn new(endpoints: Vec<String>, secret: Option<&str>) -> Self {
        Self::with_tls(endpoints, secret, Connector::default())
    }

    /// Like [`Coordinators::new`], but connects with `tls`.
    pub fn with_tls(endpoints: Vec<String>, secret: Option<&str>, tls: Connector) -> Self {
        Coordinators { endpoints: endpoints.into(), peers: Arc::new(Peers::new(secret).with_tls(tls.clone(), tls)) }
    }

    pub(super) fn picker(&self) -> EndpointPicker {
        EndpointPicker { coordinators: self.clone(), next: 0, leader: None }
    }
}

/// Returns whether a retry, on this node or another, would have the same result.
pub(super) fn is_permanent(status: &Status) -> bool {
    use tonic::Code::{FailedPrecondition, InvalidArgument, PermissionDenied, Unauthenticated};
    matches!(status.code(), FailedPrecondition | InvalidArgument | PermissionDenied | Unauthenticated)
}

/// Picks the last known leader, or else each endpoint in round-robin order.
pub(super) struct EndpointPicker {
    coordinators: Coordinators,
    next: usize,
    leader: Option<String>,
}

impl EndpointPicker {
    /// Returns the node to try now. The next call moves on, unless [`Self::prefer`] selects this node again.
    pub(super) fn next_endpoint(&mut self) -> Result<String, Status> {
        if let Some(leader) = self.leader.take() {
            return Ok(leader);
        }
        let endpoints = &self.coordinators.endpoints;
        let no_endpoints = || Status::invalid_argument("no endpoints");
        let endpoint = endpoints.get(self.next % endpoints.len().max(1)).ok_or_else(no_endpoints)?;
        self.next = self.next.wrapping_add(1);
        Ok(endpoint.clone())
    }

    pub(super) fn channel(&self, endpoint: &str) -> Result<InterceptedService<Channel, AuthInterceptor>, Status> {
        let peers = &self.coordinators.peers;
        let channel = peers.internal_channel(endpoint).map_err(|error| Status::invalid_argument(error.to_string()))?;
        Ok(peers.authenticated(channel))
    }

    pub(super) fn prefer(&mut self, endpoint: &str) {
        self.leader = Some(endpoint.to_owned());
    }

    pub(super) async fn call<T, F>(&mut self, call: impl FnOnce(Client) -> F) -> Result<T, Status>
    where
        F: Future<Output = Result<T, Status>>,
    {
        let endpoint = self.next_endpoint()?;
        let client = Client::new(self.channel(&endpoint)?);
        let timed_out = |_| Status::deadline_exceeded(format!("no answer from {endpoint} in time"));
        let result = tokio::time::timeout(CALL_TIMEOUT, call(client)).await.map_err(timed_out)?;
        if result.is_ok() {
            self.prefer(&endpoint);
        }
        result
    }
}
