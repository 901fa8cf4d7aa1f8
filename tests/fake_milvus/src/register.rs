//! Registers a simulated node and keeps its session alive, through Roost's session API or, like Milvus, through the
//! etcd API. A node whose session has ended exits.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use roost_cluster::client::{Coordinators, Membership, Registration, Standing, WorkerSession};
use roost_platform::process::backoff::Backoff;
use roost_state_machine::pb::session::{LoadReport, Role};
use roost_state_machine::pb::store::WorkerRole;
use roost_state_machine::state::cluster::worker;
use tokio::time::Instant;

use super::early_expiry::exit_after_expiry;
use super::etcd::EtcdSessionClient;
use super::node::Node;
use super::retries::Retries;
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
    /// Registers a node, and returns when it has stopped gracefully or its session has ended.
    pub async fn hold_session(&self, node: &Node) {
        node.wait_reachable().await;
        if let Some(access) = &node.access {
            access.start(node).await;
        }
        let address = node.advertised.unwrap_or(node.address()).to_string();
        let registration = Registration { address, version: node.version(), ..self.registration.clone() };
        match &self.api {
            SessionApi::Sessions(coordinators) => run_roost_session(coordinators, registration, node).await,
            SessionApi::Etcd(etcd) => run_etcd_session(etcd, &registration, node).await,
        }
    }
}

async fn run_roost_session(coordinators: &Coordinators, registration: Registration, node: &Node) {
    let session = WorkerSession::start(coordinators, registration);
    let mut status = session.watch();
    let mut faults = node.watcher();
    loop {
        let standing = status.borrow_and_update().clone();
        if let Some(death) = session.take_death() {
            return exit_after_expiry(node, death.server_id, death.early);
        }
        if let Standing::Live(membership) = standing {
            node.begin_incarnation(membership.server_id);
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
    let (membership, start) = register_in_etcd(etcd, registration, node).await;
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
        early = keep_alive(etcd, &membership, start, node) => {
            // A renewal may see the revoked lease before the revoke call returns.
            if !revoked.load(Ordering::Relaxed) {
                exit_after_expiry(node, membership.server_id, early);
            }
        }
        () = stop => {}
    }
}

/// Also returns when the successful attempt began.
async fn register_in_etcd(etcd: &EtcdSessionClient, registration: &Registration, node: &Node) -> (Membership, Instant) {
    let mut retries = Retries::start();
    loop {
        node.wait_reachable().await;
        let start = Instant::now();
        match etcd.register(registration).await {
            Ok(membership) => return (membership, start),
            Err(error) => tracing::debug!(node = node.number(), %error, "cannot register"),
        }
        retries.pause().await;
    }
}

/// Renews the lease until it is reported as expired. Returns how much of the TTL should have been left.
async fn keep_alive(etcd: &EtcdSessionClient, membership: &Membership, start: Instant, node: &Node) -> Duration {
    let mut delay = membership.ttl / 3;
    let mut renewed_at = start;
    let mut backoff = Backoff::new(limits::RETRY_MIN, (membership.ttl / 10).min(limits::RETRY_MAX));
    loop {
        tokio::time::sleep(delay).await;
        node.wait_reachable().await;
        let sent_at = Instant::now();
        delay = match etcd.keep_alive(membership).await {
            Ok(true) => {
                renewed_at = sent_at;
                backoff.reset();
                membership.ttl / 3
            }
            Ok(false) => {
                return (renewed_at + membership.ttl).saturating_duration_since(Instant::now());
            }
            Err(error) => {
                tracing::debug!(node = node.number(), %error, "cannot show that it lives");
                backoff.next_delay()
            }
        };
    }
}
