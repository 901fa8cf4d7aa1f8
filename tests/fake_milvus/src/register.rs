//! How a simulated node becomes known to the coordinator and stays it: by Roost's own session API, or in Milvus' own
//! way. A node that was declared dead begins a new life under a new server id.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::time::Instant;

use super::etcd::Etcd;
use super::node::Node;
use crate::limits;
use roost_core::client::{Coordinators, Membership, Registration, Standing, WorkerSession};
use roost_core::pb::session::{LoadReport, Role};
use roost_core::pb::store::WorkerRole;
use roost_core::process::backoff::Backoff;
use roost_core::state::worker;

#[derive(Clone)]
pub struct Registrar {
    /// What every node says of itself but for its address. The version is that of its first life.
    pub registration: Registration,
    pub way: Way,
}

/// The API by which a node registers.
#[derive(Clone)]
pub enum Way {
    Sessions(Coordinators),
    Etcd(Arc<Etcd>),
}

/// Milvus' name of a role.
pub fn role_name(role: Role) -> &'static str {
    worker::role_name(WorkerRole::try_from(i32::from(role)).unwrap_or_default())
}

impl Registrar {
    /// Keeps a node registered until it leaves, and then does nothing, without end.
    pub async fn keep(&self, node: &Node) {
        let address = node.advertised.unwrap_or(node.address()).to_string();
        let registration = Registration { address, version: node.version(), ..self.registration.clone() };
        match &self.way {
            Way::Sessions(coordinators) => by_sessions(coordinators, registration, node).await,
            Way::Etcd(etcd) => by_etcd(etcd, &registration, node).await,
        }
        node.end_life();
        std::future::pending().await
    }
}

async fn by_sessions(coordinators: &Coordinators, registration: Registration, node: &Node) {
    let session = WorkerSession::start(coordinators, registration);
    let mut standing = session.watch();
    let mut switched = node.switched();
    loop {
        match &*standing.borrow_and_update() {
            Standing::Live(membership) => node.begin_life(membership.server_id),
            // The node has not been notified of its death.
            Standing::Lost(_) => {}
            Standing::Joining { .. } | Standing::Left => node.end_life(),
        }
        if let Some(death) = session.take_death() {
            node.told_dead(death.server_id, death.early);
        }
        session.pause(!node.is_reachable());
        session.report(LoadReport { used: None, load: Some(node.load()) });
        tokio::select! {
            _ = standing.changed() => {}
            () = switched.changed() => {}
            () = node.leaving() => {
                // If the call fails, the session expires later.
                let drained = session.drain(limits::CALL_WAIT).await;
                node.emptied().await;
                let left = session.leave(limits::CALL_WAIT).await;
                tracing::debug!(node = node.number(), ?drained, ?left, "left");
                return;
            }
        }
    }
}

async fn by_etcd(etcd: &Etcd, registration: &Registration, node: &Node) {
    let mut backoff = Backoff::new(limits::RETRY_MIN, limits::RETRY_MAX);
    loop {
        node.reachable().await;
        let began = Instant::now();
        match etcd.register(registration).await {
            Ok(membership) => {
                backoff.reset();
                node.begin_life(membership.server_id);
                let revoked = AtomicBool::new(false);
                let leaving = async {
                    node.leaving().await;
                    let said = etcd.stopping(registration, &membership).await;
                    node.emptied().await;
                    revoked.store(true, Ordering::Relaxed);
                    let left = etcd.leave(&membership).await;
                    tracing::debug!(node = node.number(), ?said, ?left, "left");
                };
                tokio::select! {
                    // A renewal may be answered after the lease was given up, and before that is.
                    early = keep_alive(etcd, &membership, began, node) => match revoked.load(Ordering::Relaxed) {
                        true => return,
                        false => node.told_dead(membership.server_id, early),
                    },
                    () = leaving => return,
                }
                node.end_life();
            }
            Err(error) => {
                tracing::debug!(node = node.number(), %error, "cannot register");
                tokio::time::sleep(backoff.pause()).await;
            }
        }
    }
}

/// Returns when the node was told that it is dead, and how much before its time.
async fn keep_alive(etcd: &Etcd, membership: &Membership, began: Instant, node: &Node) -> Duration {
    let (mut wait, mut renewed) = (membership.ttl / 3, began);
    loop {
        tokio::time::sleep(wait).await;
        node.reachable().await;
        let asked = Instant::now();
        wait = match etcd.keep_alive(membership).await {
            Ok(true) => {
                renewed = asked;
                membership.ttl / 3
            }
            Ok(false) => {
                return (renewed + membership.ttl).saturating_duration_since(Instant::now());
            }
            Err(error) => {
                tracing::debug!(node = node.number(), %error, "cannot show that it lives");
                limits::RETRY_MIN
            }
        };
    }
}
