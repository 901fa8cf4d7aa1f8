//! A client for etcd or for Roost's etcd API, which fails over between endpoints. Any call may be retried, so it must
//! be idempotent.

use std::time::Duration;

use roost_migration::source::pages::RangeReader;
use roost_platform::tls::Connector;
use roost_state_machine::error::Cause;
use roost_state_machine::pb::etcd::api::auth_client::AuthClient;
use roost_state_machine::pb::etcd::api::kv_client::KvClient;
use roost_state_machine::pb::etcd::api::maintenance_client::MaintenanceClient;
use roost_state_machine::pb::etcd::api::request_op::Request as Op;
use roost_state_machine::pb::etcd::api::{
    AuthenticateRequest, DeleteRangeRequest, PutRequest, RangeRequest, RangeResponse, RequestOp, StatusRequest,
    StatusResponse, TxnRequest,
};
use tokio::time::{Instant, sleep, timeout_at};
use tonic::metadata::{Ascii, MetadataValue};
use tonic::transport::Channel;
use tonic::{Code, Request, Response, Status};

use super::super::connect::Endpoint;
use super::super::exit::{self, CtlError};
use crate::limits;
use crate::tls;

const TIMEOUT_MESSAGE: &str = "no answer in time";

/// Maximum size of a reply. A larger page is requested again with fewer keys.
const RESPONSE_BYTES_MAX: usize = 256 << 20;

#[derive(Clone)]
pub struct EtcdCredentials {
    pub name: String,
    pub password: String,
}

#[derive(Debug)]
pub enum EtcdCallError {
    /// The requested revision no longer exists.
    Compacted,
    /// The response exceeds the size limit, so the caller should request fewer keys.
    TooLarge,
    Failed(CtlError),
}

impl From<EtcdCallError> for CtlError {
    fn from(err: EtcdCallError) -> Self {
        match err {
            EtcdCallError::Compacted => CtlError::Failed("the revision was compacted in the meantime".to_owned()),
            EtcdCallError::TooLarge => CtlError::Failed("one key and its value are too large to be copied".to_owned()),
            EtcdCallError::Failed(failure) => failure,
        }
    }
}

/// Clones share the connection.
#[derive(Clone)]
pub struct EtcdClient {
    /// `etcd` or `Roost`, for messages.
    pub kind: &'static str,
    /// The options that set the credentials, for messages.
    hint: &'static str,
    endpoints: Vec<Endpoint>,
    credentials: Option<EtcdCredentials>,
    tls: Connector,
    timeout: Duration,
    failovers: usize,
    session: Option<Session>,
}

#[derive(Clone)]
struct Session {
    channel: Channel,
    token: Option<MetadataValue<Ascii>>,
}

impl EtcdClient {
    pub fn new(
        kind: &'static str,
        hint: &'static str,
        endpoints: Vec<Endpoint>,
        credentials: Option<EtcdCredentials>,
        tls: Connector,
        timeout: Duration,
    ) -> Self {
        EtcdClient { kind, hint, endpoints, credentials, tls, timeout, failovers: 0, session: None }
    }

    /// Returns the kind and the addresses, for messages.
    pub fn describe(&self) -> String {
        format!("{} at {}", self.kind, self.addresses().join(", "))
    }

    pub fn addresses(&self) -> Vec<String> {
        self.endpoints.iter().map(ToString::to_string).collect()
    }

    pub fn credentials(&self) -> Option<&EtcdCredentials> {
        self.credentials.as_ref()
    }

    fn endpoint(&self) -> Endpoint {
        self.endpoints[self.failovers % self.endpoints.len()].clone()
    }

    pub async fn range(&mut self, request: RangeRequest) -> Result<RangeResponse, EtcdCallError> {
        self.call(request, async |channel, req| kv_client(channel).range(req).await).await
    }

    pub async fn status(&mut self) -> Result<StatusResponse, EtcdCallError> {
        let rpc = async |channel, req| MaintenanceClient::new(channel).status(req).await;
        self.call(StatusRequest {}, rpc).await
    }

    /// Returns whether the comparisons held.
    pub async fn txn(&mut self, txn: TxnRequest) -> Result<bool, EtcdCallError> {
        let response = self.call(txn, async |channel, req| kv_client(channel).txn(req).await).await?;
        Ok(response.succeeded)
    }

    pub async fn put_all(&mut self, mut puts: Vec<PutRequest>) -> Result<(), EtcdCallError> {
        // A maximum-size value fits in a plain put, but not in a transaction that wraps the put.
        if puts.len() == 1
            && let Some(put) = puts.pop()
        {
            return self.call(put, async |channel, req| kv_client(channel).put(req).await).await.map(drop);
        }
        let success = puts.into_iter().map(|put| RequestOp { request: Some(Op::RequestPut(put)) }).collect();
        self.txn(TxnRequest { success, ..TxnRequest::default() }).await.map(drop)
    }

    pub async fn delete(&mut self, key: Vec<u8>, range_end: Vec<u8>) -> Result<(), EtcdCallError> {
        let request = DeleteRangeRequest { key, range_end, prev_kv: false };
        self.call(request, async |channel, req| kv_client(channel).delete_range(req).await).await.map(drop)
    }

    /// Tries the endpoints in turn until one answers, for at most `--timeout`.
    async fn call<Q, A, F>(&mut self, message: Q, rpc: impl Fn(Channel, Request<Q>) -> F) -> Result<A, EtcdCallError>
    where
        Q: Clone,
        F: Future<Output = Result<Response<A>, Status>>,
    {
        let deadline = Instant::now() + self.timeout;
        let mut token_renewed = false;
        let mut last_error: Option<Status> = None;
        loop {
            let status = match self.session(deadline).await {
                Ok(Session { channel, token }) => {
                    let mut request = Request::new(message.clone());
                    if let Some(token) = token {
                        request.metadata_mut().insert("token", token);
                    }
                    match timeout_at(deadline, rpc(channel, request)).await {
                        Ok(Ok(response)) => return Ok(response.into_inner()),
                        Ok(Err(status)) => status,
                        Err(_) => Status::unavailable(TIMEOUT_MESSAGE),
                    }
                }
                Err(status) => status,
            };
            // A token may expire during the copy.
            let expired = status.code() == Code::Unauthenticated && self.credentials.is_some() && !token_renewed;
            token_renewed |= expired;
            if !expired && (!exit::is_transient(&status) || Instant::now() + limits::CTL_RETRY_DELAY >= deadline) {
                return Err(self.to_error(&last_error.filter(|_| is_inconclusive(&status)).unwrap_or(status)));
            }
            if !expired && !is_inconclusive(&status) {
                last_error = Some(status);
            }
            self.session = None;
            self.failovers += usize::from(!expired);
            sleep(limits::CTL_RETRY_DELAY).await;
        }
    }

    async fn session(&mut self, deadline: Instant) -> Result<Session, Status> {
        if let Some(session) = &self.session {
            return Ok(session.clone());
        }
        let unreachable = |reason: String| Status::unavailable(reason);
        let until = deadline.min(Instant::now() + limits::CTL_PROBE_TIMEOUT);
        let connect = timeout_at(until, async {
            let channel = tls::open(&self.tls, &self.endpoint()).await.map_err(unreachable)?;
            let token = match &self.credentials {
                Some(credentials) => authenticate(channel.clone(), credentials).await?,
                None => None,
            };
            Ok(Session { channel, token })
        });
        let session = connect.await.unwrap_or_else(|_| Err(unreachable(TIMEOUT_MESSAGE.to_owned())))?;
        Ok(self.session.insert(session).clone())
    }

    fn to_error(&self, status: &Status) -> EtcdCallError {
        let text = exit::one_line(status.message());
        let node = self.endpoint();
        if text.contains("required revision has been compacted") {
            return EtcdCallError::Compacted;
        }
        let is_auth_error = matches!(status.code(), Code::Unauthenticated | Code::PermissionDenied)
            || ["user name is empty", "authentication failed"].iter().any(|words| text.contains(words));
        EtcdCallError::Failed(match status.code() {
            // tonic's code for a message beyond `max_decoding_message_size`.
            Code::OutOfRange if text.contains("too large") => return EtcdCallError::TooLarge,
            // A server-side limit: Roost limits the response size, and etcd the request size.
            Code::InvalidArgument if text == "etcdserver: request is too large" => return EtcdCallError::TooLarge,
            _ if is_auth_error => CtlError::Rejected(
                Cause::Unauthenticated,
                format!("{} at {node}: {text} (set the credentials with {})", self.kind, self.hint),
            ),
            _ if exit::is_transport(status) => {
                CtlError::Unreachable(format!("{}: {}", self.describe(), exit::root_cause(status)))
            }
            _ if exit::is_transient(status) => CtlError::Unreachable(format!("{}: {text}", self.describe())),
            Code::Unimplemented => CtlError::Failed(format!(
                "{} at {node}: no etcd API here (Roost serves it at its client addresses if etcd.enabled is set)",
                self.kind
            )),
            _ => CtlError::Failed(format!("{} at {node}: {text}", self.kind)),
        })
    }
}

impl RangeReader for EtcdClient {
    type Error = EtcdCallError;

    async fn read_range(&mut self, request: RangeRequest) -> Result<RangeResponse, EtcdCallError> {
        self.range(request).await
    }

    fn is_too_large(error: &EtcdCallError) -> bool {
        matches!(error, EtcdCallError::TooLarge)
    }
}

/// Whether the error is a timeout or a disconnect, which may mask the real cause, such as a rejected certificate.
fn is_inconclusive(status: &Status) -> bool {
    let cause = exit::root_cause(status).to_lowercase();
    let is_broken = ["broken pipe", "connection reset", "connection closed"].iter().any(|words| cause.contains(words));
    status.message() == TIMEOUT_MESSAGE || (exit::is_transport(status) && is_broken)
}

fn kv_client(channel: Channel) -> KvClient<Channel> {
    KvClient::new(channel).max_decoding_message_size(RESPONSE_BYTES_MAX)
}

/// Returns a token for the calls, or `None` if the server does not authenticate users.
async fn authenticate(channel: Channel, credentials: &EtcdCredentials) -> Result<Option<MetadataValue<Ascii>>, Status> {
    let EtcdCredentials { name, password } = credentials.clone();
    match AuthClient::new(channel).authenticate(AuthenticateRequest { name, password }).await {
        Ok(response) => {
            let token = response.into_inner().token.parse();
            token.map(Some).map_err(|_| Status::internal("the token is not text"))
        }
        Err(status) if status.code() == Code::FailedPrecondition => Ok(None),
        Err(status) => Err(status),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn client(endpoints: &[&str]) -> EtcdClient {
        let endpoints = endpoints.iter().map(|endpoint| endpoint.parse().unwrap()).collect();
        EtcdClient::new(
            "etcd",
            "--user and --password",
            endpoints,
            None,
            Connector::default(),
            Duration::from_millis(300),
        )
    }

    #[tokio::test]
    async fn an_unreachable_store_is_named_within_the_timeout() {
        let started = Instant::now();
        let err = client(&["127.0.0.1:1", "127.0.0.1:2"]).range(RangeRequest::default()).await.unwrap_err();
        let failure = CtlError::from(err);
        assert_eq!(failure.exit_code(), 3, "{failure}");
        assert!(failure.to_string().contains("etcd at 127.0.0.1:1, 127.0.0.1:2"), "{failure}");
        assert!(started.elapsed() < Duration::from_secs(5));
    }

    #[test]
    fn refusals_say_what_to_do() {
        let err = |status: Status| client(&["h:1"]).to_error(&status);
        assert!(matches!(
            err(Status::out_of_range("etcdserver: mvcc: required revision has been compacted")),
            EtcdCallError::Compacted
        ));
        let large =
            Status::out_of_range("Error, decoded message length too large: found 9 bytes, the limit is: 4 bytes");
        assert!(matches!(err(large), EtcdCallError::TooLarge));
        assert!(matches!(err(Status::invalid_argument("etcdserver: request is too large")), EtcdCallError::TooLarge));
        let unknown = CtlError::from(err(Status::unauthenticated("etcdserver: invalid auth token")));
        assert!(unknown.to_string().contains("--user"), "{unknown}");
    }
}
