//! The header of every reply: the cluster and the member that answered, the revision and the term.

use std::sync::{Arc, OnceLock};

use roost_core::cluster::replica::{Replica, cluster_number};
use roost_core::pb::etcd::api;
use tokio::sync::watch;

use roost_raft::types::Leadership;

/// Builds headers. Cheap to clone.
#[derive(Clone)]
pub struct Headers {
    inner: Arc<Inner>,
}

struct Inner {
    replica: Arc<dyn Replica>,
    leadership: watch::Receiver<Leadership>,
    /// Set once this node belongs to a cluster, and constant from then on.
    cluster_id: OnceLock<u64>,
}

impl Headers {
    pub fn new(replica: Arc<dyn Replica>) -> Self {
        let leadership = replica.leadership();
        Headers { inner: Arc::new(Inner { replica, leadership, cluster_id: OnceLock::new() }) }
    }

    /// Returns the header of a reply that shows the key space at `revision`. Other replies use 0.
    pub fn stamp(&self, revision: i64) -> api::ResponseHeader {
        let raft_term = self.inner.leadership.borrow().term;
        api::ResponseHeader { cluster_id: self.cluster_id(), member_id: self.member_id(), revision, raft_term }
    }

    /// Returns the id of this member, which is the id of its node.
    pub fn member_id(&self) -> u64 {
        self.inner.replica.node_id()
    }

    /// Returns the cluster's id, or 0 while this node belongs to no cluster.
    fn cluster_id(&self) -> u64 {
        if let Some(id) = self.inner.cluster_id.get() {
            return *id;
        }
        match self.inner.replica.cluster_id() {
            name if name.is_empty() => 0,
            name => *self.inner.cluster_id.get_or_init(|| cluster_number(&name)),
        }
    }
}

#[cfg(test)]
mod tests {
    use roost_core::testing::SoloReplica;

    use super::*;

    #[test]
    fn a_header_names_cluster_member_and_term() {
        let replica = SoloReplica::sharing(7, Arc::default());
        let headers = Headers::new(replica.clone());
        replica.lead(3);
        let first = headers.stamp(12);
        assert_eq!((first.member_id, first.revision, first.raft_term), (7, 12, 3));
        replica.follow(4, Some(2));
        let second = headers.clone().stamp(0);
        assert_eq!((second.cluster_id, second.revision, second.raft_term), (first.cluster_id, 0, 4));
        let other = Headers::new(SoloReplica::sharing(8, Arc::default()));
        assert_eq!(other.stamp(1).cluster_id, first.cluster_id, "equal on every node");
        assert!(first.cluster_id > 0 && cluster_number("another") != first.cluster_id);
    }
}
