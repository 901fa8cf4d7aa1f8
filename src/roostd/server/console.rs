//! Mounts the web console on the HTTP listener.

use std::sync::Arc;

use axum::extract::Request;
use axum::routing::any;
use axum::{Extension, Router};
use roost_console::{Console, PATH};
use tonic::body::Body;

use super::ingress::DenialLog;
use super::node::ServerNode;
use crate::gateway::management::InternalService;

pub(super) fn router(node: &ServerNode, internal: InternalService) -> Router {
    let config = node.services.config.get();
    let denials = DenialLog::new(&node.services.metrics, "http");
    let console = Arc::new(Console::new(roost_console::ConsoleDeps {
        id: node.services.raft.node_id(),
        internal,
        operators: node.operators.guard(),
        secret: config.cluster.secret.is_some().then(|| node.services.keyring.cluster.clone()),
        is_open_on_loopback: !config.internal_needs_secret(),
        on_denied: Box::new(move |user, source, path, error| denials.record_status(user, source, path, error)),
    }));
    let handler = any(async move |Extension(connection), request: Request| {
        console.handle(request.map(Body::new), connection).await
    });
    let paths = [PATH.to_owned(), format!("{PATH}/"), format!("{PATH}/{{*rest}}")];
    paths.iter().fold(Router::new(), |router, path| router.route(path, handler.clone()))
}
