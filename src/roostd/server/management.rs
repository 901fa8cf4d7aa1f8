//! Mounts the `/management` routes on the HTTP listener and authenticates their callers.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Instant;

use axum::extract::{Request, State};
use axum::response::Response;
use axum::routing::any;
use axum::{Extension, Router};
use http::StatusCode;
use http::request::Parts;
use roost_cluster::call::Call;
use roost_cluster::rpc::AuthProof;
use roost_milvus::access::{AccessGuard, AuthenticatedOperator, Credential};
use roost_milvus::services::NodeServices;
use roost_state_machine::limits;
use roost_state_machine::state::access::ROOT;
use tonic::transport::server::TcpConnectInfo;
use tonic::{Code, Status};

use super::admission::{ManagementGuard, OperatorLayer};
use super::node::{ServerNode, build_access_guard};
use crate::gateway::management::{self, InternalService, ManagementCaller};

struct RouterState {
    services: Arc<NodeServices>,
    guard: ManagementGuard,
    operators: OperatorLayer,
    /// Set if the password of Milvus' root opens the routes.
    users: Option<Arc<AccessGuard>>,
    internal: InternalService,
}

pub(super) fn router(node: &ServerNode, internal: InternalService) -> Router {
    let state = RouterState {
        services: node.services.clone(),
        guard: ManagementGuard::new(&node.services.config.get(), &node.services.keyring, &node.services.metrics),
        operators: node.operators.clone(),
        users: node.services.security.admin_auth_enabled.then(|| build_access_guard(&node.services)),
        internal,
    };
    let paths = ["/management", "/management/", "/management/{*route}"];
    paths.iter().fold(Router::new(), |router, path| router.route(path, any(handle))).with_state(Arc::new(state))
}

async fn handle(
    State(state): State<Arc<RouterState>>,
    Extension(connection): Extension<TcpConnectInfo>,
    request: Request,
) -> Response {
    let (parts, body) = request.into_parts();
    match state.admit(&parts, connection).await {
        Ok(caller) => management::serve(&state.services, caller, Request::from_parts(parts, body)).await,
        Err((status, reason)) => management::error_response(status, &reason),
    }
}

impl RouterState {
    async fn admit(
        &self,
        request: &Parts,
        connection: TcpConnectInfo,
    ) -> Result<ManagementCaller, (StatusCode, String)> {
        let source = connection.remote_addr();
        let internal = self.internal.clone();
        let Some(login) = ManagementGuard::operator_login(&request.headers) else {
            let proof = self.guard.admit(request, source).map_err(|(status, reason)| (status, reason.to_owned()))?;
            return Ok(ManagementCaller { internal, connection, proof, operator: None });
        };
        match self.log_in(login, source, request.uri.path()).await {
            Ok(operator) => Ok(ManagementCaller { internal, connection, proof: AuthProof::Password, operator }),
            Err(error) if error.code() == Code::Unauthenticated => {
                Err((StatusCode::UNAUTHORIZED, error.message().into()))
            }
            Err(failure) => Err((StatusCode::SERVICE_UNAVAILABLE, failure.message().into())),
        }
    }

    /// Returns no operator for Milvus' root, whom no role limits.
    async fn log_in(
        &self,
        login: Credential,
        source: Option<SocketAddr>,
        path: &str,
    ) -> Result<Option<AuthenticatedOperator>, Status> {
        let Some(users) = self.users.as_ref().filter(|_| login.user == ROOT) else {
            return self.operators.log_in(&login, source, path).await.map(Some);
        };
        let call = Call {
            request: None,
            principal: ROOT.to_owned(),
            source: source.map(|source| source.to_string()).unwrap_or_default(),
            deadline: Instant::now() + limits::CALL_TIMEOUT_DEFAULT,
        };
        // Another node may have just changed the password.
        let barrier = self.services.raft.read_barrier(call.deadline).await;
        barrier.map_err(|error| Status::unavailable(error.to_string()))?;
        let caller = users.log_in(login, &call).await;
        caller.map(|_| None).inspect_err(|error| self.guard.record_failed_login(ROOT, source, path, error))
    }
}
