//! The leader task that creates the user `root` once per cluster.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::OnceCell;

use super::PasswordHasher;
use crate::cluster::call_error::CallError;
use crate::cluster::leader::{Leader, LeaderTask};
use crate::config::SecurityConfig;
use crate::state::Command;
use crate::state::access::{ANY, AccessCommand, CreateRoot, Grant, GrantKey, ObjectType, PUBLIC, ROOT};

/// During a rolling upgrade of Roost, the proposal fails until the last member is upgraded.
const RETRY_DELAY: Duration = Duration::from_millis(200);

pub struct RootUserTask {
    hasher: PasswordHasher,
    /// Computed once, because attempts may fail for minutes during an upgrade.
    password_hash: OnceCell<String>,
    security: Arc<SecurityConfig>,
}

impl RootUserTask {
    pub fn new(hasher: PasswordHasher, security: Arc<SecurityConfig>) -> Arc<Self> {
        Arc::new(RootUserTask { hasher, password_hash: OnceCell::new(), security })
    }

    pub(super) async fn ensure_root(&self, leader: &Leader) -> Result<(), CallError> {
        if leader.view()?.access().user(ROOT)?.is_some() {
            return Ok(());
        }
        let password = || self.security.default_root_password.expose().as_bytes().to_vec();
        let password_hash = self.password_hash.get_or_try_init(|| self.hasher.hash(password())).await?.clone();
        let grants = if self.security.public_privileges_enabled { public_grants() } else { Vec::new() };
        let command = Command::Access(AccessCommand::CreateRoot(CreateRoot { password_hash, grants }));
        leader.propose(command).await?;
        Ok(())
    }
}

#[tonic::async_trait]
impl LeaderTask for RootUserTask {
    fn name(&self) -> &'static str {
        "root user"
    }

    async fn run(&self, leader: &Leader) {
        while let Err(error) = self.ensure_root(leader).await {
            tracing::debug!(term = leader.term(), %error, "cannot create the user root yet; retrying");
            tokio::time::sleep(RETRY_DELAY).await;
        }
        // Returning would restart the task.
        std::future::pending().await
    }
}

/// The default grants of the role `public`, as in Milvus.
pub fn public_grants() -> Vec<Grant> {
    let grant = |(object_type, privilege): (ObjectType, &str)| Grant {
        key: GrantKey {
            role: PUBLIC.to_owned(),
            object_type,
            database: ANY.to_owned(),
            object: ANY.to_owned(),
            privilege: privilege.to_owned(),
        },
        grantor: ROOT.to_owned(),
        of_group: false,
    };
    let defaults = [
        (ObjectType::Global, "PrivilegeDescribeCollection"),
        (ObjectType::Global, "PrivilegeListAliases"),
        (ObjectType::Collection, "PrivilegeIndexDetail"),
    ];
    defaults.into_iter().map(grant).collect()
}
