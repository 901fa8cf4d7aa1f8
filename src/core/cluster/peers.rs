//! Calls to the other nodes, and the proof of the secret that they carry.

use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use http::HeaderValue;
use roost_raft::host::innermost_cause;
use roost_raft::network::Secret;
use tonic::metadata::AsciiMetadataValue;
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Channel;
use tonic::{Code, Response, Status};

use super::channels::Channels;
use crate::tls::Connector;

/// Metadata key for the proof of the cluster's secret.
pub const SECRET: &str = "roost-secret";
/// Reply metadata key: `host:port` of the leader's listener, of the same kind as the listener that was called.
pub const LEADER_KEY: &str = "roost-leader";
/// Metadata key between nodes: the id of the cluster that the call belongs to.
pub const CLUSTER: &str = "roost-cluster";
/// Metadata key for the name that an operator gives for the audit log. It grants nothing.
pub const OPERATOR: &str = "operator";
/// Metadata key for the name and the password of an operator, in the form of HTTP's Basic authentication.
pub const OPERATOR_LOGIN: &str = "roost-operator";

/// Returns the proof that a caller has `secret`: 64 hexadecimal digits.
pub fn secret_proof(secret: &str) -> String {
    Secret::derive(secret).token()
}

/// A listener of another member, with its `host:port`.
#[derive(Clone, Copy)]
pub enum MemberAddress<'a> {
    Peer(&'a str),
    Internal(&'a str),
}

/// Connects to peers and authenticates with the cluster's secret.
pub struct Peers {
    secret: Option<Secret>,
    /// The metadata that names the operator.
    operator: Option<(&'static str, AsciiMetadataValue)>,
    to_peer: Channels,
    to_internal: Channels,
}

impl Peers {
    pub fn new(secret: Option<&str>) -> Self {
        Peers {
            secret: secret.map(Secret::derive),
            operator: None,
            to_peer: Channels::default(),
            to_internal: Channels::default(),
        }
    }

    /// Sends the value that `secret` has at the time of each call.
    pub fn sharing(secret: Secret) -> Self {
        Peers { secret: Some(secret), ..Peers::new(None) }
    }

    /// Names the operator in every call.
    pub fn for_operator(self, name: &str) -> Self {
        Peers { operator: name.escape_default().to_string().parse().ok().map(|name| (OPERATOR, name)), ..self }
    }

    /// Logs in as this operator in every call.
    pub fn logged_in(self, name: &str, password: &str) -> Self {
        let login = format!("Basic {}", BASE64_STANDARD.encode(format!("{name}:{password}")));
        Peers { operator: login.parse().ok().map(|login| (OPERATOR_LOGIN, login)), ..self }
    }

    /// Opens the connections to peer listeners and to internal listeners with these.
    pub fn secured(self, peer: Connector, internal: Connector) -> Self {
        Peers { to_peer: Channels::new(peer), to_internal: Channels::new(internal), ..self }
    }

    /// Returns the channel to the peer listener at `address` (`host:port`).
    pub fn channel(&self, address: &str) -> Result<Channel, tonic::transport::Error> {
        self.to_peer.get(address)
    }

    /// Returns the channel to an internal listener, which may have another certificate and mode.
    pub fn internal_channel(&self, address: &str) -> Result<Channel, tonic::transport::Error> {
        self.to_internal.get(address)
    }

    /// Returns the proof of the secret, which is the value of `roost-secret`.
    pub fn proof(&self) -> Option<HeaderValue> {
        self.secret.as_ref()?.token().try_into().ok()
    }

    /// Wraps `channel` for a generated client and adds the proof of the secret to every call.
    pub fn authenticated(&self, channel: Channel) -> InterceptedService<Channel, Authenticate> {
        InterceptedService::new(channel, Authenticate { secret: self.secret.clone(), operator: self.operator.clone() })
    }

    /// Makes one call to a member, and returns its answer or the reason why there is none.
    pub async fn ask<T, F: Future<Output = Result<Response<T>, Status>>>(
        &self,
        member: MemberAddress<'_>,
        wait: Duration,
        call: impl FnOnce(InterceptedService<Channel, Authenticate>) -> F,
    ) -> Result<T, String> {
        let channel = match member {
            MemberAddress::Peer(address) => self.channel(address),
            MemberAddress::Internal(address) => self.internal_channel(address),
        };
        let channel = self.authenticated(channel.map_err(|error| format!("bad address: {error}"))?);
        match tokio::time::timeout(wait, call(channel)).await {
            Ok(Ok(answer)) => Ok(answer.into_inner()),
            Ok(Err(status)) if status.code() == Code::Unimplemented => {
                Err("it is starting, is too old, or does not listen there".to_owned())
            }
            Ok(Err(status)) => Err(innermost_cause(&status)),
            Err(_) => Err("no answer in time".to_owned()),
        }
    }
}

/// Adds the proof of the secret to a call.
#[derive(Clone)]
pub struct Authenticate {
    secret: Option<Secret>,
    operator: Option<(&'static str, AsciiMetadataValue)>,
}

impl Interceptor for Authenticate {
    fn call(&mut self, mut request: tonic::Request<()>) -> Result<tonic::Request<()>, Status> {
        if let Some(proof) = self.secret.as_ref().and_then(|secret| secret.token().try_into().ok()) {
            request.metadata_mut().insert(SECRET, proof);
        }
        if let Some((key, operator)) = &self.operator {
            request.metadata_mut().insert(*key, operator.clone());
        }
        Ok(request)
    }
}
