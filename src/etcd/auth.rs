//! etcd's Auth service. It exchanges a valid password for a token, and reports a single root account. Accounts are not
//! stored in the key space, so all account changes are rejected.

use roost_cluster::method_table::{ApiKind, MethodSpec, MethodTable};
use roost_state_machine::pb::etcd::api::auth_server::Auth;
use roost_state_machine::pb::etcd::api::*;
use tonic::{Request, Response, Status};

use super::EtcdKeyspace;
use super::access::EtcdGuard;
use super::error::{ROLE_NOT_FOUND, RpcResult, USER_NOT_FOUND};

/// The only user and the only role.
const ROOT: &str = "root";

#[derive(Clone)]
pub struct AuthService {
    keyspace: EtcdKeyspace,
    guard: EtcdGuard,
}

impl AuthService {
    pub fn new(keyspace: EtcdKeyspace, guard: EtcdGuard) -> Self {
        AuthService { keyspace, guard }
    }

    fn header(&self) -> Result<Option<ResponseHeader>, Status> {
        self.keyspace.header().map(Some)
    }

    /// Rejects an account change. An unauthenticated caller gets the authentication error instead.
    fn reject_change<Q, A>(&self, request: &Request<Q>) -> RpcResult<A> {
        self.guard.check(request.metadata())?;
        Err(Status::failed_precondition(
            "etcdserver: Roost keeps no users and roles of etcd: access is set by its configuration \
             (etcd.enabled, listen.client, cluster.secret)",
        ))
    }

    pub const METHODS: MethodTable = MethodTable {
        service: "etcdserverpb.Auth",
        api: ApiKind::Etcd,
        methods: &[
            MethodSpec::local("AuthEnable"),
            MethodSpec::local("AuthDisable"),
            MethodSpec::local("AuthStatus").unaudited(),
            MethodSpec::local("Authenticate").unaudited(),
            MethodSpec::local("UserAdd"),
            MethodSpec::local("UserGet").unaudited(),
            MethodSpec::local("UserList").unaudited(),
            MethodSpec::local("UserDelete"),
            MethodSpec::local("UserChangePassword"),
            MethodSpec::local("UserGrantRole"),
            MethodSpec::local("UserRevokeRole"),
            MethodSpec::local("RoleAdd"),
            MethodSpec::local("RoleGet").unaudited(),
            MethodSpec::local("RoleList").unaudited(),
            MethodSpec::local("RoleDelete"),
            MethodSpec::local("RoleGrantPermission"),
            MethodSpec::local("RoleRevokePermission"),
        ],
    };
}

#[tonic::async_trait]
impl Auth for AuthService {
    async fn authenticate(&self, request: Request<AuthenticateRequest>) -> RpcResult<AuthenticateResponse> {
        let token = self.guard.authenticate(&request.get_ref().password)?;
        Ok(Response::new(AuthenticateResponse { header: self.header()?, token }))
    }

    async fn auth_status(&self, _: Request<AuthStatusRequest>) -> RpcResult<AuthStatusResponse> {
        let enabled = !self.guard.is_open();
        Ok(Response::new(AuthStatusResponse { header: self.header()?, enabled, auth_revision: 1 }))
    }

    async fn user_list(&self, request: Request<AuthUserListRequest>) -> RpcResult<AuthUserListResponse> {
        self.guard.check(request.metadata())?;
        Ok(Response::new(AuthUserListResponse { header: self.header()?, users: vec![ROOT.to_owned()] }))
    }

    async fn user_get(&self, request: Request<AuthUserGetRequest>) -> RpcResult<AuthUserGetResponse> {
        self.guard.check(request.metadata())?;
        if request.get_ref().name == ROOT {
            Ok(Response::new(AuthUserGetResponse { header: self.header()?, roles: vec![ROOT.to_owned()] }))
        } else {
            Err(USER_NOT_FOUND.into())
        }
    }

    async fn role_list(&self, request: Request<AuthRoleListRequest>) -> RpcResult<AuthRoleListResponse> {
        self.guard.check(request.metadata())?;
        Ok(Response::new(AuthRoleListResponse { header: self.header()?, roles: vec![ROOT.to_owned()] }))
    }

    /// Returns root's role. As in etcd, it lists no permissions, because it has all of them.
    async fn role_get(&self, request: Request<AuthRoleGetRequest>) -> RpcResult<AuthRoleGetResponse> {
        self.guard.check(request.metadata())?;
        if request.get_ref().role == ROOT {
            Ok(Response::new(AuthRoleGetResponse { header: self.header()?, perm: Vec::new() }))
        } else {
            Err(ROLE_NOT_FOUND.into())
        }
    }

    async fn auth_enable(&self, request: Request<AuthEnableRequest>) -> RpcResult<AuthEnableResponse> {
        self.reject_change(&request)
    }

    async fn auth_disable(&self, request: Request<AuthDisableRequest>) -> RpcResult<AuthDisableResponse> {
        self.reject_change(&request)
    }

    async fn user_add(&self, request: Request<AuthUserAddRequest>) -> RpcResult<AuthUserAddResponse> {
        self.reject_change(&request)
    }

    async fn user_delete(&self, request: Request<AuthUserDeleteRequest>) -> RpcResult<AuthUserDeleteResponse> {
        self.reject_change(&request)
    }

    async fn user_change_password(
        &self,
        request: Request<AuthUserChangePasswordRequest>,
    ) -> RpcResult<AuthUserChangePasswordResponse> {
        self.reject_change(&request)
    }

    async fn user_grant_role(
        &self,
        request: Request<AuthUserGrantRoleRequest>,
    ) -> RpcResult<AuthUserGrantRoleResponse> {
        self.reject_change(&request)
    }

    async fn user_revoke_role(
        &self,
        request: Request<AuthUserRevokeRoleRequest>,
    ) -> RpcResult<AuthUserRevokeRoleResponse> {
        self.reject_change(&request)
    }

    async fn role_add(&self, request: Request<AuthRoleAddRequest>) -> RpcResult<AuthRoleAddResponse> {
        self.reject_change(&request)
    }

    async fn role_delete(&self, request: Request<AuthRoleDeleteRequest>) -> RpcResult<AuthRoleDeleteResponse> {
        self.reject_change(&request)
    }

    async fn role_grant_permission(
        &self,
        request: Request<AuthRoleGrantPermissionRequest>,
    ) -> RpcResult<AuthRoleGrantPermissionResponse> {
        self.reject_change(&request)
    }

    async fn role_revoke_permission(
        &self,
        request: Request<AuthRoleRevokePermissionRequest>,
    ) -> RpcResult<AuthRoleRevokePermissionResponse> {
        self.reject_change(&request)
    }
}
