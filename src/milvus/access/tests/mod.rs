//! The fixture for the tests of RBAC RPCs and request authorization, on an in-memory Raft node.

mod calls;
mod collections;
mod guard;
mod names;
mod policy;
mod proxy_policy;
mod sweep;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use roost_cluster::leader::Leader;
use roost_cluster::leader::clock::{GuardedClock, SystemClock};
use roost_cluster::leader::tso::TsoAllocator;
use roost_cluster::proposer::Proposer;
use roost_cluster::rpc::handler::CallContext;
use roost_cluster::testing::SoloRaftNode;
use roost_config::SecurityConfig;
use roost_state_machine::error::Rejection;
use roost_state_machine::pb::milvus::*;
use roost_state_machine::state::{Command, Reply};
use tonic::Request;

use super::guard::AccessGuard;
use super::policy_cache::PolicyCache;
use super::*;

pub struct Fixture {
    pub raft: Arc<SoloRaftNode>,
    pub rbac: Arc<RbacManager>,
    pub guard: Arc<AccessGuard>,
    pub policy_cache: Arc<PolicyCache>,
    pub proposer: Arc<Proposer>,
}

/// Creates the user root with Milvus' default password.
pub async fn fixture(security: SecurityConfig) -> Fixture {
    let raft = SoloRaftNode::new();
    raft.lead(1);
    fixture_on(raft, security).await
}

pub async fn fixture_on(raft: Arc<SoloRaftNode>, security: SecurityConfig) -> Fixture {
    let clock = Arc::new(GuardedClock::new(Arc::new(SystemClock::default()), 60_000));
    clock.mark_verified(1);
    let oracle = TsoAllocator::new(raft.clone(), clock.clone(), 3000);
    let proposer = Proposer::new(raft.clone(), clock);
    let policy_cache = PolicyCache::new(raft.clone(), security.privilege_groups.clone());
    let metastore = Metastore::new(raft.clone(), proposer.clone(), oracle, Default::default())
        .with_limit(PolicyLimit::new(policy_cache.clone()));
    let hasher = PasswordHasher::new(4);
    let security = Arc::new(security);
    let rbac = RbacManager::new(metastore, hasher.clone(), security.clone(), policy_cache.clone());
    // A node may start before its cluster has any user.
    policy_cache.current().unwrap();
    let guard = AccessGuard::new(raft.clone(), policy_cache.clone(), hasher.clone(), security.clone());
    let root = RootUserTask::new(hasher, security);
    root.ensure_root(&Leader::new(proposer.clone(), 1)).await.unwrap();
    let name = "sales".to_owned();
    let limits = roost_state_machine::state::DdlLimits::default();
    let sales = roost_state_machine::state::CreateDatabase { name, properties: Vec::new(), ts: 1, limits };
    // The database already exists if this is a second node of the same cluster.
    let _ = proposer.propose_internal(1, Command::CreateDatabase(sales)).await;
    Fixture { raft, rbac, guard, policy_cache, proposer }
}

pub fn auth_enabled() -> SecurityConfig {
    SecurityConfig { authorization_enabled: true, bcrypt_cost: 4, ..SecurityConfig::default() }
}

pub fn call(principal: &str) -> Call {
    Call {
        request: None,
        principal: principal.into(),
        source: "10.0.0.1:5555".into(),
        deadline: Instant::now() + Duration::from_secs(20),
    }
}

pub fn context_as<T>(principal: &str, message: T) -> CallContext<T> {
    let mut request = Request::new(message);
    // Every call needs its own request id.
    static SEQUENCE: AtomicU64 = AtomicU64::new(1);
    let sequence = SEQUENCE.fetch_add(1, Ordering::Relaxed);
    let request_id = roost_cluster::call::RequestId { node: 9, boot: 1, sequence, acked_below: 0 };
    request.extensions_mut().insert(Call { request: Some(request_id), ..call(principal) });
    CallContext::from_request(request).unwrap()
}

pub fn context<T>(message: T) -> CallContext<T> {
    context_as("root", message)
}

pub fn encode_password(password: &str) -> String {
    BASE64_STANDARD.encode(password)
}

pub fn rejection(result: Result<(), CallError>) -> Rejection {
    match result.unwrap_err() {
        CallError::Rejected(rejection) | CallError::Committed(rejection) => rejection,
        CallError::Retry(error) => panic!("{error}"),
    }
}

impl Fixture {
    pub async fn create_user(&self, username: &str) {
        let request = CreateCredentialRequest {
            username: username.into(),
            password: encode_password("password"),
            ..Default::default()
        };
        self.rbac.create_credential(&context(request)).await.unwrap();
    }

    pub async fn create_role(&self, name: &str, users: &[&str]) {
        let entity = Some(RoleEntity { name: name.into(), description: String::new() });
        self.rbac.create_role(&context(CreateRoleRequest { entity, ..Default::default() })).await.unwrap();
        for username in users {
            let username = username.to_string();
            let role_name = name.to_owned();
            let request = OperateUserRoleRequest { username, role_name, ..Default::default() };
            self.rbac.operate_user_role(&context(request)).await.unwrap();
        }
    }

    /// Grants or revokes a privilege through the v2 API.
    pub async fn operate(
        &self,
        operation: OperatePrivilegeType,
        role: &str,
        privilege: &str,
        scope: &str,
    ) -> Result<(), CallError> {
        let (database, object) = scope.split_once('.').unwrap();
        let privilege = Some(PrivilegeEntity { name: privilege.into() });
        let request = OperatePrivilegeV2Request {
            role: Some(RoleEntity { name: role.into(), description: String::new() }),
            grantor: Some(GrantorEntity { user: None, privilege }),
            r#type: operation.into(),
            db_name: database.into(),
            collection_name: object.into(),
            ..Default::default()
        };
        self.rbac.operate_privilege_v2(&context(request)).await
    }

    pub async fn grant(&self, role: &str, privilege: &str, scope: &str) {
        self.operate(OperatePrivilegeType::Grant, role, privilege, scope).await.unwrap();
    }
}
