//! Registers a node through the etcd API, as Milvus does: allocates a server id from the counter
//! `<root>/meta/session/id`, grants a lease, and writes the session JSON under that lease.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use prost::Message as _;
use roost_cluster::client::{Membership, Registration};
use roost_cluster::peers::Peers;
use roost_state_machine::pb::etcd::api::auth_client::AuthClient;
use roost_state_machine::pb::etcd::api::compare::{CompareResult, CompareTarget, TargetUnion};
use roost_state_machine::pb::etcd::api::kv_client::KvClient;
use roost_state_machine::pb::etcd::api::lease_client::LeaseClient;
use roost_state_machine::pb::etcd::api::{
    AuthenticateRequest, Compare, LeaseGrantRequest, LeaseKeepAliveRequest, LeaseRevokeRequest, PutRequest,
    RangeRequest, RequestOp, TxnRequest, request_op,
};
use roost_state_machine::pb::session::Role;
use roost_state_machine::state::cluster::worker::is_milvus3;
use roost_state_machine::state::streaming::pchannel::{RecoveryCheckpoint, recovery_key};
use serde::Serialize;
use tonic::metadata::AsciiMetadataValue;
use tonic::transport::Channel;
use tonic::{Code, Request, Response, Status};

use super::register::role_name;
use crate::limits;

/// The maximum number of compare-and-swap attempts to increment the id counter.
const COUNTER_ATTEMPTS: usize = 64;
/// The label of a query node that is part of a streaming node.
const EMBEDDED_LABEL: &str = "STREAMING-EMBEDDED";

/// A client of the etcd API that creates and renews sessions.
pub struct EtcdSessionClient {
    /// The client addresses of the Roost nodes.
    endpoints: Vec<String>,
    /// The endpoint that responded last.
    index: AtomicUsize,
    channels: Peers,
    secret: Option<String>,
    token: Mutex<Option<AsciiMetadataValue>>,
    root: String,
}

/// The session JSON in Milvus' format.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Session<'a> {
    #[serde(rename = "ServerID")]
    server_id: i64,
    server_name: &'a str,
    address: &'a str,
    exclusive: bool,
    stopping: bool,
    trigger_kill: bool,
    version: &'a str,
    #[serde(rename = "LeaseID")]
    lease_id: i64,
    host_name: &'a str,
    server_labels: &'a BTreeMap<String, String>,
    index_engine_version: EngineVersion,
    scalar_index_engine_version: EngineVersion,
    index_non_encoding: bool,
}

/// The format in which an engine writes indexes, and the newest one that it reads.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct EngineVersion {
    current_index_version: i32,
    maximum_index_version: i32,
}

impl EtcdSessionClient {
    pub fn new(endpoints: Vec<String>, secret: Option<String>, root: String) -> Self {
        let endpoint_index = AtomicUsize::new(0);
        let channels = Peers::new(None);
        let token = Mutex::default();
        EtcdSessionClient { endpoints, index: endpoint_index, channels, secret, token, root }
    }

    pub async fn register(&self, registration: &Registration) -> Result<Membership, Status> {
        self.log_in().await?;
        let server_id = self.next_id().await?;
        let grant = LeaseGrantRequest { ttl: registration.ttl_s.into(), id: 0 };
        let lease = self
            .call(|channel, grant| async move { LeaseClient::new(channel).lease_grant(grant).await }, grant)
            .await?;
        let ttl = Duration::from_secs(lease.ttl.max(1).unsigned_abs());
        let membership = Membership { server_id, lease_id: lease.id, ttl };
        let puts = self.session_puts(registration, &membership, false)?;
        let absent = puts.iter().map(|put| compare(put.key.clone(), CompareTarget::Version, TargetUnion::Version(0)));
        if !self.put_if(absent.collect(), puts).await? {
            return Err(Status::already_exists(format!("a node {server_id} is registered already")));
        }
        Ok(membership)
    }

    /// Marks the node as stopping in its session's key.
    pub async fn mark_stopping(&self, registration: &Registration, membership: &Membership) -> Result<(), Status> {
        let puts = self.session_puts(registration, membership, true)?;
        let lease = membership.lease_id;
        let has_lease =
            puts.iter().map(|put| compare(put.key.clone(), CompareTarget::Lease, TargetUnion::Lease(lease)));
        self.put_if(has_lease.collect(), puts).await.map(drop)
    }

    /// A streaming node also registers an embedded query node under the same id, which hosts its delegators.
    fn session_puts(
        &self,
        registration: &Registration,
        membership: &Membership,
        stopping: bool,
    ) -> Result<Vec<PutRequest>, Status> {
        let mut puts = vec![self.session_put(registration, membership, stopping)?];
        if registration.role == Role::StreamingNode {
            let mut embedded = Registration { role: Role::QueryNode, ..registration.clone() };
            embedded.labels.insert(EMBEDDED_LABEL.to_owned(), "1".to_owned());
            puts.push(self.session_put(&embedded, membership, stopping)?);
        }
        Ok(puts)
    }

    fn session_put(
        &self,
        registration: &Registration,
        membership: &Membership,
        stopping: bool,
    ) -> Result<PutRequest, Status> {
        let role = role_name(registration.role);
        let Membership { server_id, lease_id, .. } = *membership;
        // The maximum index versions of Milvus 3.0.0 and 2.6.20.
        let (vector_max, scalar_max) = if is_milvus3(&registration.version) { (11, 4) } else { (10, 3) };
        let session = Session {
            server_id,
            server_name: role,
            address: &registration.address,
            exclusive: false,
            stopping,
            trigger_kill: true,
            version: &registration.version,
            lease_id,
            host_name: &registration.hostname,
            server_labels: &registration.labels,
            index_engine_version: EngineVersion { current_index_version: 8, maximum_index_version: vector_max },
            scalar_index_engine_version: EngineVersion { current_index_version: 3, maximum_index_version: scalar_max },
            index_non_encoding: true,
        };
        let value = serde_json::to_vec(&session).map_err(|error| Status::internal(error.to_string()))?;
        let key = format!("{}/meta/session/{role}-{server_id}", self.root).into_bytes();
        Ok(PutRequest { key, value, lease: lease_id, ..PutRequest::default() })
    }

    /// Renews the lease. Returns false if it has expired.
    pub async fn keep_alive(&self, membership: &Membership) -> Result<bool, Status> {
        let renewal = LeaseKeepAliveRequest { id: membership.lease_id };
        let renew = |channel, renewal: Request<LeaseKeepAliveRequest>| async move {
            let (metadata, extensions, renewal) = renewal.into_parts();
            let requests = Request::from_parts(metadata, extensions, futures::stream::iter([renewal]));
            let responses = LeaseClient::new(channel).lease_keep_alive(requests).await?;
            let response = responses.into_inner().message().await?;
            response.map(Response::new).ok_or_else(|| Status::unavailable("the stream ended"))
        };
        let renewed = self.call(renew, renewal).await;
        if renewed.as_ref().is_err_and(|status| status.code() == Code::Unauthenticated) {
            self.log_in().await?;
        }
        Ok(renewed?.ttl > 0)
    }

    pub async fn leave(&self, membership: &Membership) -> Result<(), Status> {
        let revoke = LeaseRevokeRequest { id: membership.lease_id };
        self.call(|channel, revoke| async move { LeaseClient::new(channel).lease_revoke(revoke).await }, revoke)
            .await?;
        Ok(())
    }

    /// Allocates a server id by incrementing the counter.
    async fn next_id(&self) -> Result<i64, Status> {
        let key = format!("{}/meta/session/id", self.root).into_bytes();
        for _ in 0..COUNTER_ATTEMPTS {
            let range = RangeRequest { key: key.clone(), ..RangeRequest::default() };
            let response =
                self.call(|channel, range| async move { KvClient::new(channel).range(range).await }, range).await?;
            let (id, unchanged) = match response.kvs.into_iter().next() {
                None => (1, compare(key.clone(), CompareTarget::Version, TargetUnion::Version(0))),
                Some(row) => {
                    let id = std::str::from_utf8(&row.value).ok().and_then(|text| text.parse::<i64>().ok());
                    let id = id.ok_or_else(|| Status::failed_precondition("the counter of server ids is no number"))?;
                    (id, compare(key.clone(), CompareTarget::Value, TargetUnion::Value(row.value)))
                }
            };
            let value = id.saturating_add(1).to_string().into_bytes();
            let put = PutRequest { key: key.clone(), value, ..PutRequest::default() };
            if self.put_if(vec![unchanged], vec![put]).await? {
                return Ok(id);
            }
        }
        Err(Status::aborted("others were always faster at taking a server id"))
    }

    pub async fn recovery_checkpoint(&self, pchannel: &str) -> Result<Option<RecoveryCheckpoint>, Status> {
        let range = RangeRequest { key: recovery_key(&self.root, pchannel), ..RangeRequest::default() };
        let response =
            self.call(|channel, range| async move { KvClient::new(channel).range(range).await }, range).await;
        if response.is_err() {
            self.log_in().await?;
        }
        Ok(response?.kvs.first().and_then(|row| RecoveryCheckpoint::decode(row.value.as_slice()).ok()))
    }

    pub async fn save_recovery_checkpoint(
        &self,
        pchannel: &str,
        checkpoint: &RecoveryCheckpoint,
    ) -> Result<(), Status> {
        let key = recovery_key(&self.root, pchannel);
        let put = PutRequest { key, value: checkpoint.encode_to_vec(), ..PutRequest::default() };
        let result = self.put_if(Vec::new(), vec![put]).await;
        if result.is_err() {
            self.log_in().await?;
        }
        result.map(drop)
    }

    async fn put_if(&self, compare: Vec<Compare>, puts: Vec<PutRequest>) -> Result<bool, Status> {
        let put = |put| RequestOp { request: Some(request_op::Request::RequestPut(put)) };
        let txn = TxnRequest { compare, success: puts.into_iter().map(put).collect(), failure: Vec::new() };
        let response = self.call(|channel, txn| async move { KvClient::new(channel).txn(txn).await }, txn).await?;
        Ok(response.succeeded)
    }

    /// Obtains an auth token if the API requires one.
    async fn log_in(&self) -> Result<(), Status> {
        let Some(secret) = &self.secret else { return Ok(()) };
        let request = AuthenticateRequest { name: "root".to_owned(), password: secret.clone() };
        let login = |channel, request| async move { AuthClient::new(channel).authenticate(request).await };
        match self.call(login, request).await {
            Ok(response) => *self.token.lock() = response.token.parse().ok(),
            // No token is required on loopback.
            Err(status) if status.code() == Code::FailedPrecondition => {}
            Err(status) => return Err(status),
        }
        Ok(())
    }

    /// Sends one request to the current endpoint. After an error, the next request goes to the next endpoint.
    async fn call<T, R, F>(&self, send: impl FnOnce(Channel, Request<T>) -> F, message: T) -> Result<R, Status>
    where
        F: Future<Output = Result<Response<R>, Status>>,
    {
        let index = self.index.load(Ordering::Relaxed);
        let endpoint = self.endpoints.get(index % self.endpoints.len().max(1));
        let endpoint = endpoint.ok_or_else(|| Status::invalid_argument("no endpoints"))?;
        let channel = self.channels.channel(endpoint).map_err(|error| Status::invalid_argument(error.to_string()))?;
        let mut request = Request::new(message);
        if let Some(token) = self.token.lock().clone() {
            request.metadata_mut().insert("token", token);
        }
        let response = tokio::time::timeout(limits::CALL_TIMEOUT, send(channel, request)).await;
        let response = response.unwrap_or_else(|_| Err(Status::deadline_exceeded("no answer in time")));
        if response.is_err() {
            self.index.store(index.wrapping_add(1), Ordering::Relaxed);
        }
        response.map(Response::into_inner)
    }
}

fn compare(key: Vec<u8>, target: CompareTarget, expected: TargetUnion) -> Compare {
    Compare {
        result: CompareResult::Equal.into(),
        target: target.into(),
        key,
        target_union: Some(expected),
        ..Compare::default()
    }
}
