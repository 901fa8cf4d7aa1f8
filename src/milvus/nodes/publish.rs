//! Publishes the coordinator's sessions, `<root>/meta/session/{rootcoord,mixcoord,...}`, through which Milvus'
//! processes discover it. They point to the leader, which renews them until the next leader takes them over. Any node
//! accepts calls in the meantime. Nothing is written if another coordinator is registered under the root.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use prost::Message;
use roost_cluster::call_error::CallError;
use roost_cluster::keyring::Keyring;
use roost_cluster::leader::Leader;
use roost_cluster::lessor::Lessor;
use roost_state_machine::pb::etcd::api::compare::{CompareResult, CompareTarget, TargetUnion};
use roost_state_machine::pb::etcd::api::request_op::Request as Op;
use roost_state_machine::pb::etcd::api::{Compare, PutRequest, RequestOp, TxnRequest, TxnResponse};
use roost_state_machine::pb::etcd::kv::KeyValue;
use roost_state_machine::state::cluster::worker::{
    SessionValue, counter_key, parse_counter, parse_version, session_prefix,
};
use roost_state_machine::state::keyspace::{self, GrantLease, RevokeLease, RunTxn, Written};

use crate::MILVUS_VERSION;

/// How long the published sessions outlive their leader, in seconds. Milvus' own sessions use 30.
const PUBLISHED_TTL_S: i64 = 30;

/// The roles that Milvus' processes look up. Milvus 2.6 looks up `mixcoord`.
const COORDINATORS: [&str; 5] = ["rootcoord", "datacoord", "querycoord", "mixcoord", "streamingcoord"];

/// The label that marks a session as published by Roost.
const ROOST_LABEL: &str = "ROOST_CLUSTER";

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum PublishMode {
    #[default]
    Never,
    /// Publish them once a node of Milvus 2.6 registers, unless a Milvus with its own coordinators uses this cluster as
    /// its etcd. Those coordinators would find their keys taken.
    UnlessTaken,
    Always,
}

/// The prefix below etcd.rootPath where Milvus' own RootCoord stores its catalog. Roost writes nothing there.
const FOREIGN_CATALOG_PREFIX: &str = "meta/root-coord/";
/// The oldest Milvus version whose nodes look for `mixcoord`.
const MIXCOORD_VERSION_MIN: [u32; 3] = [2, 6, 0];

#[derive(Debug, thiserror::Error)]
enum PublishError {
    #[error("{0} of another coordinator is registered under the same root: {1}")]
    ForeignCoordinator(&'static str, String),
    #[error(
        "{0} holds the catalog of a Milvus with its own coordinators; set `etcd.publish_coordinators` \
         to `false` if this is intended, or to `true` to make this cluster the coordinator"
    )]
    ForeignCatalog(String),
    #[error("the counter of server ids is not a number")]
    InvalidCounter,
    #[error("this node has no internal address")]
    NoAddress,
    #[error("the keys were changed concurrently")]
    Conflict,
    #[error(transparent)]
    Failed(#[from] CallError),
}

impl From<io::Error> for PublishError {
    fn from(error: io::Error) -> Self {
        PublishError::Failed(error.into())
    }
}

pub(super) struct Publisher {
    lessor: Arc<Lessor>,
    prefix: String,
    /// The catalog prefix of a stock Milvus. If set, sessions are published only while it has no keys.
    foreign_prefix: Option<String>,
    /// Published instead of this node's hostname, because Milvus' 200 ms connect timeout includes the DNS lookup.
    ip: Option<IpAddr>,
    /// Set if Milvus' processes prove themselves with the coordinator's server id.
    keyring: Option<Arc<Keyring>>,
}

impl Publisher {
    pub fn new(lessor: Arc<Lessor>, root: &str, mode: PublishMode, ip: Option<IpAddr>) -> Self {
        let foreign_prefix = (mode == PublishMode::UnlessTaken).then(|| format!("{root}/{FOREIGN_CATALOG_PREFIX}"));
        Publisher { lessor, prefix: session_prefix(root), foreign_prefix, ip, keyring: None }
    }

    /// Publishes [`Keyring::coordinator_id`] in place of the next server id.
    pub fn with_secret_id(self, keyring: Option<Arc<Keyring>>) -> Self {
        Publisher { keyring, ..self }
    }

    fn secret_id(&self) -> Option<i64> {
        self.keyring.as_ref()?.coordinator_id()
    }

    /// Fails if another Milvus stores its catalog under the root.
    fn check_no_foreign_catalog(&self, leader: &Leader) -> Result<(), PublishError> {
        let Some(prefix) = &self.foreign_prefix else { return Ok(()) };
        if keyspace::has_prefix(leader.view()?.as_ref(), prefix.as_bytes())? {
            Err(PublishError::ForeignCatalog(prefix.clone()))
        } else {
            Ok(())
        }
    }

    /// Deletes the sessions that were published before the other Milvus arrived, because its coordinators wait for
    /// these keys.
    async fn unpublish(&self, leader: &Leader, lease: &mut Option<i64>) {
        let Some(id) = lease.take() else { return };
        if let Err(error) = leader.propose(RevokeLease { id }).await {
            tracing::warn!(term = leader.term(), %error, "cannot delete the coordinator's sessions; they will expire");
        }
    }

    /// Returns whether any node needs a coordinator. Nodes register before they need one.
    fn is_needed(&self, leader: &Leader) -> io::Result<bool> {
        if self.foreign_prefix.is_none() {
            return Ok(true);
        }
        let workers = leader.view()?.workers()?;
        Ok(workers.iter().any(|worker| needs_coordinator(&worker.version)))
    }

    /// Publishes the sessions, or renews them. `lease` is the lease under which they were published in this term.
    pub async fn publish_or_renew(&self, leader: &Leader, lease: &mut Option<i64>) {
        match self.is_needed(leader) {
            Ok(false) if lease.is_none() => return,
            Ok(_) => {}
            Err(error) => return tracing::error!(term = leader.term(), %error, "cannot read worker nodes"),
        }
        if let Err(error) = self.check_no_foreign_catalog(leader) {
            tracing::warn!(term = leader.term(), %error, "coordinator's sessions not published");
            return self.unpublish(leader, lease).await;
        }
        let is_intact = match *lease {
            Some(lease) => self.renew(leader, lease).await,
            None => Ok(false),
        };
        let outcome = match is_intact {
            Ok(true) => return,
            Ok(false) => self.publish(leader).await,
            Err(error) => Err(error),
        };
        match outcome {
            Ok(granted) => {
                tracing::info!(term = leader.term(), "coordinator's sessions published");
                *lease = Some(granted);
            }
            // Nodes that start together race for the server id counter. The next round retries.
            Err(PublishError::Conflict) => {
                tracing::debug!(term = leader.term(), "coordinator's sessions not published yet")
            }
            Err(error) => tracing::warn!(term = leader.term(), %error, "coordinator's sessions not published"),
        }
    }

    /// Renews the published sessions, and returns whether all of them still exist and point to this node.
    async fn renew(&self, leader: &Leader, lease: i64) -> Result<bool, PublishError> {
        if self.lessor.renew(lease).await?.is_none() {
            return Ok(false);
        }
        let address = self.local_address(leader)?;
        let secret_id = self.secret_id();
        let is_current =
            |session: SessionValue| session.address == address && secret_id.is_none_or(|id| id == session.server_id);
        let view = leader.view()?;
        for role in COORDINATORS {
            let row = keyspace::get(view.as_ref(), &self.key(role))?;
            if row.is_none_or(|row| row.lease != lease || !is_current(parse_session(&row))) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn local_address(&self, leader: &Leader) -> Result<String, PublishError> {
        let node = leader.raft().members().into_iter().find(|member| member.id == leader.raft().node_id());
        let addr =
            node.map(|node| node.internal).filter(|address| !address.is_empty()).ok_or(PublishError::NoAddress)?;
        let port = addr.rsplit_once(':').and_then(|(_, port)| port.parse().ok());
        Ok(self.ip.zip(port).map_or(addr, |(ip, port)| SocketAddr::new(ip, port).to_string()))
    }

    fn key(&self, role: &str) -> Vec<u8> {
        format!("{}{role}", self.prefix).into_bytes()
    }

    /// Writes all sessions in one transaction, which does nothing if any of them changed since it was read.
    async fn publish(&self, leader: &Leader) -> Result<i64, PublishError> {
        let address = self.local_address(leader)?;
        let mut compare = Vec::new();
        let mut existing_id = None;
        let counter = counter_key(&self.prefix);
        let next = {
            let view = leader.view()?;
            for role in COORDINATORS {
                let row = keyspace::get(view.as_ref(), &self.key(role))?;
                if let Some(row) = &row {
                    let published = parse_session(row);
                    if !is_roost_session(&published) {
                        return Err(PublishError::ForeignCoordinator(role, published.address));
                    }
                    existing_id = Some(published.server_id).filter(|id| *id > 0);
                }
                compare.push(compare_revision(self.key(role), row.as_ref()));
            }
            let row = keyspace::get(view.as_ref(), &counter)?;
            compare.push(compare_revision(counter.clone(), row.as_ref()));
            match row {
                Some(row) => parse_counter(&row.value).ok_or(PublishError::InvalidCounter)?,
                None => 1,
            }
        };
        let lease = rand::random_range(1..=i64::MAX);
        leader.propose(GrantLease { id: lease, ttl_s: PUBLISHED_TTL_S }).await?.map_err(|_| PublishError::Conflict)?;
        let mut success = Vec::new();
        let server_id = self.secret_id().or(existing_id).unwrap_or(next);
        if existing_id.is_none() {
            let value = next.saturating_add(1).to_string().into_bytes();
            success.push(put(PutRequest { key: counter, value, ..PutRequest::default() }));
        }
        for role in COORDINATORS {
            let value = self.session_value(leader, role, server_id, lease, &address).encode();
            success.push(put(PutRequest { key: self.key(role), value, lease, ..PutRequest::default() }));
        }
        let txn = TxnRequest { compare, success, failure: Vec::new() };
        match leader.propose(RunTxn { request: txn.encode_to_vec() }).await? {
            Ok(Written { response: Some(bytes) }) if TxnResponse::decode(&*bytes).is_ok_and(|txn| txn.succeeded) => {
                Ok(lease)
            }
            // The lease expires by itself.
            _ => Err(PublishError::Conflict),
        }
    }

    fn session_value(&self, leader: &Leader, role: &str, server_id: i64, lease_id: i64, address: &str) -> SessionValue {
        SessionValue {
            server_id,
            server_name: role.to_owned(),
            address: address.to_owned(),
            exclusive: true,
            trigger_kill: true,
            version: MILVUS_VERSION.to_owned(),
            lease_id,
            host_name: address.rsplit_once(':').map_or(address, |(host, _)| host).to_owned(),
            server_labels: [(ROOST_LABEL.to_owned(), leader.raft().cluster_id().to_string())].into(),
            ..SessionValue::default()
        }
    }
}

/// Parses a session value. An invalid one yields a session with an empty address.
pub(super) fn parse_session(row: &KeyValue) -> SessionValue {
    serde_json::from_slice(&row.value).unwrap_or_default()
}

/// Returns whether Roost published this session.
pub(super) fn is_roost_session(session: &SessionValue) -> bool {
    session.server_labels.contains_key(ROOST_LABEL)
}

/// Returns whether nodes of this version would wait for Roost. A node that reports no version counts too.
fn needs_coordinator(version: &str) -> bool {
    parse_version(version).is_none_or(|version| version >= MIXCOORD_VERSION_MIN)
}

pub(super) fn put_if_unchanged(request: PutRequest, row: Option<&KeyValue>) -> TxnRequest {
    TxnRequest {
        compare: vec![compare_revision(request.key.clone(), row)],
        success: vec![put(request)],
        failure: Vec::new(),
    }
}

fn put(request: PutRequest) -> RequestOp {
    RequestOp { request: Some(Op::RequestPut(request)) }
}

/// Compares a key's revision with that of `row`. `None` requires that the key does not exist.
fn compare_revision(key: Vec<u8>, row: Option<&KeyValue>) -> Compare {
    Compare {
        result: CompareResult::Equal.into(),
        target: CompareTarget::Mod.into(),
        key,
        target_union: Some(TargetUnion::ModRevision(row.map_or(0, |row| row.mod_revision))),
        ..Compare::default()
    }
}
