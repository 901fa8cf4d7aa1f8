//! A key space in memory, for unit tests.

use std::sync::Arc;

use roost_core::cluster::call::Requests;
use roost_core::cluster::leader::clock::{GuardedClock, SystemClock};
use roost_core::cluster::lessor::Lessor;
use roost_core::cluster::peers::Peers;
use roost_core::cluster::proposer::Proposer;
use roost_core::cluster::relay::Relay;
use roost_core::process::metrics::Metrics;
use roost_core::testing::SoloReplica;

use crate::etcd::{Headers, Keyspace};

/// Creates the key space of a leader and its relay. Must be called within a tokio runtime.
pub fn keyspace() -> (Keyspace, Arc<Relay>) {
    let replica = SoloReplica::new();
    let clock = Arc::new(GuardedClock::new(Arc::new(SystemClock::default()), 60_000));
    let proposer = Proposer::new(replica.clone(), clock.clone());
    let lessor = Lessor::new(replica.clone(), Arc::new(SystemClock::default()));
    let (peers, requests) = (Arc::new(Peers::new(None)), Requests::new(1, 1));
    let (loads, metrics) = (Arc::default(), Arc::new(Metrics::new()));
    let relay = Relay::new(replica.clone(), proposer.clone(), lessor.clone(), loads, peers, requests, metrics);
    clock.settled_for(1);
    replica.lead(1);
    tokio::spawn(roost_core::cluster::leader::run(proposer, vec![lessor]));
    (Keyspace::new(replica.clone(), relay.clone(), Headers::new(replica), usize::MAX), relay)
}
