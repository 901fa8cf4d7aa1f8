//! The Auth service: tokens for callers that have the cluster's secret, and the only account. Accounts are not stored
//! in the key space, so every change of them is rejected.

use roost_core::cluster::method_table::{Api, MethodTable, Row};
use roost_core::pb::etcd::api::auth_server::Auth;
use roost_core::pb::etcd::api::*;
use tonic::{Request, Response, Status};

use super::Keyspace;
use super::access::Guard;
use super::error::{ROLE_NOT_FOUND, USER_NOT_FOUND};

/// The only user and the only role.
const ROOT: &str = "root";

type Answer<T> = Result<Response<T>, Status>;

/// Implements etcd's Auth service.
#[derive(Clone)]
pub struct AuthService {
    keyspace: Keyspace,
    guard: Guard,
}

impl AuthService {
    pub fn new(keyspace: Keyspace, guard: Guard) -> Self {
        AuthService { keyspace, guard }
    }

    fn header(&self) -> Result<Option<ResponseHeader>, Status> {
        self.keyspace.header().map(Some)
    }

    /// Rejects a change of accounts. A caller without a token only receives the error for the missing token.
    fn fixed<Q, A>(&self, request: &Request<Q>) -> Answer<A> {
        self.guard.check(request.metadata())?;
        Err(Status::failed_precondition(
            "etcdserver: Roost keeps no users and roles of etcd: access is set by its configuration \
             (etcd.enabled, listen.client, cluster.secret)",
        ))
    }
}

impl AuthService {
    pub const METHODS: MethodTable = MethodTable {
        service: "etcdserverpb.Auth",
        api: Api::Etcd,
        rows: &[
            Row::here("AuthEnable"),
            Row::here("AuthDisable"),
            Row::here("AuthStatus").unaudited(),
            Row::here("Authenticate").unaudited(),
            Row::here("UserAdd"),
            Row::here("UserGet").unaudited(),
            Row::here("UserList").unaudited(),
            Row::here("UserDelete"),
            Row::here("UserChangePassword"),
            Row::here("UserGrantRole"),
            Row::here("UserRevokeRole"),
            Row::here("RoleAdd"),
            Row::here("RoleGet").unaudited(),
            Row::here("RoleList").unaudited(),
            Row::here("RoleDelete"),
            Row::here("RoleGrantPermission"),
            Row::here("RoleRevokePermission"),
        ],
    };
}

#[tonic::async_trait]
impl Auth for AuthService {
    async fn authenticate(&self, request: Request<AuthenticateRequest>) -> Answer<AuthenticateResponse> {
        let token = self.guard.authenticate(&request.get_ref().password)?;
        Ok(Response::new(AuthenticateResponse { header: self.header()?, token }))
    }

    async fn auth_status(&self, _: Request<AuthStatusRequest>) -> Answer<AuthStatusResponse> {
        let enabled = !self.guard.is_open();
        Ok(Response::new(AuthStatusResponse { header: self.header()?, enabled, auth_revision: 1 }))
    }

    async fn user_list(&self, request: Request<AuthUserListRequest>) -> Answer<AuthUserListResponse> {
        self.guard.check(request.metadata())?;
        Ok(Response::new(AuthUserListResponse { header: self.header()?, users: vec![ROOT.to_owned()] }))
    }

    async fn user_get(&self, request: Request<AuthUserGetRequest>) -> Answer<AuthUserGetResponse> {
        self.guard.check(request.metadata())?;
        match request.get_ref().name == ROOT {
            true => Ok(Response::new(AuthUserGetResponse { header: self.header()?, roles: vec![ROOT.to_owned()] })),
            false => Err(USER_NOT_FOUND.into()),
        }
    }

    async fn role_list(&self, request: Request<AuthRoleListRequest>) -> Answer<AuthRoleListResponse> {
        self.guard.check(request.metadata())?;
        Ok(Response::new(AuthRoleListResponse { header: self.header()?, roles: vec![ROOT.to_owned()] }))
    }

    /// Returns root's role. As in etcd, it lists no permissions, because it has all of them.
    async fn role_get(&self, request: Request<AuthRoleGetRequest>) -> Answer<AuthRoleGetResponse> {
        self.guard.check(request.metadata())?;
        match request.get_ref().role == ROOT {
            true => Ok(Response::new(AuthRoleGetResponse { header: self.header()?, perm: Vec::new() })),
            false => Err(ROLE_NOT_FOUND.into()),
        }
    }

    async fn auth_enable(&self, request: Request<AuthEnableRequest>) -> Answer<AuthEnableResponse> {
        self.fixed(&request)
    }

    async fn auth_disable(&self, request: Request<AuthDisableRequest>) -> Answer<AuthDisableResponse> {
        self.fixed(&request)
    }

    async fn user_add(&self, request: Request<AuthUserAddRequest>) -> Answer<AuthUserAddResponse> {
        self.fixed(&request)
    }

    async fn user_delete(&self, request: Request<AuthUserDeleteRequest>) -> Answer<AuthUserDeleteResponse> {
        self.fixed(&request)
    }

    async fn user_change_password(
        &self,
        request: Request<AuthUserChangePasswordRequest>,
    ) -> Answer<AuthUserChangePasswordResponse> {
        self.fixed(&request)
    }

    async fn user_grant_role(&self, request: Request<AuthUserGrantRoleRequest>) -> Answer<AuthUserGrantRoleResponse> {
        self.fixed(&request)
    }

    async fn user_revoke_role(
        &self,
        request: Request<AuthUserRevokeRoleRequest>,
    ) -> Answer<AuthUserRevokeRoleResponse> {
        self.fixed(&request)
    }

    async fn role_add(&self, request: Request<AuthRoleAddRequest>) -> Answer<AuthRoleAddResponse> {
        self.fixed(&request)
    }

    async fn role_delete(&self, request: Request<AuthRoleDeleteRequest>) -> Answer<AuthRoleDeleteResponse> {
        self.fixed(&request)
    }

    async fn role_grant_permission(
        &self,
        request: Request<AuthRoleGrantPermissionRequest>,
    ) -> Answer<AuthRoleGrantPermissionResponse> {
        self.fixed(&request)
    }

    async fn role_revoke_permission(
        &self,
        request: Request<AuthRoleRevokePermissionRequest>,
    ) -> Answer<AuthRoleRevokePermissionResponse> {
        self.fixed(&request)
    }
}
