//! Puts the web console on the HTTP listener.

use std::sync::Arc;

use axum::extract::Request;
use axum::routing::any;
use axum::{Extension, Router};
use roost_console::{Console, PATH};
use tonic::body::Body;

use super::ingress::Denials;
use super::node::Node;
use crate::gateway::management::Internal;

pub(super) fn router(node: &Node, internal: Internal) -> Router {
    let (config, denials) = (node.services.config.get(), Denials::new(&node.services.metrics, "http"));
    let console = Arc::new(Console::new(roost_console::Node {
        id: node.services.replica.node_id(),
        internal,
        operators: node.operators.guard(),
        secret: config.cluster.secret.is_some().then(|| node.services.keyring.cluster.clone()),
        is_open_on_loopback: !config.internal_needs_secret(),
        denied: Box::new(move |user, source, path, refusal| denials.record_status(user, source, path, refusal)),
    }));
    let answer = any(async move |Extension(connection), request: Request| {
        console.answer(request.map(Body::new), connection).await
    });
    let paths = [PATH.to_owned(), format!("{PATH}/"), format!("{PATH}/{{*rest}}")];
    paths.iter().fold(Router::new(), |router, path| router.route(path, answer.clone()))
}
