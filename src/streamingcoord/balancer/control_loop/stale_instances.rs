//! Ensures that a channel returns to a previous owner only after that node has closed its old WAL instance.
//!
//! The old instance has discarded the rows of rejected SaveBinlogPaths calls, so its later calls must fail too. They
//! carry no pchannel term and may be retried, so they can be rejected only while another node owns the channel.

use std::io;
use std::time::Instant;

use futures::future::join_all;
use roost_milvus::nodes::streaming::NodeError;
use roost_state_machine::limits;
use roost_state_machine::pb::store;
use roost_state_machine::pb::streaming::PChannelInfo;
use roost_state_machine::state::{AssignPChannel, View};

use super::ControlLoop;

/// A channel under one pchannel term, on the node that may have it open.
type WalInstance = (store::StreamingNode, PChannelInfo);

impl ControlLoop<'_> {
    /// Asks each target node to close its old instance. Returns the assignments that may proceed, and fails the others.
    pub(super) async fn release_old_instances(
        &mut self,
        assignments: Vec<AssignPChannel>,
    ) -> io::Result<Vec<AssignPChannel>> {
        let instances = self.old_instances(&assignments)?;
        let nodes = &self.balancer.deps.nodes;
        let release = |instance: Option<WalInstance>| async move {
            let Some((node, channel)) = instance else { return Ok::<(), NodeError>(()) };
            nodes.remove(&node, channel, limits::NODE_STATUS_TIMEOUT).await
        };
        let results = join_all(instances.into_iter().map(release)).await;
        let mut ready = Vec::with_capacity(assignments.len());
        for (assign, result) in assignments.into_iter().zip(results) {
            let Err(error) = result else {
                ready.push(assign);
                continue;
            };
            tracing::warn!(pchannel = assign.name, node = assign.node, %error, "channel cannot return to its node yet");
            self.failures.record_failure(&assign.name, assign.node, Instant::now(), &error.to_string());
        }
        Ok(ready)
    }

    fn old_instances(&self, assignments: &[AssignPChannel]) -> io::Result<Vec<Option<WalInstance>>> {
        let view = self.leader.view()?;
        assignments.iter().map(|assign| old_instance(&view, assign)).collect()
    }
}

/// Returns the latest earlier term under which the target node may still hold the channel. Completed moves count too,
/// because on a WAL with fencing they complete without a reply from an unresponsive owner.
fn old_instance(view: &View<'_>, assign: &AssignPChannel) -> io::Result<Option<WalInstance>> {
    let Some(row) = view.pchannel(&assign.name)? else { return Ok(None) };
    let instance = |past: store::PChannelTerm| {
        let node = past.node.filter(|node| node.server_id == assign.node && past.term < row.term)?;
        Some((node, PChannelInfo { name: assign.name.clone(), term: past.term, access_mode: past.access_mode }))
    };
    let earlier = view.pchannel_terms(&assign.name)?.into_iter().chain(row.histories.iter().cloned());
    Ok(earlier.filter_map(instance).max_by_key(|(_, channel)| channel.term))
}

#[cfg(test)]
mod tests {
    use roost_raft::kv::{MemTables, Txn};
    use roost_state_machine::state::engine::tables::{PCHANNEL_ROWS, PCHANNEL_TERMS};

    use super::*;

    #[test]
    fn a_node_that_held_the_channel_before_a_finished_move_must_release_it() {
        let tables = MemTables::default();
        let mut txn = Txn::new(&tables);
        let name = "a".to_owned();
        for (term, server_id) in [(2, 1), (3, 2), (4, 1), (5, 3)] {
            let node = Some(store::StreamingNode { server_id, ..Default::default() });
            let past = store::PChannelTerm { term, node: node.clone(), ..Default::default() };
            PCHANNEL_TERMS.put(&mut txn, &(name.clone().into(), term), &past);
            PCHANNEL_ROWS.put(&mut txn, &name, &store::PChannel { term, node, ..Default::default() });
        }
        let terms = [1, 2, 3, 4].map(|node| {
            let assign = AssignPChannel { name: name.clone(), term: 5, node };
            old_instance(&View::new(&txn), &assign).unwrap().map(|(_, channel)| channel.term)
        });
        assert_eq!(terms, [Some(4), Some(3), None, None]);
    }
}
