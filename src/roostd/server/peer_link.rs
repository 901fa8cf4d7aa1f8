//! Keeps the connections between nodes in step with the cluster secret and with the members' versions.

use std::sync::Arc;
use std::time::Duration;

use roost_cluster::keyring::Keyring;
use roost_cluster::raft_node::RaftNode;
use roost_config::Config;
use roost_platform::tls::{TlsError, TlsLink, TlsLinks};
use roost_raft::network::AppendService;
use roost_raft::system::{FIRST_APPLY_VERSION, apply_version};

/// From this apply version on, every member can derive its certificate from the cluster secret.
const TLS_FROM_SECRET_SINCE: u32 = 13;
const VERSION_POLL_INTERVAL: Duration = Duration::from_millis(500);

pub(super) fn load_tls(config: &Config, keyring: &Keyring) -> Result<TlsLinks, TlsError> {
    let secrets = keyring.in_force().borrow().cluster.clone();
    TlsLinks::load_with_secrets(&config.tls, &secrets)
}

/// Derives the certificates again whenever the secrets change. Call it before the keyring watches its files.
pub(super) fn follow_secrets(tls: TlsLinks, keyring: &Keyring) -> impl Future<Output = ()> + use<> {
    let mut in_force = keyring.in_force();
    async move {
        while in_force.changed().await.is_ok() {
            let secrets = in_force.borrow_and_update().cluster.clone();
            let tls = tls.clone();
            // A panic has already been logged.
            if let Ok(Err(error)) = tokio::task::spawn_blocking(move || tls.update_secrets(&secrets)).await {
                tracing::error!(%error, "the certificates of the peer link stay as they are");
            }
        }
    }
}

/// Tolerates cleartext for as long as the cluster may have members of a release without this TLS. A node with an empty
/// state does not know that, and must not let a caller talk it out of TLS.
pub(super) fn relax_during_upgrade(link: TlsLink, raft: Arc<dyn RaftNode>) -> impl Future<Output = ()> + use<> {
    // Read errors can be ignored here, because they stop the node.
    let version = move || raft.view().and_then(|view| apply_version(view.as_ref())).ok();
    let may_have_old_members =
        move || version().is_some_and(|version| FIRST_APPLY_VERSION < version && version < TLS_FROM_SECRET_SINCE);
    let is_relaxed = may_have_old_members();
    link.set_required(!is_relaxed);
    async move {
        if is_relaxed {
            while may_have_old_members() {
                tokio::time::sleep(VERSION_POLL_INTERVAL).await;
            }
            link.set_required(true);
            tracing::info!("all members have TLS between them, which is now required");
        }
    }
}

/// An append connection shows the secret only when it opens. So all of them end when a secret is removed, and the
/// leader opens them again.
pub(super) fn end_with_secret(appends: AppendService, keyring: Arc<Keyring>) -> AppendService {
    Arc::new(move |connection| {
        let in_force = keyring.in_force();
        let at_start = in_force.borrow().cluster.clone();
        let removed = keyring.until(move || at_start.iter().any(|secret| !in_force.borrow().cluster.contains(secret)));
        let serving = appends(connection);
        Box::pin(async move {
            tokio::select! {
                () = serving => {}
                () = removed => {}
            }
        })
    })
}
