//! Puts the routes below `/management` on the HTTP listener, behind their guard.

use std::sync::Arc;

use axum::Router;
use axum::extract::connect_info::Connected;
use axum::extract::{ConnectInfo, Request, State};
use axum::response::Response;
use axum::routing::any;
use axum::serve::IncomingStream;
use http::StatusCode;
use http::request::Parts;
use roost_core::rpc::Proof;
use roost_core::services::Services;
use tonic::Code;
use tonic::transport::server::{Connected as _, TcpConnectInfo};

use super::admission::{ManagementGuard, OperatorLayer};
use super::listener::AxumListener;
use super::node::Node;
use crate::gateway::management::{self, Caller, Internal};

/// The two ends of a connection to the HTTP listener.
#[derive(Clone)]
pub(super) struct Ends(pub(super) TcpConnectInfo);

impl Connected<IncomingStream<'_, AxumListener>> for Ends {
    fn connect_info(stream: IncomingStream<'_, AxumListener>) -> Self {
        Ends(stream.io().connect_info())
    }
}

struct Shared {
    services: Arc<Services>,
    guard: ManagementGuard,
    operators: OperatorLayer,
    internal: Internal,
}

/// The router must be served with [`Ends`].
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

async fn answer(State(shared): State<Arc<Shared>>, ConnectInfo(ends): ConnectInfo<Ends>, request: Request) -> Response {
    let Ends(connection) = ends;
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
