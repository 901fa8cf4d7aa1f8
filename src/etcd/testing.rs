//! A key space in memory, for unit tests.

use std::sync::Arc;

use roost_cluster::call::RequestTracker;
use roost_cluster::leader::clock::{GuardedClock, SystemClock};
use roost_cluster::lessor::Lessor;
use roost_cluster::peers::Peers;
use roost_cluster::proposer::Proposer;
use roost_cluster::relay::Relay;
use roost_cluster::testing::SoloRaftNode;
use roost_platform::process::metrics::Metrics;

use crate::{EtcdKeyspace, HeaderBuilder};

/// Creates the key space of a leader and its relay. Must be called within a tokio runtime.
pub fn keyspace() -> (EtcdKeyspace, Arc<Relay>) {
    let raft = SoloRaftNode::new();
    let clock = Arc::new(GuardedClock::new(Arc::new(SystemClock::default()), 60_000));
    let proposer = Proposer::new(raft.clone(), clock.clone());
    let lessor = Lessor::new(raft.clone(), Arc::new(SystemClock::default()));
    let peers = Arc::new(Peers::new(None));
    let requests = RequestTracker::new(1, 1);
    let loads = Arc::default();
    let metrics = Arc::new(Metrics::new());
    let relay = Relay::new(raft.clone(), proposer.clone(), lessor.clone(), loads, peers, requests, metrics);
    clock.mark_verified(1);
    raft.lead(1);
    tokio::spawn(roost_cluster::leader::run(proposer, vec![lessor]));
    (EtcdKeyspace::new(raft.clone(), relay.clone(), HeaderBuilder::new(raft), usize::MAX), relay)
}
