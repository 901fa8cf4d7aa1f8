//! Builds etcd's response header: cluster ID, member ID, revision and Raft term.

use std::sync::{Arc, OnceLock};

use roost_cluster::raft_node::{RaftNode, numeric_cluster_id};
use roost_raft::types::Leadership;
use roost_state_machine::pb::etcd::api;
use tokio::sync::watch;

/// Cheap to clone.
#[derive(Clone)]
pub struct HeaderBuilder {
    inner: Arc<Inner>,
}

struct Inner {
    raft: Arc<dyn RaftNode>,
    leadership: watch::Receiver<Leadership>,
    /// Set once this node belongs to a cluster, and constant from then on.
    cluster_id: OnceLock<u64>,
}

impl HeaderBuilder {
    pub fn new(raft: Arc<dyn RaftNode>) -> Self {
        let leadership = raft.leadership();
        HeaderBuilder { inner: Arc::new(Inner { raft, leadership, cluster_id: OnceLock::new() }) }
    }

    /// Builds a header. Responses that do not read the key space pass 0 as `revision`.
    pub fn build(&self, revision: i64) -> api::ResponseHeader {
        let raft_term = self.inner.leadership.borrow().term;
        api::ResponseHeader { cluster_id: self.cluster_id(), member_id: self.member_id(), revision, raft_term }
    }

    pub fn member_id(&self) -> u64 {
        self.inner.raft.node_id()
    }

    /// Returns the cluster's id, or 0 while this node belongs to no cluster.
    fn cluster_id(&self) -> u64 {
        if let Some(id) = self.inner.cluster_id.get() {
            return *id;
        }
        match self.inner.raft.cluster_id() {
            name if name.is_empty() => 0,
            name => *self.inner.cluster_id.get_or_init(|| numeric_cluster_id(&name)),
        }
    }
}

#[cfg(test)]
mod tests {
    use roost_cluster::testing::SoloRaftNode;

    use super::*;

    #[test]
    fn a_header_names_cluster_member_and_term() {
        let raft = SoloRaftNode::with_tables(7, Arc::default());
        let headers = HeaderBuilder::new(raft.clone());
        raft.lead(3);
        let first = headers.build(12);
        assert_eq!((first.member_id, first.revision, first.raft_term), (7, 12, 3));
        raft.follow(4, Some(2));
        let second = headers.clone().build(0);
        assert_eq!((second.cluster_id, second.revision, second.raft_term), (first.cluster_id, 0, 4));
        let other = HeaderBuilder::new(SoloRaftNode::with_tables(8, Arc::default()));
        assert_eq!(other.build(1).cluster_id, first.cluster_id, "equal on every node");
        assert!(first.cluster_id > 0 && numeric_cluster_id("another") != first.cluster_id);
    }
}
