//! An etcd, or Roost's etcd API. Its endpoints are tried in turn. Every call may be repeated, so its effect must be
//! idempotent.

use std::time::Duration;

use tokio::time::{Instant, sleep, timeout_at};
use tonic::metadata::{Ascii, MetadataValue};
use tonic::transport::Channel;
use tonic::{Code, Request, Response, Status};

use super::super::connect::Endpoint;
use super::super::exit::{self, Failure};
use crate::limits;
use crate::tls;
use roost_core::pb::etcd::api::auth_client::AuthClient;
use roost_core::pb::etcd::api::kv_client::KvClient;
use roost_core::pb::etcd::api::maintenance_client::MaintenanceClient;
use roost_core::pb::etcd::api::request_op::Request as Op;
use roost_core::pb::etcd::api::{
    AuthenticateRequest, DeleteRangeRequest, PutRequest, RangeRequest, RangeResponse, RequestOp, StatusRequest,
    StatusResponse, TxnRequest,
};
use roost_core::tls::Connector;

const NO_ANSWER: &str = "no answer in time";

/// Maximum size of a reply. A larger page is requested again with fewer keys.
const CTL_COPY_REPLY_BYTES_MAX: usize = 256 << 20;

/// The account for all calls.
#[derive(Clone)]
pub struct Credentials {
    pub name: String,
    pub password: String,
}

/// Why a call failed.
#[derive(Debug)]
pub enum Denied {
    /// The requested revision no longer exists.
    Compacted,
    /// The answer exceeds the size limit: request fewer keys.
    TooLarge,
    Failed(Failure),
}

impl From<Denied> for Failure {
    fn from(denied: Denied) -> Self {
        match denied {
            Denied::Compacted => Failure::Failed("the revision was compacted in the meantime".to_owned()),
            Denied::TooLarge => Failure::Failed("one key and its value are too large to be copied".to_owned()),
            Denied::Failed(failure) => failure,
        }
    }
}

/// Clones share the connection.
#[derive(Clone)]
pub struct Store {
    /// `etcd` or `Roost`, for messages.
    pub kind: &'static str,
    /// The options that set the credentials, for messages.
    hint: &'static str,
    endpoints: Vec<Endpoint>,
    credentials: Option<Credentials>,
    tls: Connector,
    timeout: Duration,
    tried: usize,
    session: Option<Session>,
}

#[derive(Clone)]
struct Session {
    channel: Channel,
    token: Option<MetadataValue<Ascii>>,
}

impl Store {
    pub fn new(
        kind: &'static str,
        hint: &'static str,
        endpoints: Vec<Endpoint>,
        credentials: Option<Credentials>,
        timeout: Duration,
    ) -> Self {
        Store { kind, hint, endpoints, credentials, tls: Connector::default(), timeout, tried: 0, session: None }
    }

    pub fn with_tls(self, tls: Connector) -> Self {
        Store { tls, ..self }
    }

    /// Returns the kind and the addresses, for messages.
    pub fn describe(&self) -> String {
        let addresses: Vec<String> = self.endpoints.iter().map(ToString::to_string).collect();
        format!("{} at {}", self.kind, addresses.join(", "))
    }

    fn endpoint(&self) -> Endpoint {
        self.endpoints[self.tried % self.endpoints.len()].clone()
    }

    pub async fn range(&mut self, request: RangeRequest) -> Result<RangeResponse, Denied> {
        self.call(request, async |channel, it| kv(channel).range(it).await).await
    }

    pub async fn status(&mut self) -> Result<StatusResponse, Denied> {
        let rpc = async |channel, it| MaintenanceClient::new(channel).status(it).await;
        self.call(StatusRequest {}, rpc).await
    }

    /// Returns whether the comparisons held.
    pub async fn txn(&mut self, txn: TxnRequest) -> Result<bool, Denied> {
        let answer = self.call(txn, async |channel, it| kv(channel).txn(it).await).await?;
        Ok(answer.succeeded)
    }

    pub async fn put_all(&mut self, mut puts: Vec<PutRequest>) -> Result<(), Denied> {
        // The largest value fits into a put, but not into a transaction around it.
        if puts.len() == 1
            && let Some(put) = puts.pop()
        {
            return self.call(put, async |channel, it| kv(channel).put(it).await).await.map(drop);
        }
        let success = puts.into_iter().map(|put| RequestOp { request: Some(Op::RequestPut(put)) }).collect();
        self.txn(TxnRequest { success, ..TxnRequest::default() }).await.map(drop)
    }

    pub async fn delete(&mut self, key: Vec<u8>, range_end: Vec<u8>) -> Result<(), Denied> {
        let request = DeleteRangeRequest { key, range_end, prev_kv: false };
        self.call(request, async |channel, it| kv(channel).delete_range(it).await).await.map(drop)
    }

    /// Tries the endpoints in turn until one answers, for at most `--timeout`.
    async fn call<Q, A, F>(&mut self, message: Q, rpc: impl Fn(Channel, Request<Q>) -> F) -> Result<A, Denied>
    where
        Q: Clone,
        F: Future<Output = Result<Response<A>, Status>>,
    {
        let deadline = Instant::now() + self.timeout;
        let mut renewed = false;
        let mut earlier: Option<Status> = None;
        loop {
            let status = match self.session(deadline).await {
                Ok(Session { channel, token }) => {
                    let mut request = Request::new(message.clone());
                    if let Some(token) = token {
                        request.metadata_mut().insert("token", token);
                    }
                    match timeout_at(deadline, rpc(channel, request)).await {
                        Ok(Ok(answer)) => return Ok(answer.into_inner()),
                        Ok(Err(status)) => status,
                        Err(_) => Status::unavailable(NO_ANSWER),
                    }
                }
                Err(status) => status,
            };
            // A token may expire during the copy.
            let expired = status.code() == Code::Unauthenticated && self.credentials.is_some() && !renewed;
            renewed |= expired;
            if !expired && (!exit::is_passing(&status) || Instant::now() + limits::CTL_RETRY_PAUSE >= deadline) {
                return Err(self.denied(&earlier.filter(|_| is_vague(&status)).unwrap_or(status)));
            }
            if !expired && !is_vague(&status) {
                earlier = Some(status);
            }
            self.session = None;
            self.tried += usize::from(!expired);
            sleep(limits::CTL_RETRY_PAUSE).await;
        }
    }

    async fn session(&mut self, deadline: Instant) -> Result<Session, Status> {
        if let Some(session) = &self.session {
            return Ok(session.clone());
        }
        let unreachable = |why: String| Status::unavailable(why);
        let until = deadline.min(Instant::now() + limits::CTL_PROBE_TIMEOUT);
        let opened = timeout_at(until, async {
            let channel = tls::open(&self.tls, &self.endpoint()).await.map_err(unreachable)?;
            let token = match &self.credentials {
                Some(credentials) => token(channel.clone(), credentials).await?,
                None => None,
            };
            Ok(Session { channel, token })
        });
        let session = opened.await.unwrap_or_else(|_| Err(unreachable(NO_ANSWER.to_owned())))?;
        Ok(self.session.insert(session).clone())
    }

    fn denied(&self, status: &Status) -> Denied {
        let (text, node) = (exit::one_line(status.message()), self.endpoint());
        if text.contains("required revision has been compacted") {
            return Denied::Compacted;
        }
        let is_login = matches!(status.code(), Code::Unauthenticated | Code::PermissionDenied)
            || ["user name is empty", "authentication failed"].iter().any(|words| text.contains(words));
        Denied::Failed(match status.code() {
            // tonic's code for a message beyond `max_decoding_message_size`.
            Code::OutOfRange if text.contains("too large") => return Denied::TooLarge,
            // A server's own limit: Roost's for an answer, etcd's for a request.
            Code::InvalidArgument if text == "etcdserver: request is too large" => return Denied::TooLarge,
            _ if is_login => {
                Failure::Failed(format!("{} at {node}: {text} (set the credentials with {})", self.kind, self.hint))
            }
            _ if exit::is_transport(status) => {
                Failure::Unreachable(format!("{}: {}", self.describe(), exit::cause(status)))
            }
            _ if exit::is_passing(status) => Failure::Unreachable(format!("{}: {text}", self.describe())),
            Code::Unimplemented => Failure::Failed(format!(
                "{} at {node}: no etcd API here (Roost serves it at its client addresses if etcd.enabled is set)",
                self.kind
            )),
            _ => Failure::Failed(format!("{} at {node}: {text}", self.kind)),
        })
    }
}

/// Whether an attempt has ended before it learned the cause, such as a refused certificate.
fn is_vague(status: &Status) -> bool {
    let cause = exit::cause(status).to_lowercase();
    let has_broken = ["broken pipe", "connection reset", "connection closed"].iter().any(|words| cause.contains(words));
    status.message() == NO_ANSWER || (exit::is_transport(status) && has_broken)
}

fn kv(channel: Channel) -> KvClient<Channel> {
    KvClient::new(channel).max_decoding_message_size(CTL_COPY_REPLY_BYTES_MAX)
}

/// Returns a token for the calls, or `None` if the server does not authenticate users.
async fn token(channel: Channel, credentials: &Credentials) -> Result<Option<MetadataValue<Ascii>>, Status> {
    let Credentials { name, password } = credentials.clone();
    match AuthClient::new(channel).authenticate(AuthenticateRequest { name, password }).await {
        Ok(answer) => {
            let token = answer.into_inner().token.parse();
            token.map(Some).map_err(|_| Status::internal("the token is not text"))
        }
        Err(status) if status.code() == Code::FailedPrecondition => Ok(None),
        Err(status) => Err(status),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn store(endpoints: &[&str]) -> Store {
        let endpoints = endpoints.iter().map(|endpoint| endpoint.parse().unwrap()).collect();
        Store::new("etcd", "--user and --password", endpoints, None, Duration::from_millis(300))
    }

    #[tokio::test]
    async fn an_unreachable_store_is_named_within_the_timeout() {
        let started = Instant::now();
        let denied = store(&["127.0.0.1:1", "127.0.0.1:2"]).range(RangeRequest::default()).await.unwrap_err();
        let failure = Failure::from(denied);
        assert_eq!(failure.exit_code(), 3, "{failure}");
        assert!(failure.to_string().contains("etcd at 127.0.0.1:1, 127.0.0.1:2"), "{failure}");
        assert!(started.elapsed() < Duration::from_secs(5));
    }

    #[test]
    fn refusals_say_what_to_do() {
        let denied = |status: Status| store(&["h:1"]).denied(&status);
        assert!(matches!(
            denied(Status::out_of_range("etcdserver: mvcc: required revision has been compacted")),
            Denied::Compacted
        ));
        let large =
            Status::out_of_range("Error, decoded message length too large: found 9 bytes, the limit is: 4 bytes");
        assert!(matches!(denied(large), Denied::TooLarge));
        assert!(matches!(denied(Status::invalid_argument("etcdserver: request is too large")), Denied::TooLarge));
        let unknown = Failure::from(denied(Status::unauthenticated("etcdserver: invalid auth token")));
        assert!(unknown.to_string().contains("--user"), "{unknown}");
    }
}
