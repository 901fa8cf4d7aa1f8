//! The coordinator's own sessions, `<root>/meta/session/{rootcoord,mixcoord,...}`, through which Milvus' processes find
//! it. They name the leader, which keeps them alive, and pass to the next leader. In the meantime, every node accepts
//! every call. Nothing is written if another coordinator is registered under the root.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use prost::Message;

use crate::MILVUS_VERSION;
use crate::cluster::call_error::CallError;
use crate::cluster::leader::Leader;
use crate::cluster::lessor::Lessor;
use crate::cluster::replica::Peer;
use crate::pb::etcd::api::compare::{CompareResult, CompareTarget, TargetUnion};
use crate::pb::etcd::api::request_op::Request as Op;
use crate::pb::etcd::api::{Compare, PutRequest, RequestOp, TxnRequest, TxnResponse};
use crate::pb::etcd::kv::KeyValue;
use crate::state::keyspace::{self, KeyspaceCommand, KeyspaceReply};
use crate::state::worker::{SessionValue, counted, counter_key, folder, parse_version};
use crate::state::{Command, Reply};

/// How long the published sessions outlive their leader, in seconds. Milvus' own sessions use 30.
const PUBLISHED_TTL_S: i64 = 30;

/// The roles that Milvus' processes look up. Those of Milvus 2.6 look up `mixcoord`.
const COORDINATORS: [&str; 5] = ["rootcoord", "datacoord", "querycoord", "mixcoord", "streamingcoord"];

/// The label that marks a session as Roost's own, also after the node at its address has moved.
const PUBLISHED_BY: &str = "ROOST_CLUSTER";

/// Whether the coordinator's sessions are published.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Publish {
    #[default]
    Never,
    /// Publish them once a node of Milvus 2.6 registers, unless a Milvus with its own coordinators uses this cluster as
    /// its etcd. Those coordinators would find their keys taken.
    UnlessTaken,
    Always,
}

/// The folder below Milvus' etcd.rootPath where its RootCoord keeps the catalogue. Roost writes nothing there.
const FOREIGN_CATALOGUE: &str = "meta/root-coord/";
/// The oldest Milvus version whose nodes look for `mixcoord`.
const OLDEST: [u32; 3] = [2, 6, 0];

/// Why nothing was published.
#[derive(Debug, thiserror::Error)]
enum Error {
    #[error("{0} of another coordinator is registered under the same root: {1}")]
    Foreign(&'static str, String),
    #[error(
        "{0} holds the catalogue of a Milvus with its own coordinators; set `etcd.publish_coordinators` \
         to `false` if this is intended, or to `true` to make this cluster the coordinator"
    )]
    Taken(String),
    #[error("the counter of server ids is not a number")]
    Counter,
    #[error("this node has no internal address")]
    NoAddress,
    #[error("the keys were changed concurrently")]
    Outrun,
    #[error(transparent)]
    Failed(#[from] CallError),
}

impl From<io::Error> for Error {
    fn from(error: io::Error) -> Self {
        Error::Failed(error.into())
    }
}

/// Publishes and renews the coordinator's sessions.
pub(super) struct Publisher {
    lessor: Arc<Lessor>,
    folder: String,
    /// The folder of another Milvus' catalogue, which must be empty if it is set.
    foreign: Option<String>,
    /// Replaces this node's host. Milvus gives a connection 200 ms, which include the look-up of a name.
    ip: Option<IpAddr>,
}

impl Publisher {
    pub fn new(lessor: Arc<Lessor>, root: &str, publish: Publish, ip: Option<IpAddr>) -> Self {
        let foreign = (publish == Publish::UnlessTaken).then(|| format!("{root}/{FOREIGN_CATALOGUE}"));
        Publisher { lessor, folder: folder(root), foreign, ip }
    }

    /// Fails if another Milvus keeps its catalogue under the root.
    fn check_free(&self, leader: &Leader) -> Result<(), Error> {
        let Some(folder) = &self.foreign else { return Ok(()) };
        match keyspace::has_below(leader.view()?.as_ref(), folder.as_bytes())? {
            true => Err(Error::Taken(folder.clone())),
            false => Ok(()),
        }
    }

    /// Deletes the sessions that were published before the other Milvus arrived, because its coordinators wait for
    /// these keys.
    async fn withdraw(&self, leader: &Leader, lease: &mut Option<i64>) {
        let Some(id) = lease.take() else { return };
        if let Err(error) = self.propose(leader, KeyspaceCommand::RevokeLease { id }).await {
            tracing::warn!(term = leader.term(), %error, "cannot delete the coordinator's sessions; they will expire");
        }
    }

    /// Returns whether any node needs a coordinator. Nodes register before they need one.
    fn is_awaited(&self, leader: &Leader) -> io::Result<bool> {
        if self.foreign.is_none() {
            return Ok(true);
        }
        let workers = leader.view()?.workers()?;
        Ok(workers.iter().any(|worker| is_coordinated(&worker.version)))
    }

    /// Publishes the sessions, or renews them. `lease` is the lease under which they were published in this term.
    pub async fn keep(&self, leader: &Leader, lease: &mut Option<i64>) {
        match self.is_awaited(leader) {
            Ok(false) if lease.is_none() => return,
            Ok(_) => {}
            Err(error) => return tracing::error!(term = leader.term(), %error, "cannot read worker nodes"),
        }
        if let Err(error) = self.check_free(leader) {
            tracing::warn!(term = leader.term(), %error, "coordinator's sessions not published");
            return self.withdraw(leader, lease).await;
        }
        let kept = match *lease {
            Some(lease) => self.stands(leader, lease).await,
            None => Ok(false),
        };
        let outcome = match kept {
            Ok(true) => return,
            Ok(false) => self.publish(leader).await,
            Err(error) => Err(error),
        };
        match outcome {
            Ok(granted) => {
                tracing::info!(term = leader.term(), "coordinator's sessions published");
                *lease = Some(granted);
            }
            // Nodes that start together take server ids from the same counter. The next round tries again.
            Err(Error::Outrun) => tracing::debug!(term = leader.term(), "coordinator's sessions not published yet"),
            Err(error) => tracing::warn!(term = leader.term(), %error, "coordinator's sessions not published"),
        }
    }

    /// Renews the published sessions and returns whether all of them still exist and name this node's address.
    async fn stands(&self, leader: &Leader, lease: i64) -> Result<bool, Error> {
        if self.lessor.renew(lease).await?.is_none() {
            return Ok(false);
        }
        let address = self.own_address(leader)?;
        let view = leader.view()?;
        for role in COORDINATORS {
            let row = keyspace::get(view.as_ref(), &self.key(role))?;
            if row.is_none_or(|row| row.lease != lease || session_in(&row).address != address) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn own_address(&self, leader: &Leader) -> Result<String, Error> {
        let own = leader.replica().members().into_iter().find(|member| member.id == leader.replica().node_id());
        let named = own.map(|own| own.internal).filter(|address| !address.is_empty()).ok_or(Error::NoAddress)?;
        let port = named.rsplit_once(':').and_then(|(_, port)| port.parse().ok());
        Ok(self.ip.zip(port).map_or(named, |(ip, port)| SocketAddr::new(ip, port).to_string()))
    }

    fn key(&self, role: &str) -> Vec<u8> {
        format!("{}{role}", self.folder).into_bytes()
    }

    /// Writes all sessions in one transaction, which does nothing if any of them changed since it was read.
    async fn publish(&self, leader: &Leader) -> Result<i64, Error> {
        let members = leader.replica().members();
        let address = self.own_address(leader)?;
        let (mut compare, mut known_id) = (Vec::new(), None);
        let counter = counter_key(&self.folder);
        let next = {
            let view = leader.view()?;
            for role in COORDINATORS {
                let row = keyspace::get(view.as_ref(), &self.key(role))?;
                if let Some(row) = &row {
                    let published = session_in(row);
                    if !is_own(&published, &members) {
                        return Err(Error::Foreign(role, published.address));
                    }
                    known_id = Some(published.server_id).filter(|id| *id > 0);
                }
                compare.push(unchanged(self.key(role), row.as_ref()));
            }
            let row = keyspace::get(view.as_ref(), &counter)?;
            compare.push(unchanged(counter.clone(), row.as_ref()));
            match row {
                Some(row) => counted(&row.value).ok_or(Error::Counter)?,
                None => 1,
            }
        };
        let lease = rand::random_range(1..=i64::MAX);
        let grant = KeyspaceCommand::GrantLease { id: lease, ttl_s: PUBLISHED_TTL_S };
        self.propose(leader, grant).await?;
        let mut success = Vec::new();
        let server_id = known_id.unwrap_or(next);
        if known_id.is_none() {
            let value = next.saturating_add(1).to_string().into_bytes();
            success.push(put(PutRequest { key: counter, value, ..PutRequest::default() }));
        }
        for role in COORDINATORS {
            let value = self.value(leader, role, server_id, lease, &address).encode();
            success.push(put(PutRequest { key: self.key(role), value, lease, ..PutRequest::default() }));
        }
        let txn = TxnRequest { compare, success, failure: Vec::new() };
        match self.propose(leader, KeyspaceCommand::Txn(txn.encode_to_vec())).await? {
            KeyspaceReply::Done(answer) if TxnResponse::decode(answer.as_slice()).is_ok_and(|done| done.succeeded) => {
                Ok(lease)
            }
            // The lease expires by itself.
            _ => Err(Error::Outrun),
        }
    }

    fn value(&self, leader: &Leader, role: &str, server_id: i64, lease_id: i64, address: &str) -> SessionValue {
        SessionValue {
            server_id,
            server_name: role.to_owned(),
            address: address.to_owned(),
            exclusive: true,
            trigger_kill: true,
            version: MILVUS_VERSION.to_owned(),
            lease_id,
            host_name: address.rsplit_once(':').map_or(address, |(host, _)| host).to_owned(),
            server_labels: [(PUBLISHED_BY.to_owned(), leader.replica().cluster_id().to_string())].into(),
            ..SessionValue::default()
        }
    }

    async fn propose(&self, leader: &Leader, command: KeyspaceCommand) -> Result<KeyspaceReply, Error> {
        match leader.propose(Command::Keyspace(command)).await? {
            Reply::Keyspace(KeyspaceReply::Refused(_)) => Err(Error::Outrun),
            Reply::Keyspace(reply) => Ok(reply),
            _ => Err(Error::Outrun),
        }
    }
}

/// An unreadable session has an empty address.
pub(super) fn session_in(row: &KeyValue) -> SessionValue {
    serde_json::from_slice(&row.value).unwrap_or_default()
}

/// Whether a coordinator's session was published by Roost. Those of Roost 0.2 have no label.
pub(super) fn is_own(session: &SessionValue, members: &[Peer]) -> bool {
    let names_member = !session.address.is_empty() && members.iter().any(|member| member.internal == session.address);
    names_member || session.server_labels.contains_key(PUBLISHED_BY)
}

/// Returns whether nodes of this version would wait for Roost. A node that reports no version counts too.
fn is_coordinated(version: &str) -> bool {
    parse_version(version).is_none_or(|version| version >= OLDEST)
}

pub(super) fn put_if_missing(request: PutRequest) -> TxnRequest {
    put_if_unchanged(request, None)
}

pub(super) fn put_if_unchanged(request: PutRequest, row: Option<&KeyValue>) -> TxnRequest {
    TxnRequest { compare: vec![unchanged(request.key.clone(), row)], success: vec![put(request)], failure: Vec::new() }
}

fn put(request: PutRequest) -> RequestOp {
    RequestOp { request: Some(Op::RequestPut(request)) }
}

/// Compares a key's revision with that of `row`. `None` requires that the key does not exist.
fn unchanged(key: Vec<u8>, row: Option<&KeyValue>) -> Compare {
    Compare {
        result: CompareResult::Equal.into(),
        target: CompareTarget::Mod.into(),
        key,
        target_union: Some(TargetUnion::ModRevision(row.map_or(0, |row| row.mod_revision))),
        ..Compare::default()
    }
}
