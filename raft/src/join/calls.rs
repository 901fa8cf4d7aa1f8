//! Both sides of the service `Join`. Its calls carry only the secret, because one side has no id yet.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;
use tonic::transport::Channel;
use tonic::{Request, Response, Status};

use super::admission::NO_QUORUM;
use super::{Applicant, Founders, Seat, Standing};
use crate::codec;
use crate::host::innermost_cause;
use crate::network::proto::join_client::JoinClient;
use crate::network::proto::join_server::{Join, JoinServer};
use crate::network::proto::peer_client::PeerClient;
use crate::network::proto::{HelloReply, HelloRequest, Record};
use crate::network::{Channels, Dial, Purpose, SECRET_KEY, Secret};

const DESCRIBE_TIMEOUT: Duration = Duration::from_secs(2);
/// For the calls that write to disks.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(10);

/// An empty node or a member. Errors are reasons for the caller's log.
#[tonic::async_trait]
pub(crate) trait Party: Send + Sync {
    fn standing(&self) -> Result<Standing, String>;
    fn promise(&self, founders: &Founders) -> Result<(), String>;
    async fn admit(self: Arc<Self>, applicant: Applicant) -> Result<Seat, String>;
}

/// Answers nodes that look for their cluster.
pub struct JoinService {
    party: Arc<dyn Party>,
    secret: Secret,
}

type Reply = Result<Response<Record>, Status>;

impl JoinService {
    pub(crate) fn server(party: Arc<dyn Party>, secret: Secret) -> JoinServer<Self> {
        JoinServer::new(JoinService { party, secret })
    }

    fn read<T: DeserializeOwned>(&self, request: &Request<Record>) -> Result<T, Status> {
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
        self.read::<()>(&request)?;
        reply(&self.party.standing())
    }

    async fn promise(&self, request: Request<Record>) -> Reply {
        reply(&self.party.promise(&self.read(&request)?))
    }

    async fn admit(&self, request: Request<Record>) -> Reply {
        let applicant = self.read(&request)?;
        reply(&self.party.clone().admit(applicant).await)
    }
}

/// Calls nodes by their peer address. Each call has its own connection, because an address may pass to another node.
pub(crate) struct Caller {
    pub dial: Dial,
    pub secret: Secret,
}

impl Caller {
    pub async fn describe(&self, address: &str) -> Result<Standing, String> {
        let (mut client, request) = self.prepare(address, &())?;
        answer(DESCRIBE_TIMEOUT, client.describe(request)).await?
    }

    pub async fn promise(&self, address: &str, founders: &Founders) -> Result<(), String> {
        let (mut client, request) = self.prepare(address, founders)?;
        answer(CHANGE_TIMEOUT, client.promise(request)).await?
    }

    /// Asks each possible leader for admission.
    pub async fn apply(&self, own: &Applicant, leaders: &BTreeSet<String>) -> Result<Seat, String> {
        let mut refusal = None;
        for leader in leaders {
            match self.admit(leader, own).await {
                Ok(Ok(seat)) => return Ok(seat),
                Ok(Err(why)) if why == NO_QUORUM => {}
                Ok(Err(why)) => refusal = Some(why),
                Err(why) => refusal = refusal.or(Some(format!("{NO_QUORUM} (its last leader, {leader}: {why})"))),
            }
        }
        Err(refusal.unwrap_or_else(|| NO_QUORUM.to_owned()))
    }

    pub async fn has_quorum(&self, address: &str) -> bool {
        self.hello(address, DESCRIBE_TIMEOUT).await.is_some_and(|reply| reply.has_quorum)
    }

    pub async fn hello(&self, address: &str, wait: Duration) -> Option<HelloReply> {
        let mut client = PeerClient::new(self.channel(address).ok()?);
        let asked = tokio::time::timeout(wait, client.hello(self.signed(HelloRequest::default())));
        Some(asked.await.ok()?.ok()?.into_inner())
    }

    /// The outer error says why there is no answer, and the inner one is a refusal.
    async fn admit(&self, address: &str, applicant: &Applicant) -> Result<Result<Seat, String>, String> {
        let (mut client, request) = self.prepare(address, applicant)?;
        answer(CHANGE_TIMEOUT, client.admit(request)).await
    }

    fn prepare(&self, to: &str, message: &impl Serialize) -> Result<(JoinClient<Channel>, Request<Record>), String> {
        let record = codec::encode(message).map_err(|error| error.to_string())?;
        Ok((JoinClient::new(self.channel(to)?), self.signed(Record { record: record.into() })))
    }

    fn channel(&self, to: &str) -> Result<Channel, String> {
        Channels::new(self.dial.clone()).get(to, Purpose::Calls).map_err(|error| error.to_string())
    }

    fn signed<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        if let Ok(token) = self.secret.token().parse() {
            request.metadata_mut().insert(SECRET_KEY, token);
        }
        request
    }
}

async fn answer<T: DeserializeOwned>(timeout: Duration, call: impl Future<Output = Reply>) -> Result<T, String> {
    let reply = tokio::time::timeout(timeout, call).await.map_err(|_| "no answer in time")?;
    let reply = reply.map_err(|status| match status.code() {
        tonic::Code::Unimplemented => "this is no peer port, or that of an older version of Roost".to_owned(),
        _ => innermost_cause(&status),
    })?;
    codec::decode(&reply.into_inner().record).map_err(|error| error.to_string())
}
