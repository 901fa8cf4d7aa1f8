//! The identity of caller and peer in every call between nodes: creates this metadata and checks it.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::RwLock;
use serde::{Deserialize, Serialize};
use tonic::metadata::{MetadataMap, MetadataValue};
use tonic::{Request, Status};

use super::secret::{SECRET_KEY, Secret};
use crate::host::removal::removed_ms;
use crate::kv::Read;
use crate::lineage::{self, Lineage};
use crate::storage::engine::Engine;
use crate::storage::marker::{ClusterId, Marker, Refused};
use crate::system;
use crate::types::NodeId;

const CLUSTER_KEY: &str = "roost-cluster";
const EPOCH_KEY: &str = "roost-epoch";
const FROM_KEY: &str = "roost-from";
const TO_KEY: &str = "roost-to";
const FROM_DISK_KEY: &str = "roost-from-disk";
const TO_DISK_KEY: &str = "roost-to-disk";
const LEASE_KEY: &str = "roost-lease-ms";
/// Metadata of a refusal: the caller was removed, at this time (milliseconds since the epoch, 0 if that is not known).
const REMOVED_KEY: &str = "roost-removed-ms";

/// A caller's claims about itself and about the node that it calls. Missing values are empty or `None`.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claims {
    /// The value of [`Secret::token`].
    pub secret: String,
    pub cluster: Option<ClusterId>,
    pub lease_ms: Option<u64>,
    pub from: Option<NodeId>,
    pub to: Option<NodeId>,
    /// The caller's own disk.
    pub from_disk: Option<u64>,
    /// The disk that the caller's cluster has on record for the called node.
    pub to_disk: Option<u64>,
    /// The epoch of the caller's cluster. A handshake has it behind the other claims, and only if there is one.
    #[serde(skip)]
    pub epoch: Option<u64>,
}

impl Claims {
    /// Reads the claims from the metadata of a call.
    pub fn of(metadata: &MetadataMap) -> Self {
        let text = |key: &str| metadata.get(key)?.to_str().ok();
        let number = |key: &str| text(key)?.parse().ok();
        let disk = |key: &str| u64::from_str_radix(text(key)?, 16).ok();
        Claims {
            secret: text(SECRET_KEY).unwrap_or_default().to_owned(),
            cluster: text(CLUSTER_KEY).and_then(|id| id.parse().ok()),
            lease_ms: number(LEASE_KEY),
            from: number(FROM_KEY),
            to: number(TO_KEY),
            from_disk: disk(FROM_DISK_KEY),
            to_disk: disk(TO_DISK_KEY),
            epoch: number(EPOCH_KEY),
        }
    }

    fn put_into(self, metadata: &mut MetadataMap) {
        let number = |number: Option<u64>| number.map(|number| number.to_string());
        let disk = |disk: Option<u64>| disk.map(|disk| format!("{disk:016x}"));
        let fields = [
            (SECRET_KEY, Some(self.secret)),
            (CLUSTER_KEY, self.cluster.map(|id| id.to_string())),
            (LEASE_KEY, number(self.lease_ms)),
            (FROM_KEY, number(self.from)),
            (TO_KEY, number(self.to)),
            (FROM_DISK_KEY, disk(self.from_disk)),
            (TO_DISK_KEY, disk(self.to_disk)),
            (EPOCH_KEY, number(self.epoch)),
        ];
        for (key, value) in fields {
            if let Some(value) = value.and_then(|value| MetadataValue::try_from(value).ok()) {
                metadata.insert(key, value);
            }
        }
    }
}

/// Returns when the caller was removed, if a peer rejected the call for that.
pub(super) fn removed(rejection: &Status) -> Option<Option<u64>> {
    let ms: u64 = rejection.metadata().get(REMOVED_KEY)?.to_str().ok()?.parse().ok()?;
    Some(Some(ms).filter(|ms| *ms > 0))
}

/// This node's identity towards its peers.
pub struct Identity {
    pub node_id: NodeId,
    pub incarnation: u64,
    lease_ms: u64,
    secret: Secret,
    engine: Arc<dyn Engine>,
    marker: RwLock<Marker>,
}

/// A caller whose claims were verified.
#[derive(Clone, Copy, Debug)]
pub struct Caller {
    pub node_id: NodeId,
}

/// Why a call is rejected.
pub enum Denied {
    /// The call is rejected.
    Call(Status),
    /// The call is rejected: the caller has another disk on record for this node.
    Replaced(String),
}

impl From<io::Error> for Denied {
    fn from(error: io::Error) -> Self {
        Denied::Call(Status::internal(error.to_string()))
    }
}

impl Identity {
    pub fn new(marker: Marker, secret: Secret, lease: Duration, engine: Arc<dyn Engine>) -> Self {
        let (node_id, incarnation) = (marker.node_id, marker.incarnation);
        let lease_ms = u64::try_from(lease.as_millis()).unwrap_or(u64::MAX);
        Identity { node_id, incarnation, lease_ms, secret, engine, marker: RwLock::new(marker) }
    }

    pub fn cluster_id(&self) -> Option<ClusterId> {
        self.marker.read().cluster_id
    }

    pub fn secret(&self) -> &Secret {
        &self.secret
    }

    /// Binds this disk to a cluster, durably.
    pub fn join(&self, cluster_id: ClusterId) -> Result<(), Refused> {
        self.marker.write().join(self.engine.as_ref(), cluster_id)
    }

    /// Returns the disk that the cluster has on record for a node.
    pub fn disk_of(&self, node: NodeId) -> Option<u64> {
        system::node_facts(self.engine.as_ref(), node).ok().flatten().map(|facts| facts.incarnation)
    }

    fn epoch(&self) -> Option<u64> {
        Lineage::read(self.engine.as_ref()).ok().flatten().map(|lineage| lineage.epoch)
    }

    /// Returns this node's claims in a call to `target`.
    pub fn claims(&self, target: NodeId) -> Claims {
        Claims {
            secret: self.secret.token(),
            cluster: self.cluster_id(),
            lease_ms: Some(self.lease_ms),
            from: Some(self.node_id),
            to: Some(target),
            from_disk: Some(self.incarnation),
            to_disk: self.disk_of(target),
            epoch: self.epoch(),
        }
    }

    /// Signs a call to `target`.
    pub fn sign<T>(&self, target: NodeId, message: T) -> Request<T> {
        let mut request = Request::new(message);
        self.claims(target).put_into(request.metadata_mut());
        request
    }

    /// Checks a caller. With `joins`, the call may bind a disk that does not belong to a cluster yet.
    pub fn check(&self, claims: &Claims, joins: bool) -> Result<Caller, Denied> {
        if !self.secret.accepts(claims.secret.as_bytes()) {
            return Err(Denied::Call(Status::unauthenticated("the cluster's shared secret is missing or wrong")));
        }
        let refuse = |why: String| Err(Denied::Call(Status::failed_precondition(why)));
        let Some(from) = claims.from else {
            return refuse("the call does not name its caller".into());
        };
        if claims.to != Some(self.node_id) {
            let meant = claims.to.map_or("(none)".into(), |id| id.to_string());
            return refuse(format!("the call is meant for node {meant}; this is node {}", self.node_id));
        }
        if claims.lease_ms != Some(self.lease_ms) {
            // A leader relies on the lease that it expects its followers to grant.
            let theirs = claims.lease_ms.map_or("(none)".into(), |ms| ms.to_string());
            return refuse(format!(
                "node {from} has raft.election_max_ms {theirs}, this node has {}: it must be equal on all nodes",
                self.lease_ms
            ));
        }
        match (claims.cluster, self.cluster_id()) {
            (Some(theirs), Some(ours)) if theirs != ours => {
                return refuse(format!("node {from} belongs to cluster {theirs}, this node to {ours}"));
            }
            (Some(theirs), None) if joins => {
                self.join(theirs).map_err(|e| Denied::Call(Status::internal(e.to_string())))?
            }
            _ => {}
        }
        if lineage::are_distinct(claims.epoch, self.epoch()) {
            return refuse(format!("node {from} belongs to another restore of the backup from which this node is"));
        }
        self.check_caller(from, claims.from_disk)?;
        if let Some(expected) = claims.to_disk
            && expected != self.incarnation
        {
            return Err(Denied::Replaced(format!(
                "the cluster has node {} on record with disk {expected:016x}, but this disk is {:016x}: its data \
                 directory was wiped or swapped. Start a node under a new id and run `roostctl member replace`",
                self.node_id, self.incarnation
            )));
        }
        Ok(Caller { node_id: from })
    }

    fn check_caller(&self, from: NodeId, disk: Option<u64>) -> Result<(), Denied> {
        let Some(known) = system::node_facts(self.engine.as_ref() as &dyn Read, from)? else {
            return Ok(());
        };
        if known.retired {
            let mut refusal = Status::permission_denied(format!("node {from} was removed from this cluster"));
            let when = removed_ms(self.engine.as_ref() as &dyn Read, from)?.unwrap_or_default();
            refusal.metadata_mut().insert(REMOVED_KEY, MetadataValue::from(when));
            return Err(Denied::Call(refusal));
        }
        if disk != Some(known.incarnation) {
            let why = format!(
                "node {from} is on record with disk {:016x}; calls from another disk are rejected",
                known.incarnation
            );
            return Err(Denied::Call(Status::permission_denied(why)));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kv::Batch;
    use crate::storage::mem::MemEngine;
    use crate::system::{SystemCommand, apply};

    fn identity(node_id: NodeId, cluster: Option<u128>, secret: &str) -> (Identity, MemEngine) {
        let engine = MemEngine::default();
        let mut marker = Marker::open(&engine, node_id).unwrap();
        if let Some(id) = cluster {
            marker.join(&engine, ClusterId(id)).unwrap();
        }
        (Identity::new(marker, Secret::derive(secret), Duration::from_millis(500), Arc::new(engine.clone())), engine)
    }

    fn record(engine: &MemEngine, node: NodeId, incarnation: u64) {
        let view = engine.pin();
        let mut txn = crate::kv::Txn::new(view.as_ref());
        apply(&SystemCommand::Announce { node, incarnation, apply_version: 1 }, &mut txn).unwrap();
        let ops = txn.into_rows().into_ops().collect();
        engine.write(Batch { ops, cleared: Vec::new() }).unwrap();
    }

    fn refusal(result: Result<Caller, Denied>) -> String {
        match result {
            Ok(_) => "accepted".into(),
            Err(Denied::Call(status)) => status.message().to_string(),
            Err(Denied::Replaced(why)) => why,
        }
    }

    #[test]
    fn only_calls_of_the_same_cluster_to_this_node_pass() {
        let (one, _) = identity(1, Some(7), "secret");
        let (two, _) = identity(2, Some(7), "secret");
        let (stranger, _) = identity(3, Some(8), "secret");
        let (spy, _) = identity(3, Some(7), "guess");
        assert_eq!(two.check(&one.claims(2), false).ok().map(|caller| caller.node_id), Some(1));
        assert!(refusal(two.check(&one.claims(3), false)).contains("meant for node 3"));
        assert!(refusal(two.check(&stranger.claims(2), false)).contains("belongs to cluster"));
        assert!(refusal(two.check(&spy.claims(2), false)).contains("secret"));
        assert!(refusal(two.check(&Claims::of(&MetadataMap::new()), false)).contains("secret"));
    }

    #[test]
    fn claims_travel_as_metadata() {
        let (one, engine) = identity(1, Some(7), "secret");
        record(&engine, 2, 0x2b);
        let claims = one.claims(2);
        assert_eq!(claims.to_disk, Some(0x2b));
        assert!(Claims::of(one.sign(2, ()).metadata()) == claims);
        let (fresh, _) = identity(4, None, "secret");
        assert!(Claims::of(fresh.sign(2, ()).metadata()) == fresh.claims(2));
    }

    #[test]
    fn a_fresh_node_joins_the_first_cluster_that_appends_to_it() {
        let (one, _) = identity(1, Some(7), "secret");
        let (fresh, _) = identity(4, None, "secret");
        fresh.check(&one.claims(4), false).ok().unwrap();
        assert_eq!(fresh.cluster_id(), None);
        fresh.check(&one.claims(4), true).ok().unwrap();
        assert_eq!(fresh.cluster_id(), Some(ClusterId(7)));
    }

    #[test]
    fn a_wiped_disk_is_refused_in_both_directions() {
        let (one, engine) = identity(1, Some(7), "secret");
        let (wiped, _) = identity(2, Some(7), "secret");
        record(&engine, 2, wiped.incarnation.wrapping_add(1));
        assert!(matches!(wiped.check(&one.claims(2), false), Err(Denied::Replaced(_))));
        assert!(refusal(one.check(&wiped.claims(1), false)).contains("another disk"));
    }
}
