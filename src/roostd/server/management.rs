//! Puts the routes below `/management` on the HTTP listener, behind their guard.

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::response::Response;
use axum::routing::any;
use axum::{Extension, Router};
use http::StatusCode;
use http::request::Parts;
use roost_core::rpc::Proof;
use roost_core::services::Services;
use tonic::Code;
use tonic::transport::server::TcpConnectInfo;

use super::admission::{ManagementGuard, OperatorLayer};
use super::node::Node;
use crate::gateway::management::{self, Caller, Internal};

struct Shared {
    services: Arc<Services>,
    guard: ManagementGuard,
    operators: OperatorLayer,
    internal: Internal,
}

pub(super) fn router(node: &Node, internal: Internal) -> Router {
    let shared = Shared {
        services: node.services.clone(),
        guard: ManagementGuard::new(&node.services.config.get(), &node.services.keyring, &node.services.metrics),
        operators: node.operators.clone(),
        internal,
    };
    let paths = ["/management", "/management/", "/management/{*route}"];
    paths.iter().fold(Router::new(), |router, path| router.route(path, any(answer))).with_state(Arc::new(shared))
}

async fn answer(
    State(shared): State<Arc<Shared>>,
    Extension(connection): Extension<TcpConnectInfo>,
    request: Request,
) -> Response {
    let (parts, body) = request.into_parts();
    match shared.admit(&parts, connection).await {
        Ok(caller) => management::serve(&shared.services, caller, Request::from_parts(parts, body)).await,
        Err((status, reason)) => management::refusal(status, &reason),
    }
}

impl Shared {
    async fn admit(&self, request: &Parts, connection: TcpConnectInfo) -> Result<Caller, (StatusCode, String)> {
        let source = connection.remote_addr();
        let internal = self.internal.clone();
        let Some(login) = ManagementGuard::operator_login(&request.headers) else {
            let proof = self.guard.admit(request, source).map_err(|(status, reason)| (status, reason.to_owned()))?;
            return Ok(Caller { internal, connection, proof, operator: None });
        };
        match self.operators.log_in(&login, source, request.uri.path()).await {
            Ok(operator) => Ok(Caller { internal, connection, proof: Proof::Password, operator: Some(operator) }),
            Err(wrong) if wrong.code() == Code::Unauthenticated => {
                Err((StatusCode::UNAUTHORIZED, wrong.message().into()))
            }
            Err(failure) => Err((StatusCode::SERVICE_UNAVAILABLE, failure.message().into())),
        }
    }
}
