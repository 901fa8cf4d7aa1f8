//! The messages of a node that still runs after its removal from the cluster.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use chrono::DateTime;
use roost_raft::Host;
use roost_raft::host::Removal;
use roost_raft::machine::Machine;

/// The time between two messages.
const REMINDER: Duration = Duration::from_secs(3600);
/// The first member that reports the removal may not know its time. Others report it soon after.
const HEARSAY: Duration = Duration::from_secs(1);

/// Returns `None` unless the node was removed.
pub fn removal_text<M: Machine>(host: &Host<M>) -> Option<String> {
    let removal = *host.removal().borrow();
    removal.map(|removal| text(host.node_id(), removal))
}

fn text(node: u64, removal: Removal) -> String {
    let since = |at: SystemTime| at.duration_since(SystemTime::UNIX_EPOCH).ok()?.as_millis().try_into().ok();
    let when = removal.at.and_then(since).and_then(DateTime::from_timestamp_millis);
    let when = when.map(|when| when.format(" at %Y-%m-%d %H:%M:%S UTC").to_string()).unwrap_or_default();
    format!(
        "node {node} was removed from this cluster{when}, for good. To use its machine again: stop it, empty \
         node.data_dir, start it, and run `roostctl member add`. Without cluster.join it needs a new node.id, and no \
         cluster.initial_members"
    )
}

/// Logs the removal once, and then rarely.
pub async fn log_when_removed<M: Machine>(host: Arc<Host<M>>) {
    let mut removal = host.removal();
    if removal.wait_for(Option::is_some).await.is_err() {
        return;
    }
    tokio::time::sleep(HEARSAY).await;
    while let Some(text) = removal_text(&host) {
        tracing::error!("{text}");
        tokio::time::sleep(REMINDER).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_says_when_if_that_is_known() {
        let at = Some(SystemTime::UNIX_EPOCH + Duration::from_secs(1_798_001_769));
        let said = text(3, Removal { at });
        assert!(
            said.starts_with("node 3 was removed from this cluster at 2026-12-23 04:56:09 UTC, for good."),
            "{said}"
        );
        let said = text(3, Removal { at: None });
        assert!(said.starts_with("node 3 was removed from this cluster, for good."), "{said}");
    }
}
