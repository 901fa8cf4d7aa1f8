//! Tells the operator that this node was removed from the cluster but is still running.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use chrono::DateTime;
use roost_raft::Host;
use roost_raft::host::NodeRemoval;
use roost_raft::machine::Machine;

const LOG_INTERVAL: Duration = Duration::from_secs(3600);
/// The first member to report the removal may not know when it happened, so wait briefly for the others' reports.
const FIRST_LOG_DELAY: Duration = Duration::from_secs(1);

pub fn removal_message<M: Machine>(host: &Host<M>) -> Option<String> {
    let removal = *host.removal().borrow();
    removal.map(|removal| format_removal(host.node_id(), removal))
}

fn format_removal(node: u64, removal: NodeRemoval) -> String {
    let unix_ms = |at: SystemTime| at.duration_since(SystemTime::UNIX_EPOCH).ok()?.as_millis().try_into().ok();
    let when = removal.at.and_then(unix_ms).and_then(DateTime::from_timestamp_millis);
    let when = when.map(|when| when.format(" at %Y-%m-%d %H:%M:%S UTC").to_string()).unwrap_or_default();
    format!(
        "node {node} was removed from this cluster{when}, permanently. To use its machine again: stop it, empty \
         node.data_dir, start it, and run `roostctl member add`. Without cluster.join it needs a new node.id, and no \
         cluster.initial_members"
    )
}

/// Waits until this node is removed, and then logs the removal periodically.
pub async fn log_when_removed<M: Machine>(host: Arc<Host<M>>) {
    let mut removal = host.removal();
    if removal.wait_for(Option::is_some).await.is_err() {
        return;
    }
    tokio::time::sleep(FIRST_LOG_DELAY).await;
    while let Some(text) = removal_message(&host) {
        tracing::error!("{text}");
        tokio::time::sleep(LOG_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_message_includes_the_removal_time_if_known() {
        let at = Some(SystemTime::UNIX_EPOCH + Duration::from_secs(1_798_001_769));
        let text = format_removal(3, NodeRemoval { at });
        assert!(
            text.starts_with("node 3 was removed from this cluster at 2026-12-23 04:56:09 UTC, permanently."),
            "{text}"
        );
        let text = format_removal(3, NodeRemoval { at: None });
        assert!(text.starts_with("node 3 was removed from this cluster, permanently."), "{text}");
    }
}
