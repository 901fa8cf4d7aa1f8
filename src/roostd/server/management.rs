//! Mounts the `/management` routes on the HTTP listener and authenticates their callers.

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::response::Response;
use axum::routing::any;
use axum::{Extension, Router};
use http::StatusCode;
use http::request::Parts;
use roost_core::rpc::AuthProof;
use roost_core::services::NodeServices;
use tonic::Code;
use tonic::transport::server::TcpConnectInfo;

use super::admission::{ManagementGuard, OperatorLayer};
use super::node::ServerNode;
use crate::gateway::management::{self, InternalService, ManagementCaller};

struct RouterState {
    services: Arc<NodeServices>,
    guard: ManagementGuard,
    operators: OperatorLayer,
    internal: InternalService,
}

pub(super) fn router(node: &ServerNode, internal: InternalService) -> Router {
    let state = RouterState {
        services: node.services.clone(),
        guard: ManagementGuard::new(&node.services.config.get(), &node.services.keyring, &node.services.metrics),
        operators: node.operators.clone(),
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
        match self.operators.log_in(&login, source, request.uri.path()).await {
            Ok(operator) => {
                Ok(ManagementCaller { internal, connection, proof: AuthProof::Password, operator: Some(operator) })
            }
            Err(error) if error.code() == Code::Unauthenticated => {
                Err((StatusCode::UNAUTHORIZED, error.message().into()))
            }
            Err(failure) => Err((StatusCode::SERVICE_UNAVAILABLE, failure.message().into())),
        }
    }
}
