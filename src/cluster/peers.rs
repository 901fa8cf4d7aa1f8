//! Connections to other Roost nodes. Each call carries a token that proves knowledge of the cluster's secret.

use std::sync::Arc;
use std::time::{Duration, Instant};

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use http::{HeaderMap, HeaderValue};
use roost_platform::tls::Connector;
use roost_raft::host::root_cause;
use roost_raft::network::SharedSecret;
use tonic::metadata::AsciiMetadataValue;
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Channel;
use tonic::{Code, Response, Status};

use super::call::Call;
use super::channel_pool::ChannelPool;
use super::raft_node::RaftNode;

/// Metadata key for the proof of the cluster's secret.
pub const SECRET_KEY: &str = "roost-secret";
/// Reply metadata key: `host:port` of the leader's listener, of the same kind as the listener that was called.
pub const LEADER_KEY: &str = "roost-leader";
/// Metadata key between nodes: the id of the cluster that the call belongs to.
pub const CLUSTER_KEY: &str = "roost-cluster";
/// Metadata key for an operator's self-declared name, used in the audit log. It grants no permissions.
pub const OPERATOR_KEY: &str = "operator";
/// Metadata key for the name and the password of an operator, in the form of HTTP's Basic authentication.
pub const OPERATOR_LOGIN_KEY: &str = "roost-operator";

/// Returns the proof that a caller has `secret`: 64 hexadecimal digits.
pub fn secret_proof(secret: &str) -> String {
    SharedSecret::derive(secret).token()
}

/// A listener of another member, with its `host:port`.
#[derive(Clone, Copy)]
pub enum MemberAddress<'a> {
    Peer(&'a str),
    Internal(&'a str),
}

/// Connects to peers and authenticates with the cluster's secret.
pub struct Peers {
    secret: Option<SharedSecret>,
    /// The metadata key and value that identify the operator.
    operator: Option<(&'static str, AsciiMetadataValue)>,
    peer_pool: ChannelPool,
    internal_pool: ChannelPool,
    /// Set if only the peer link has TLS. Calls for a member's internal listener then go to its peer listener.
    members: Option<Arc<dyn RaftNode>>,
}

impl Peers {
    pub fn new(secret: Option<&str>) -> Self {
        Peers {
            secret: secret.map(SharedSecret::derive),
            operator: None,
            peer_pool: ChannelPool::default(),
            internal_pool: ChannelPool::default(),
            members: None,
        }
    }

    /// Uses a secret that may be rotated. Each call sends a proof of its current value.
    pub fn with_shared_secret(secret: SharedSecret) -> Self {
        Peers { secret: Some(secret), ..Peers::new(None) }
    }

    /// Attaches the operator's name to every call.
    pub fn with_operator(self, name: &str) -> Self {
        Peers { operator: name.escape_default().to_string().parse().ok().map(|name| (OPERATOR_KEY, name)), ..self }
    }

    /// Attaches the operator's credentials to every call.
    pub fn with_login(self, name: &str, password: &str) -> Self {
        let login = format!("Basic {}", BASE64_STANDARD.encode(format!("{name}:{password}")));
        Peers { operator: login.parse().ok().map(|login| (OPERATOR_LOGIN_KEY, login)), ..self }
    }

    /// Sets the TLS connectors for peer listeners and for internal listeners.
    pub fn with_tls(self, peer: Connector, internal: Connector) -> Self {
        Peers { peer_pool: ChannelPool::new(peer), internal_pool: ChannelPool::new(internal), ..self }
    }

    /// Sends all calls between the members of `raft` to their peer listeners, which serve the internal services too.
    pub fn over_peer_link(self, raft: Arc<dyn RaftNode>) -> Self {
        Peers { members: Some(raft), ..self }
    }

    pub fn uses_only_peer_link(&self) -> bool {
        self.members.is_some()
    }

    /// Returns the peer address that takes the calls for `member`, if that is an internal listener and must be avoided.
    pub fn detour(&self, member: MemberAddress<'_>) -> Option<String> {
        let MemberAddress::Internal(address) = member else { return None };
        let members = self.members.as_ref()?.members();
        members.into_iter().find(|member| member.internal == address).map(|member| member.peer)
    }

    /// Returns what the ingress of an internal listener would add to a call. A peer listener has no ingress.
    fn stamp(&self, timeout: Duration) -> Option<HeaderMap> {
        let raft = self.members.as_ref()?;
        let mut headers = HeaderMap::new();
        let source = format!("node {}", raft.node_id());
        Call { request: None, principal: String::new(), source, deadline: Instant::now() + timeout }
            .write_headers(&mut headers);
        headers.insert(CLUSTER_KEY, HeaderValue::from_bytes(raft.cluster_id().as_bytes()).ok()?);
        Some(headers)
    }

    /// Returns the channel to the peer listener at `address` (`host:port`).
    pub fn channel(&self, address: &str) -> Result<Channel, tonic::transport::Error> {
        self.peer_pool.get(address)
    }

    /// Returns the channel to an internal listener, which may use a different certificate and TLS mode.
    pub fn internal_channel(&self, address: &str) -> Result<Channel, tonic::transport::Error> {
        self.internal_pool.get(address)
    }

    /// Returns the proof of the secret, which is the value of `roost-secret`.
    pub fn proof(&self) -> Option<HeaderValue> {
        self.secret.as_ref()?.token().try_into().ok()
    }

    /// Wraps `channel` for a generated client and adds the proof of the secret to every call.
    pub fn authenticated(&self, channel: Channel) -> InterceptedService<Channel, AuthInterceptor> {
        InterceptedService::new(channel, self.interceptor(None))
    }

    fn interceptor(&self, stamp: Option<HeaderMap>) -> AuthInterceptor {
        AuthInterceptor { secret: self.secret.clone(), operator: self.operator.clone(), stamp }
    }

    /// Makes one call to a member, and returns the response or an error message.
    pub async fn call<T, F: Future<Output = Result<Response<T>, Status>>>(
        &self,
        member: MemberAddress<'_>,
        timeout: Duration,
        call: impl FnOnce(InterceptedService<Channel, AuthInterceptor>) -> F,
    ) -> Result<T, String> {
        let detour = self.detour(member);
        let channel = match detour.as_deref().map_or(member, MemberAddress::Peer) {
            MemberAddress::Peer(address) => self.channel(address),
            MemberAddress::Internal(address) => self.internal_channel(address),
        };
        let interceptor = self.interceptor(detour.and_then(|_| self.stamp(timeout)));
        let channel = InterceptedService::new(channel.map_err(|error| format!("bad address: {error}"))?, interceptor);
        match tokio::time::timeout(timeout, call(channel)).await {
            Ok(Ok(response)) => Ok(response.into_inner()),
            Ok(Err(status)) if status.code() == Code::Unimplemented => {
                Err("it is starting, is too old, or does not listen there".to_owned())
            }
            Ok(Err(status)) => Err(root_cause(&status)),
            Err(_) => Err("no answer in time".to_owned()),
        }
    }
}

/// Adds the proof of the secret to a call.
#[derive(Clone)]
pub struct AuthInterceptor {
    secret: Option<SharedSecret>,
    operator: Option<(&'static str, AsciiMetadataValue)>,
    stamp: Option<HeaderMap>,
}

impl Interceptor for AuthInterceptor {
    fn call(&mut self, mut request: tonic::Request<()>) -> Result<tonic::Request<()>, Status> {
        if let Some(proof) = self.secret.as_ref().and_then(|secret| secret.token().try_into().ok()) {
            request.metadata_mut().insert(SECRET_KEY, proof);
        }
        if let Some(stamp) = &self.stamp {
            request.metadata_mut().as_mut().extend(stamp.clone());
        }
        if let Some((key, operator)) = &self.operator {
            request.metadata_mut().insert(*key, operator.clone());
        }
        Ok(request)
    }
}
