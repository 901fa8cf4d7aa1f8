//! The leader task that cleans up grants after large drops and renames, a few grants per Raft entry. The remaining work
//! is replicated state, so a new leader continues where the previous one stopped.

use roost_cluster::call_error::CallError;
use roost_cluster::leader::Leader;
use roost_cluster::leader::cleanup::CleanupTask;
use roost_state_machine::state::access::SweepGrants;

/// Deletes and rewrites grants that large drops and renames left behind.
pub struct GrantSweeper;

#[tonic::async_trait]
impl CleanupTask for GrantSweeper {
    fn name(&self) -> &'static str {
        "grant sweeper"
    }

    async fn clean(&self, leader: &Leader) -> Result<(), CallError> {
        while leader.view()?.access().totals()?.sweeps > 0 {
            leader.propose(SweepGrants).await?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use roost_cluster::proposer::Proposer;
    use roost_cluster::raft_node::RaftNode;
    use roost_state_machine::state::Command;
    use roost_state_machine::state::access::{CreateRole, DropRole, Grant, GrantKey, ObjectType, ROOT};
    use roost_state_machine::state::engine::limits::GRANT_BATCH;

    use super::*;
    use crate::access::tests::{auth_enabled, fixture};

    async fn propose(proposer: &Proposer, command: impl Into<Command>) {
        proposer.propose_internal(1, command.into()).await.unwrap();
    }

    #[tokio::test]
    async fn grants_of_a_dropped_role_are_invisible_and_then_deleted() {
        let fixture = fixture(auth_enabled()).await;
        let proposer = fixture.proposer.clone();
        let role = || CreateRole { name: "r".into(), description: String::new(), max_roles: 10 };
        propose(&proposer, role()).await;
        let before = fixture.raft.view().unwrap().access().totals().unwrap().grants;
        for number in 0..3 * GRANT_BATCH {
            let key = GrantKey {
                role: "r".into(),
                object_type: ObjectType::Collection,
                database: "default".into(),
                object: format!("c{number}"),
                privilege: "PrivilegeLoad".into(),
            };
            propose(&proposer, Grant { key, grantor: ROOT.into(), of_group: false }).await;
        }
        propose(&proposer, DropRole { name: "r".into(), force: true }).await;
        propose(&proposer, role()).await;
        let grants = |raft: &dyn RaftNode| {
            let view = raft.view().unwrap();
            let view = view.access();
            (view.role_grants("r").unwrap().len(), view.totals().unwrap().grants - before)
        };
        assert_eq!(grants(fixture.raft.as_ref()), (0, 3 * GRANT_BATCH as u64));
        let tasks = tokio::spawn(roost_cluster::leader::run(proposer, vec![Arc::new(GrantSweeper)]));
        let swept = async {
            while grants(fixture.raft.as_ref()) != (0, 0) {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(20), swept).await.unwrap();
        tasks.abort();
    }
}
