//! Puts the routes below `/management` on the HTTP listener, behind their guard.

use std::sync::Arc;

use axum::Router;
use axum::extract::connect_info::Connected;
use axum::extract::{ConnectInfo, Request, State};
use axum::response::Response;
use axum::routing::any;
use axum::serve::IncomingStream;
use roost_core::services::Services;
use tonic::service::Routes;
use tonic::transport::server::{Connected as _, TcpConnectInfo};
use tower::Layer;

use super::admission::ManagementGuard;
use super::ingress::{IngressLayer, Side};
use super::listener::AxumListener;
use super::node::Node;
use crate::management::{self, Caller, Internal};

/// The two ends of a connection to the HTTP listener.
#[derive(Clone)]
pub(super) struct Ends(TcpConnectInfo);

impl Connected<IncomingStream<'_, AxumListener>> for Ends {
    fn connect_info(stream: IncomingStream<'_, AxumListener>) -> Self {
        Ends(stream.io().connect_info())
    }
}

struct Shared {
    services: Arc<Services>,
    guard: ManagementGuard,
    internal: Internal,
}

/// `internal` has the services of the internal listener. The router must be served with [`Ends`].
pub(super) fn router(node: &Node, internal: Routes) -> Router {
    let ingress = IngressLayer { ingress: node.ingress.clone(), side: Side::Internal };
    let shared = Shared {
        services: node.services.clone(),
        guard: ManagementGuard::new(&node.services.config.get(), &node.services.keyring),
        internal: Internal::new(ingress.layer(internal.prepare())),
    };
    let paths = ["/management", "/management/", "/management/{*route}"];
    paths.iter().fold(Router::new(), |router, path| router.route(path, any(answer))).with_state(Arc::new(shared))
}

async fn answer(State(shared): State<Arc<Shared>>, ConnectInfo(ends): ConnectInfo<Ends>, request: Request) -> Response {
    let Ends(connection) = ends;
    let (parts, body) = request.into_parts();
    let proof = match shared.guard.admit(&parts, connection.remote_addr()) {
        Ok(proof) => proof,
        Err((status, reason)) => return management::refusal(status, reason),
    };
    let caller = Caller { internal: shared.internal.clone(), connection, proof };
    management::serve(&shared.services, caller, Request::from_parts(parts, body)).await
}
