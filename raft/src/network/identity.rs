//! Creates and verifies the identity metadata that every call between nodes carries.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::RwLock;
use serde::{Deserialize, Serialize};
use tonic::metadata::{MetadataMap, MetadataValue};
use tonic::{Request, Status};

use super::secret::{SECRET_KEY, SharedSecret};
use crate::host::removal::removed_ms;
use crate::kv::Read;
use crate::lineage::{self, Lineage};
use crate::storage::engine::Engine;
use crate::storage::marker::{ClusterId, DiskError, DiskMarker};
use crate::system;
use crate::types::NodeId;

const CLUSTER_KEY: &str = "roost-cluster";
const EPOCH_KEY: &str = "roost-epoch";
const FROM_KEY: &str = "roost-from";
const TO_KEY: &str = "roost-to";
const FROM_DISK_KEY: &str = "roost-from-disk";
const TO_DISK_KEY: &str = "roost-to-disk";
const LEASE_KEY: &str = "roost-lease-ms";
/// Set on a rejection if the caller was removed: the removal time in Unix milliseconds, or 0 if unknown.
const REMOVED_KEY: &str = "roost-removed-ms";

/// A caller's claims about itself and about the node that it calls. Missing values are empty or `None`.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerClaims {
    /// The value of [`SharedSecret::token`].
    pub secret: String,
    pub cluster: Option<ClusterId>,
    pub lease_ms: Option<u64>,
    pub from: Option<NodeId>,
    pub to: Option<NodeId>,
    /// The incarnation of the caller's disk: a random id that changes when the disk is wiped.
    pub from_disk: Option<u64>,
    /// The disk that the caller's cluster has on record for the called node.
    pub to_disk: Option<u64>,
    /// A random id that tells restores of one backup apart. A handshake appends it to the other claims, if it is set.
    #[serde(skip)]
    pub epoch: Option<u64>,
}

impl PeerClaims {
    pub fn from_metadata(metadata: &MetadataMap) -> Self {
        let text = |key: &str| metadata.get(key)?.to_str().ok();
        let number = |key: &str| text(key)?.parse().ok();
        let disk = |key: &str| u64::from_str_radix(text(key)?, 16).ok();
        PeerClaims {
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

    fn write_to(self, metadata: &mut MetadataMap) {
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

/// Returns `Some` if a peer rejected the call because this node was removed, with the removal time if it is known.
pub(super) fn parse_removal(rejection: &Status) -> Option<Option<u64>> {
    let ms: u64 = rejection.metadata().get(REMOVED_KEY)?.to_str().ok()?.parse().ok()?;
    Some(Some(ms).filter(|ms| *ms > 0))
}

/// This node's identity towards its peers.
pub struct NodeIdentity {
    pub node_id: NodeId,
    pub incarnation: u64,
    lease_ms: u64,
    secret: SharedSecret,
    engine: Arc<dyn Engine>,
    marker: RwLock<DiskMarker>,
}

/// A caller whose claims were verified.
#[derive(Clone, Copy, Debug)]
pub struct VerifiedPeer {
    pub node_id: NodeId,
}

/// Why a call is rejected.
pub enum IdentityError {
    Rejected(Status),
    /// The caller has recorded a different disk for this node.
    DiskMismatch(String),
}

impl From<io::Error> for IdentityError {
    fn from(error: io::Error) -> Self {
        IdentityError::Rejected(Status::internal(error.to_string()))
    }
}

impl NodeIdentity {
    pub fn new(marker: DiskMarker, secret: SharedSecret, lease: Duration, engine: Arc<dyn Engine>) -> Self {
        let node_id = marker.node_id;
        let incarnation = marker.incarnation;
        let lease_ms = u64::try_from(lease.as_millis()).unwrap_or(u64::MAX);
        NodeIdentity { node_id, incarnation, lease_ms, secret, engine, marker: RwLock::new(marker) }
    }

    pub fn cluster_id(&self) -> Option<ClusterId> {
        self.marker.read().cluster_id
    }

    pub fn secret(&self) -> &SharedSecret {
        &self.secret
    }

    /// Binds this disk to a cluster, durably.
    pub fn join(&self, cluster_id: ClusterId) -> Result<(), DiskError> {
        self.marker.write().join(self.engine.as_ref(), cluster_id)
    }

    /// Returns the disk that the cluster has on record for a node.
    pub fn recorded_disk(&self, node: NodeId) -> Option<u64> {
        system::member_record(self.engine.as_ref(), node).ok().flatten().map(|record| record.incarnation)
    }

    fn epoch(&self) -> Option<u64> {
        Lineage::read(self.engine.as_ref()).ok().flatten().map(|lineage| lineage.epoch)
    }

    /// Returns this node's claims in a call to `target`.
    pub fn claims(&self, target: NodeId) -> PeerClaims {
        PeerClaims {
            secret: self.secret.token(),
            cluster: self.cluster_id(),
            lease_ms: Some(self.lease_ms),
            from: Some(self.node_id),
            to: Some(target),
            from_disk: Some(self.incarnation),
            to_disk: self.recorded_disk(target),
            epoch: self.epoch(),
        }
    }

    /// Builds a request to `target` with this node's claims as metadata.
    pub fn sign<T>(&self, target: NodeId, message: T) -> Request<T> {
        let mut request = Request::new(message);
        self.claims(target).write_to(request.metadata_mut());
        request
    }

    /// Verifies a caller's claims. With `may_join`, a disk that has no cluster yet is bound to the caller's cluster.
    pub fn check(&self, claims: &PeerClaims, may_join: bool) -> Result<VerifiedPeer, IdentityError> {
        if !self.secret.accepts(claims.secret.as_bytes()) {
            return Err(IdentityError::Rejected(Status::unauthenticated(
                "the cluster's shared secret is missing or wrong",
            )));
        }
        let refuse = |reason: String| Err(IdentityError::Rejected(Status::failed_precondition(reason)));
        let Some(from) = claims.from else {
            return refuse("the call does not name its caller".into());
        };
        if claims.to != Some(self.node_id) {
            let target = claims.to.map_or("(none)".into(), |id| id.to_string());
            return refuse(format!("the call is meant for node {target}; this is node {}", self.node_id));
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
            (Some(theirs), None) if may_join => {
                self.join(theirs).map_err(|e| IdentityError::Rejected(Status::internal(e.to_string())))?
            }
            _ => {}
        }
        if lineage::epochs_differ(claims.epoch, self.epoch()) {
            return refuse(format!("node {from} belongs to another restore of the same backup"));
        }
        self.check_caller(from, claims)?;
        if let Some(expected) = claims.to_disk
            && expected != self.incarnation
        {
            return Err(IdentityError::DiskMismatch(format!(
                "the cluster has node {} on record with disk {expected:016x}, but this disk is {:016x}: its data \
                 directory was wiped or swapped. Start a node under a new id and run `roostctl member replace`",
                self.node_id, self.incarnation
            )));
        }
        Ok(VerifiedPeer { node_id: from })
    }

    /// Until its first election, a later restore of this cluster's backup has the same cluster id and no epoch.
    fn may_be_later_restore(&self, claims: &PeerClaims) -> io::Result<bool> {
        let rows = self.engine.as_ref();
        // Before apply version 11 there is no lineage, and a member that joined since may have recorded it wrongly.
        let is_disk_restored = lineage::pending_ancestors(rows)?.is_some();
        let is_restored = is_disk_restored || Lineage::read(rows)?.is_some_and(|lineage| lineage.is_restored);
        Ok(is_restored && claims.cluster.is_some() && claims.epoch.is_none())
    }

    fn check_caller(&self, from: NodeId, claims: &PeerClaims) -> Result<(), IdentityError> {
        let Some(record) = system::member_record(self.engine.as_ref() as &dyn Read, from)? else {
            return Ok(());
        };
        let has_recorded_disk = claims.from_disk == Some(record.incarnation);
        // A node stops serving when one peer says that it was removed, and a restore reuses the ids of removed nodes.
        if record.retired && (has_recorded_disk || !self.may_be_later_restore(claims)?) {
            let mut status = Status::permission_denied(format!("node {from} was removed from this cluster"));
            let time_ms = removed_ms(self.engine.as_ref() as &dyn Read, from)?.unwrap_or_default();
            status.metadata_mut().insert(REMOVED_KEY, MetadataValue::from(time_ms));
            return Err(IdentityError::Rejected(status));
        }
        if !has_recorded_disk {
            let reason = format!(
                "node {from} is on record with disk {:016x}; calls from another disk are rejected",
                record.incarnation
            );
            return Err(IdentityError::Rejected(Status::permission_denied(reason)));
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

    fn identity(node_id: NodeId, cluster: Option<u128>, secret: &str) -> (NodeIdentity, MemEngine) {
        let engine = MemEngine::default();
        let mut marker = DiskMarker::open(&engine, node_id).unwrap();
        if let Some(id) = cluster {
            marker.join(&engine, ClusterId(id)).unwrap();
        }
        (
            NodeIdentity::new(
                marker,
                SharedSecret::derive(secret),
                Duration::from_millis(500),
                Arc::new(engine.clone()),
            ),
            engine,
        )
    }

    fn record(engine: &MemEngine, node: NodeId, incarnation: u64) {
        execute(engine, &SystemCommand::Announce { node, incarnation, apply_version: 1 });
    }

    fn execute(engine: &MemEngine, command: &SystemCommand) {
        let view = engine.pin();
        let mut txn = crate::kv::Txn::new(view.as_ref());
        apply(command, &mut txn).unwrap();
        let ops = txn.into_rows().into_ops().collect();
        engine.write(Batch { ops, range_deletes: Vec::new() }).unwrap();
    }

    fn error_message(result: Result<VerifiedPeer, IdentityError>) -> String {
        match result {
            Ok(_) => "accepted".into(),
            Err(IdentityError::Rejected(status)) => status.message().to_string(),
            Err(IdentityError::DiskMismatch(reason)) => reason,
        }
    }

    #[test]
    fn only_calls_of_the_same_cluster_to_this_node_pass() {
        let (node1, _) = identity(1, Some(7), "secret");
        let (node2, _) = identity(2, Some(7), "secret");
        let (foreign, _) = identity(3, Some(8), "secret");
        let (impostor, _) = identity(3, Some(7), "guess");
        assert_eq!(node2.check(&node1.claims(2), false).ok().map(|caller| caller.node_id), Some(1));
        assert!(error_message(node2.check(&node1.claims(3), false)).contains("meant for node 3"));
        assert!(error_message(node2.check(&foreign.claims(2), false)).contains("belongs to cluster"));
        assert!(error_message(node2.check(&impostor.claims(2), false)).contains("secret"));
        assert!(error_message(node2.check(&PeerClaims::from_metadata(&MetadataMap::new()), false)).contains("secret"));
    }

    #[test]
    fn claims_travel_as_metadata() {
        let (node1, engine) = identity(1, Some(7), "secret");
        record(&engine, 2, 0x2b);
        let claims = node1.claims(2);
        assert_eq!(claims.to_disk, Some(0x2b));
        assert!(PeerClaims::from_metadata(node1.sign(2, ()).metadata()) == claims);
        let (fresh, _) = identity(4, None, "secret");
        assert!(PeerClaims::from_metadata(fresh.sign(2, ()).metadata()) == fresh.claims(2));
    }

    #[test]
    fn a_fresh_node_joins_the_first_cluster_that_appends_to_it() {
        let (node1, _) = identity(1, Some(7), "secret");
        let (fresh, _) = identity(4, None, "secret");
        fresh.check(&node1.claims(4), false).ok().unwrap();
        assert_eq!(fresh.cluster_id(), None);
        fresh.check(&node1.claims(4), true).ok().unwrap();
        assert_eq!(fresh.cluster_id(), Some(ClusterId(7)));
    }

    #[test]
    fn a_later_restore_is_not_told_of_a_removal_in_an_earlier_one() {
        let (earlier, engine) = identity(1, Some(7), "secret");
        let [removed, later, wiped] = [Some(7), Some(7), None].map(|cluster| identity(2, cluster, "secret").0);
        record(&engine, 2, removed.incarnation);
        execute(&engine, &SystemCommand::RecordLineage(Lineage { epoch: 1, is_restored: true, ancestors: Vec::new() }));
        execute(&engine, &SystemCommand::Retire { node: 2 });
        for (caller, reason) in [(removed, "was removed"), (wiped, "was removed"), (later, "another disk")] {
            let message = error_message(earlier.check(&caller.claims(1), false));
            assert!(message.contains(reason), "{message}");
        }
    }

    #[test]
    fn a_restore_without_a_lineage_tells_no_later_one_of_a_removal() {
        let (earlier, engine) = identity(1, Some(7), "secret");
        let (later, _) = identity(2, Some(7), "secret");
        let mut local = Batch::default();
        lineage::inherit(&mut crate::kv::Txn::new(engine.pin().as_ref()), None, &mut local).unwrap();
        engine.write(local).unwrap();
        execute(&engine, &SystemCommand::Retire { node: 2 });
        let message = error_message(earlier.check(&later.claims(1), false));
        assert!(message.contains("another disk"), "{message}");
    }

    #[test]
    fn a_wiped_disk_is_refused_in_both_directions() {
        let (node1, engine) = identity(1, Some(7), "secret");
        let (wiped, _) = identity(2, Some(7), "secret");
        record(&engine, 2, wiped.incarnation.wrapping_add(1));
        assert!(matches!(wiped.check(&node1.claims(2), false), Err(IdentityError::DiskMismatch(_))));
        assert!(error_message(node1.check(&wiped.claims(1), false)).contains("another disk"));
    }
}
