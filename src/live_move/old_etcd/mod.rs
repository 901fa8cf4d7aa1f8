//! A node's connection to Milvus' etcd, under Roost's own login. After a failure, the next endpoint gets its turn.

mod calls;

use std::error::Error;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use http::uri::PathAndQuery;
use roost_config::PemFile;
use roost_platform::tls::{Connector, open_socket};
use roost_raft::host::root_cause;
use roost_state_machine::limits::REPLY_BYTES_MAX;
use roost_state_machine::pb::etcd::api::AuthenticateRequest;
use roost_state_machine::pb::etcd::api::auth_client::AuthClient;
use roost_state_machine::pb::migration::OldEtcd;
use tokio::sync::Mutex;
use tokio::time::timeout;
use tonic::client::Grpc;
use tonic::metadata::AsciiMetadataValue;
use tonic::transport::Channel;
use tonic::{Code, ConnectError, Request, Status};

/// Includes the login, for which etcd hashes the password.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// etcd closes the connection of a client that pings more often than every 5 s.
const PING_INTERVAL: Duration = Duration::from_secs(6);
const PING_TIMEOUT: Duration = Duration::from_secs(3);

pub(crate) struct OldEtcdClient {
    pub settings: OldEtcd,
    connections: AtomicUsize,
    session: Mutex<Option<Arc<Session>>>,
}

pub(crate) struct Session {
    pub channel: Channel,
    token: Option<AsciiMetadataValue>,
}

impl Session {
    pub fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        if let Some(token) = &self.token {
            request.metadata_mut().insert("token", token.clone());
        }
        // A member that is cut off from its leader then refuses the call, and ends the stream.
        request.metadata_mut().insert("hasleader", AsciiMetadataValue::from_static("true"));
        request
    }
}

pub(crate) enum Failure {
    /// The etcd has not executed the call.
    NotSent(Status),
    /// The etcd has refused the call, or its outcome is unknown.
    Failed(Status),
}

impl From<Failure> for Status {
    fn from(failure: Failure) -> Status {
        let (Failure::NotSent(status) | Failure::Failed(status)) = failure;
        status
    }
}

impl OldEtcdClient {
    pub fn new(settings: OldEtcd) -> Arc<Self> {
        Arc::new(OldEtcdClient { settings, connections: AtomicUsize::new(0), session: Mutex::default() })
    }

    /// Makes one attempt at a unary call, with encoded messages.
    pub async fn attempt(&self, path: &'static str, message: &[u8]) -> Result<Bytes, Failure> {
        let session = self.session().await.map_err(Failure::NotSent)?;
        let mut client = Grpc::new(session.channel.clone()).max_decoding_message_size(REPLY_BYTES_MAX);
        let request = session.request(message.to_vec());
        let status = match roost_proto::rpc::call(&mut client, PathAndQuery::from_static(path), request).await {
            Ok(response) => return Ok(response.into_inner()),
            Err(status) => status,
        };
        let is_refused = is_unsent(&status);
        if !is_refused && status.source().is_none() && status.code() != Code::Unavailable {
            return Err(Failure::Failed(status));
        }
        self.discard(&session).await;
        let status = Status::unavailable(root_cause(&status));
        Err(if is_refused { Failure::NotSent(status) } else { Failure::Failed(status) })
    }

    pub async fn session(&self) -> Result<Arc<Session>, Status> {
        let mut current = self.session.lock().await;
        if let Some(session) = &*current {
            return Ok(session.clone());
        }
        let turn = self.connections.fetch_add(1, Ordering::Relaxed);
        let endpoints = &self.settings.endpoints;
        let endpoint = turn.checked_rem(endpoints.len()).and_then(|index| endpoints.get(index));
        let endpoint = endpoint.ok_or_else(|| Status::invalid_argument("it has no address"))?;
        let opened = timeout(CONNECT_TIMEOUT, self.open(endpoint)).await;
        let opened = opened.unwrap_or_else(|_| Err("no answer in time".to_owned()));
        let session = opened.map_err(|reason| Status::unavailable(format!("{endpoint}: {reason}")))?;
        Ok(current.insert(Arc::new(session)).clone())
    }

    /// Lets the next call connect and log in again, unless another call has done so since this session failed.
    pub async fn discard(&self, session: &Arc<Session>) {
        self.session.lock().await.take_if(|current| Arc::ptr_eq(current, session));
    }

    async fn open(&self, endpoint: &str) -> Result<Session, String> {
        let channel = Channel::from_shared(format!("http://{endpoint}"))
            .map_err(|error| error.to_string())?
            .http2_keep_alive_interval(PING_INTERVAL)
            .keep_alive_timeout(PING_TIMEOUT)
            .connect_with_connector(self.connector()?.service(CONNECT_TIMEOUT, open_socket))
            .await
            .map_err(|error| root_cause(&Status::from_error(error.into())))?;
        let token = self.log_in(channel.clone()).await.map_err(|status| root_cause(&status))?;
        Ok(Session { channel, token })
    }

    /// Reads the files for each connection, so that they can be renewed during a move.
    fn connector(&self) -> Result<Connector, String> {
        let OldEtcd { ca_file, cert_file, key_file, .. } = &self.settings;
        let file = |path: &String, option: &str| {
            (!path.is_empty()).then(|| PemFile { path: path.into(), setting: format!("--etcd-{option}") })
        };
        let Some(ca) = file(ca_file, "cacert") else { return Ok(Connector::default()) };
        let identity = file(cert_file, "cert").zip(file(key_file, "key")).map(<[PemFile; 2]>::from);
        Connector::new(ca, identity, None).map_err(|error| error.to_string())
    }

    async fn log_in(&self, channel: Channel) -> Result<Option<AsciiMetadataValue>, Status> {
        if self.settings.user.is_empty() {
            return Ok(None);
        }
        let login = AuthenticateRequest { name: self.settings.user.clone(), password: self.settings.password.clone() };
        match AuthClient::new(channel).authenticate(login).await {
            Ok(response) => response.into_inner().token.parse().map(Some).map_err(|_| Status::internal("bad token")),
            // The etcd checks no users.
            Err(status) if status.code() == Code::FailedPrecondition => Ok(None),
            Err(status) => Err(status),
        }
    }
}

/// Whether there was no connection, or the etcd has turned the call away for its token or its lack of a leader.
fn is_unsent(status: &Status) -> bool {
    let mut causes = std::iter::successors(status.source(), |cause| (*cause).source());
    causes.any(|cause| cause.is::<ConnectError>())
        || status.code() == Code::Unauthenticated
        || ["etcdserver: no leader", "etcdserver: revision of auth store is old"].contains(&status.message())
}
