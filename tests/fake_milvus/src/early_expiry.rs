//! Tells a session that expired before its time from one that the coordinator ended on purpose.

use std::time::Duration;

use parking_lot::Mutex;
use roost_state_machine::pb::session::Role;

use super::node::Node;

/// A session that expires less than this early is put down to rounding.
const TOLERANCE: Duration = Duration::from_millis(20);
/// A larger jump of the server ids can only come from a restore.
const RESTORE_ID_GAP: i64 = 1 << 19;

/// The server id of a node's last session and the time that it had left, if it ended early.
#[derive(Default)]
pub struct EarlyExpiry(Mutex<Option<(i64, Duration)>>);

impl EarlyExpiry {
    /// A restore ends all sessions, and shows only in the id of the next one.
    pub fn judge(&self, next_id: i64) -> Option<String> {
        let (server_id, early) = self.0.lock().take()?;
        let is_same_cluster = (1..RESTORE_ID_GAP).contains(&(next_id - server_id));
        is_same_cluster.then(|| format!("node {server_id} was declared dead {early:?} before its time"))
    }
}

/// Exits as Milvus does when its session has ended. `early` is the part of the TTL that was left.
pub fn exit_after_expiry(node: &Node, server_id: i64, early: Duration) {
    if early >= TOLERANCE && !may_be_expelled(node) {
        *node.early_expiry.0.lock() = Some((server_id, early));
    }
    node.exit("its session has ended");
}

/// The coordinator expels proxies and owners of fenced WALs that it cannot reach. A node cannot tell whether it was
/// reachable, because the fault may be in the network.
fn may_be_expelled(node: &Node) -> bool {
    node.role() == Role::Proxy || node.role() == Role::StreamingNode && node.world.wals.is_fenced()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restore_excuses_an_early_end() {
        let ended = || EarlyExpiry(Mutex::new(Some((7, Duration::from_secs(1)))));
        assert!(ended().judge(9).is_some());
        assert!(ended().judge(1_000_000_009).is_none());
    }
}
