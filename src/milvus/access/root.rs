//! The leader task that creates the user `root` once per cluster, and replaces a password of it that everybody knows.

use std::sync::Arc;
use std::time::Duration;

use roost_cluster::call_error::CallError;
use roost_cluster::leader::{Leader, LeaderTask};
use roost_config::{PUBLISHED_ROOT_PASSWORD, SecurityConfig};
use roost_state_machine::state::access::{
    ANY, CreateRoot, EndOverlap, Grant, GrantKey, ObjectType, PUBLIC, ROOT, UpdateUser,
};
use tokio::sync::OnceCell;

use super::{Credential, PasswordHasher};

/// During a rolling upgrade of Roost, the proposal fails until the last member is upgraded.
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// An import or a restore can bring the published password at any time.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Why the published password is refused.
pub(super) const PUBLISHED_PASSWORD_REFUSED: &str = "the password that Milvus publishes for root works only on \
    loopback; use security.default_root_password, or set another with `roostctl user password root`";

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
        let password_hash = self.first_password_hash().await?;
        let grants = if self.security.public_privileges_enabled { public_grants() } else { Vec::new() };
        let command = CreateRoot { password_hash, grants };
        leader.propose(command).await?;
        Ok(())
    }

    /// Beyond loopback, a root without a configured password gets one that nobody knows.
    async fn first_password_hash(&self) -> Result<String, CallError> {
        let mut password = self.security.default_root_password.expose().to_owned();
        if self.security.refuses_published_password && password == PUBLISHED_ROOT_PASSWORD {
            password = format!("{:032x}", rand::random::<u128>());
        }
        Ok(self.password_hash.get_or_try_init(|| self.hasher.hash(password.into_bytes())).await?.clone())
    }

    /// Proxies verify passwords by the stored hash, so refusing the published one at Roost's port is not enough.
    /// `checked` is the hash that the last call has found harmless.
    pub(super) async fn replace_published(
        &self,
        leader: &Leader,
        checked: &mut Option<String>,
    ) -> Result<(), CallError> {
        let root = leader.view()?.access().user(ROOT)?;
        let Some(root) = root.filter(|root| Some(&root.password_hash) != checked.as_ref()) else { return Ok(()) };
        if !is_published(&self.hasher, &root.password_hash).await? {
            *checked = Some(root.password_hash);
            return Ok(());
        }
        let update = UpdateUser {
            name: ROOT.to_owned(),
            password_hash: Some(self.first_password_hash().await?),
            description: None,
            verified_generation: Some(root.generation),
        };
        leader.propose(update).await?;
        tracing::warn!("the password of root was replaced: {PUBLISHED_PASSWORD_REFUSED}");
        Ok(())
    }

    /// Proxies accept a previous password too, under the name of its stand-in. `checked` is as above.
    async fn end_published_overlap(&self, leader: &Leader, checked: &mut Option<String>) -> Result<(), CallError> {
        let hash = leader.view()?.access().previous_password(ROOT)?.map(|previous| previous.password_hash);
        let Some(hash) = hash.filter(|hash| Some(hash) != checked.as_ref()) else { return Ok(()) };
        if !is_published(&self.hasher, &hash).await? {
            *checked = Some(hash);
            return Ok(());
        }
        leader.propose(EndOverlap { user: ROOT.to_owned(), only_if_due: false }).await?;
        tracing::warn!("the previous password of root was ended: {PUBLISHED_PASSWORD_REFUSED}");
        Ok(())
    }
}

pub(super) fn has_published_password(credential: &Credential) -> bool {
    credential.user == ROOT && credential.password == PUBLISHED_ROOT_PASSWORD.as_bytes()
}

pub(super) async fn is_published(hasher: &PasswordHasher, password_hash: &str) -> Result<bool, CallError> {
    hasher.verify(PUBLISHED_ROOT_PASSWORD.into(), Some(password_hash.into())).await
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
        if !self.security.refuses_published_password {
            // Returning would restart the task.
            return std::future::pending().await;
        }
        let mut checked = None;
        let mut checked_previous = None;
        loop {
            let replaced = self.replace_published(leader, &mut checked).await;
            if let Err(error) = replaced.and(self.end_published_overlap(leader, &mut checked_previous).await) {
                tracing::debug!(term = leader.term(), %error, "cannot check the password of root; retrying");
            }
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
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
