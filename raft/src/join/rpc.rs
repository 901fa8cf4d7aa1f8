//! Client and server of the `Join` service. Its calls authenticate with the secret alone, as one side has no id yet.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;
use tonic::transport::Channel;
use tonic::{Request, Response, Status};

use super::admission::NO_QUORUM;
use super::{Applicant, Founders, JoinState, MemberIdentity};
use crate::codec;
use crate::network::proto::join_client::JoinClient;
use crate::network::proto::join_server::{Join, JoinServer};
use crate::network::proto::peer_client::PeerClient;
use crate::network::proto::{HelloReply, HelloRequest, Record};
use crate::network::{ChannelKind, ChannelPool, Dialer, SECRET_KEY, SharedSecret, root_cause};

const DESCRIBE_TIMEOUT: Duration = Duration::from_secs(2);
/// The timeout for calls that write to disk.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(10);

/// Handles join calls, either as an empty node or as a member. Errors are messages for the caller to log.
#[tonic::async_trait]
pub(crate) trait JoinHandler: Send + Sync {
    fn join_state(&self) -> Result<JoinState, String>;
    /// Durably promises to form a new cluster only with these initial voters.
    fn promise(&self, founders: &Founders) -> Result<(), String>;
    async fn admit(self: Arc<Self>, applicant: Applicant) -> Result<MemberIdentity, String>;
}

/// Serves nodes that are discovering their cluster.
pub struct JoinService {
    handler: Arc<dyn JoinHandler>,
    secret: SharedSecret,
}

type Reply = Result<Response<Record>, Status>;

impl JoinService {
    pub(crate) fn server(handler: Arc<dyn JoinHandler>, secret: SharedSecret) -> JoinServer<Self> {
        JoinServer::new(JoinService { handler, secret })
    }

    fn decode_request<T: DeserializeOwned>(&self, request: &Request<Record>) -> Result<T, Status> {
        if !self.secret.is_in(request.metadata()) {
            return Err(Status::unauthenticated("the cluster's shared secret is missing or wrong"));
        }
        codec::decode(&request.get_ref().record).map_err(|error| Status::invalid_argument(error.to_string()))
    }
}

fn reply<T: Serialize>(outcome: &Result<T, String>) -> Reply {
    Ok(Response::new(Record { record: codec::encode(outcome)?.into() }))
}

#[tonic::async_trait]
impl Join for JoinService {
    async fn describe(&self, request: Request<Record>) -> Reply {
        self.decode_request::<()>(&request)?;
        reply(&self.handler.join_state())
    }

    async fn promise(&self, request: Request<Record>) -> Reply {
        reply(&self.handler.promise(&self.decode_request(&request)?))
    }

    async fn admit(&self, request: Request<Record>) -> Reply {
        let applicant = self.decode_request(&request)?;
        reply(&self.handler.clone().admit(applicant).await)
    }
}

/// Calls nodes by peer address. Each call opens a new connection, because another node may take over an address.
#[derive(Clone)]
pub(crate) struct JoinRpcClient {
    pub dial: Dialer,
    pub secret: SharedSecret,
}

impl JoinRpcClient {
    pub async fn describe(&self, address: &str) -> Result<JoinState, String> {
        let (mut client, request) = self.prepare(address, &())?;
        await_reply(DESCRIBE_TIMEOUT, client.describe(request)).await?
    }

    pub async fn promise(&self, address: &str, founders: &Founders) -> Result<(), String> {
        let (mut client, request) = self.prepare(address, founders)?;
        await_reply(CHANGE_TIMEOUT, client.promise(request)).await?
    }

    /// Asks each possible leader for admission.
    pub async fn request_admission(
        &self,
        applicant: &Applicant,
        leaders: &BTreeSet<String>,
    ) -> Result<MemberIdentity, String> {
        let mut error = None;
        for leader in leaders {
            match self.admit(leader, applicant).await {
                Ok(Ok(identity)) => return Ok(identity),
                Ok(Err(reason)) if reason == NO_QUORUM => {}
                Ok(Err(reason)) => error = Some(reason),
                Err(reason) => error = error.or(Some(format!("{NO_QUORUM} (its last leader, {leader}: {reason})"))),
            }
        }
        Err(error.unwrap_or_else(|| NO_QUORUM.to_owned()))
    }

    pub async fn has_quorum(&self, address: &str) -> bool {
        self.hello(address, DESCRIBE_TIMEOUT).await.is_some_and(|reply| reply.has_quorum)
    }

    pub async fn hello(&self, address: &str, timeout: Duration) -> Option<HelloReply> {
        let mut client = PeerClient::new(self.channel(address).ok()?);
        let call = tokio::time::timeout(timeout, client.hello(self.sign(HelloRequest::default())));
        Some(call.await.ok()?.ok()?.into_inner())
    }

    /// The outer error is a failed call, and the inner error is the leader's rejection.
    async fn admit(&self, address: &str, applicant: &Applicant) -> Result<Result<MemberIdentity, String>, String> {
        let (mut client, request) = self.prepare(address, applicant)?;
        await_reply(CHANGE_TIMEOUT, client.admit(request)).await
    }

    fn prepare(&self, to: &str, message: &impl Serialize) -> Result<(JoinClient<Channel>, Request<Record>), String> {
        let record = codec::encode(message).map_err(|error| error.to_string())?;
        Ok((JoinClient::new(self.channel(to)?), self.sign(Record { record: record.into() })))
    }

    fn channel(&self, to: &str) -> Result<Channel, String> {
        ChannelPool::new(self.dial.clone()).get(to, ChannelKind::Calls).map_err(|error| error.to_string())
    }

    fn sign<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        if let Ok(token) = self.secret.token().parse() {
            request.metadata_mut().insert(SECRET_KEY, token);
        }
        request
    }
}

async fn await_reply<T: DeserializeOwned>(timeout: Duration, call: impl Future<Output = Reply>) -> Result<T, String> {
    let reply = tokio::time::timeout(timeout, call).await.map_err(|_| "no answer in time")?;
    let reply = reply.map_err(|status| match status.code() {
        tonic::Code::Unimplemented => "this is no peer port".to_owned(),
        _ => root_cause(&status),
    })?;
    codec::decode(&reply.into_inner().record).map_err(|error| error.to_string())
}
