//! Registers a simulated node and keeps its session alive, through Roost's session API or, like Milvus, through the
//! etcd API. A node whose session expires registers again under a new server id.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use roost_cluster::client::{Coordinators, Membership, Registration, Standing, WorkerSession};
use roost_platform::process::backoff::Backoff;
use roost_state_machine::pb::session::{LoadReport, Role};
use roost_state_machine::pb::store::WorkerRole;
use roost_state_machine::state::cluster::worker;
use tokio::time::Instant;

use super::etcd::EtcdSessionClient;
use super::node::Node;
use crate::limits;

#[derive(Clone)]
pub struct Registrar {
    /// The registration without its address. The version is the one that the node first started with.
    pub registration: Registration,
    pub api: SessionApi,
}

/// The API by which a node registers.
#[derive(Clone)]
pub enum SessionApi {
    Sessions(Coordinators),
    Etcd(Arc<EtcdSessionClient>),
}

/// Milvus' name of a role.
pub fn role_name(role: Role) -> &'static str {
    worker::role_name(WorkerRole::try_from(i32::from(role)).unwrap_or_default())
}

impl Registrar {
    /// Keeps a node registered until it stops gracefully. Never returns.
    pub async fn keep_registered(&self, node: &Node) {
        let address = node.advertised.unwrap_or(node.address()).to_string();
        let registration = Registration { address, version: node.version(), ..self.registration.clone() };
        match &self.api {
            SessionApi::Sessions(coordinators) => run_roost_session(coordinators, registration, node).await,
            SessionApi::Etcd(etcd) => run_etcd_session(etcd, &registration, node).await,
        }
        node.end_incarnation();
        std::future::pending().await
    }
}

async fn run_roost_session(coordinators: &Coordinators, registration: Registration, node: &Node) {
    let session = WorkerSession::start(coordinators, registration);
    let mut status = session.watch();
    let mut faults = node.watcher();
    loop {
        match &*status.borrow_and_update() {
            Standing::Live(membership) => node.begin_incarnation(membership.server_id),
            // The coordinator has not told the node that its session expired.
            Standing::Lost(_) => {}
            Standing::Joining { .. } | Standing::Left => node.end_incarnation(),
        }
        if let Some(death) = session.take_death() {
            node.record_expiry(death.server_id, death.early);
        }
        session.pause(!node.is_reachable());
        session.report(LoadReport { used: None, load: Some(node.load()) });
        tokio::select! {
            _ = status.changed() => {}
            () = faults.changed() => {}
            () = node.stop_requested() => {
                // If the call fails, the session expires later.
                let drained = session.drain(limits::CALL_TIMEOUT).await;
                node.wait_drained().await;
                let left = session.leave(limits::CALL_TIMEOUT).await;
                tracing::debug!(node = node.number(), ?drained, ?left, "left");
                return;
            }
        }
    }
}

async fn run_etcd_session(etcd: &EtcdSessionClient, registration: &Registration, node: &Node) {
    let mut backoff = Backoff::new(limits::RETRY_MIN, limits::RETRY_MAX);
    loop {
        node.wait_reachable().await;
        let start = Instant::now();
        match etcd.register(registration).await {
            Ok(membership) => {
                backoff.reset();
                node.begin_incarnation(membership.server_id);
                let revoked = AtomicBool::new(false);
                let stop = async {
                    node.stop_requested().await;
                    let marked = etcd.mark_stopping(registration, &membership).await;
                    node.wait_drained().await;
                    revoked.store(true, Ordering::Relaxed);
                    let left = etcd.leave(&membership).await;
                    tracing::debug!(node = node.number(), ?marked, ?left, "left");
                };
                tokio::select! {
                    // A renewal may see the revoked lease before the revoke call returns.
                    early = keep_alive(etcd, &membership, start, node) => {
                        if revoked.load(Ordering::Relaxed) {
                            return;
                        }
                        node.record_expiry(membership.server_id, early);
                    }
                    () = stop => return,
                }
                node.end_incarnation();
            }
            Err(error) => {
                tracing::debug!(node = node.number(), %error, "cannot register");
                tokio::time::sleep(backoff.next_delay()).await;
            }
        }
    }
}

/// Renews the lease until it is reported as expired. Returns how much of the TTL should have been left.
async fn keep_alive(etcd: &EtcdSessionClient, membership: &Membership, start: Instant, node: &Node) -> Duration {
    let mut delay = membership.ttl / 3;
    let mut renewed_at = start;
    loop {
        tokio::time::sleep(delay).await;
        node.wait_reachable().await;
        let sent_at = Instant::now();
        delay = match etcd.keep_alive(membership).await {
            Ok(true) => {
                renewed_at = sent_at;
                membership.ttl / 3
            }
            Ok(false) => {
                return (renewed_at + membership.ttl).saturating_duration_since(Instant::now());
            }
            Err(error) => {
                tracing::debug!(node = node.number(), %error, "cannot show that it lives");
                limits::RETRY_MIN
            }
        };
    }
}
