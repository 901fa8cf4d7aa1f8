//! The leader task that cleans up grants after large drops and renames, a few grants per entry. The tables hold the
//! remaining work, so a new leader continues where the previous one stopped.

use std::sync::Arc;

use crate::cluster::call_error::CallError;
use crate::cluster::leader::LeaderTerm;
use crate::cluster::leader::cleanup::Cleanup;
use crate::cluster::proposer::Proposer;
use crate::cluster::replica::Replica;
use crate::state::access::AccessCommand;
use crate::state::{Command, View};

/// Deletes and rewrites grants that large drops and renames left behind.
pub struct GrantSweeper {
    replica: Arc<dyn Replica>,
    proposer: Arc<Proposer>,
}

#[tonic::async_trait]
impl Cleanup for GrantSweeper {
    fn name(&self) -> &'static str {
        "grant sweeper"
    }

    fn proposer(&self) -> &Proposer {
        &self.proposer
    }

    /// Runs until no work is left.
    async fn clean(&self, leading: LeaderTerm) -> Result<(), CallError> {
        while self.left()? > 0 {
            self.proposer.propose_internal(leading.term, Command::Access(AccessCommand::Sweep)).await?;
        }
        Ok(())
    }
}

impl GrantSweeper {
    pub fn new(replica: Arc<dyn Replica>, proposer: Arc<Proposer>) -> Arc<Self> {
        Arc::new(GrantSweeper { replica, proposer })
    }

    fn left(&self) -> Result<u64, CallError> {
        Ok(View::new(self.replica.view()?.as_ref()).access().totals()?.sweeps)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::access::tests::{fixture, secured};
    use crate::state::access::{CreateRole, DropRole, Grant, GrantKey, ObjectType, ROOT};
    use crate::state::limits::GRANTS_AT_ONCE;

    async fn access(proposer: &Proposer, command: AccessCommand) {
        proposer.propose_internal(1, Command::Access(command)).await.unwrap();
    }

    #[tokio::test]
    async fn grants_of_a_dropped_role_are_invisible_and_then_deleted() {
        let fixture = fixture(secured()).await;
        let proposer = fixture.proposer.clone();
        let role = || CreateRole { name: "r".into(), description: String::new(), max_roles: 10 };
        access(&proposer, AccessCommand::CreateRole(role())).await;
        let before = View::new(fixture.replica.view().unwrap().as_ref()).access().totals().unwrap().grants;
        for number in 0..3 * GRANTS_AT_ONCE {
            let key = GrantKey {
                role: "r".into(),
                object_type: ObjectType::Collection,
                database: "default".into(),
                object: format!("c{number}"),
                privilege: "PrivilegeLoad".into(),
            };
            access(&proposer, AccessCommand::Grant(Grant { key, grantor: ROOT.into(), of_group: false })).await;
        }
        access(&proposer, AccessCommand::DropRole(DropRole { name: "r".into(), force: true })).await;
        access(&proposer, AccessCommand::CreateRole(role())).await;
        let grants = |replica: &dyn Replica| {
            let view = replica.view().unwrap();
            let view = View::new(view.as_ref()).access();
            (view.grants_of("r").unwrap().len(), view.totals().unwrap().grants - before)
        };
        assert_eq!(grants(fixture.replica.as_ref()), (0, 3 * GRANTS_AT_ONCE as u64));
        let sweeper = GrantSweeper::new(fixture.replica.clone(), proposer);
        let tasks = tokio::spawn(crate::cluster::leader::run(fixture.replica.clone(), vec![sweeper]));
        let swept = async {
            while grants(fixture.replica.as_ref()) != (0, 0) {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(20), swept).await.unwrap();
        tasks.abort();
    }
}
