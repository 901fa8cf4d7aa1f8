//! Explains why pchannels cannot be reassigned yet when their WAL cannot fence off the previous writer.

use std::collections::BTreeMap;
use std::io;

use roost_milvus::nodes::wal_kind;
use roost_raft::kv::Read;
use roost_state_machine::pb::store::WorkerRole;
use roost_state_machine::state::View;
use roost_state_machine::state::cluster::worker::role_name;

/// Returns one message per cause. `has_failed` reports whether the node check with the given name has failed.
pub(super) fn wait_reasons(read: &dyn Read, root: &str, has_failed: impl Fn(&str) -> bool) -> io::Result<Vec<String>> {
    let mut counts = BTreeMap::<String, usize>::new();
    for row in View::new(read).pchannels()? {
        let owner = row.node.map_or(0, |node| node.server_id);
        let is_unresponsive = has_failed(&format!("{}-{owner}", role_name(WorkerRole::StreamingNode)));
        if is_unresponsive && !wal_kind::can_fence(read, root, &row.name)? {
            let cause = format!("node {owner} to respond or its session to end, as the WAL is not known to fence");
            *counts.entry(cause).or_default() += 1;
        } else if !row.histories.is_empty()
            && let Some(cause) = wal_kind::pending_release(read, root, &row.name)?
        {
            *counts.entry(cause).or_default() += 1;
        }
    }
    Ok(counts.into_iter().map(|(cause, count)| format!("{count} channels wait for {cause}")).collect())
}
