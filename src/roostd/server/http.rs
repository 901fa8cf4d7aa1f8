//! HTTP monitoring endpoints: `/metrics`, and the probes that Milvus and Kubernetes expect. The client port serves the
//! probes too, along with etcd's HTTP endpoints. `management` adds its own routes to the HTTP listener.

use std::convert::identity;
use std::net::SocketAddr;
use std::sync::Arc;

use axum::Router;
use axum::extract::{Query, State};
use axum::http::request::Parts;
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use roost_milvus::inspect::readiness::NodeHealth;
use roost_platform::process::metrics::Metrics;
use serde_json::json;
use tonic::transport::server::TcpConnectInfo;

use super::admission::{ManagementGuard, OperatorLayer};
use super::exposition;
use super::node::ServerNode;
use crate::etcd::access::EtcdGuard;
use crate::etcd::{CLUSTER_VERSION, VERSION};

const METRICS_PATH: &str = "/metrics";

#[derive(Clone)]
struct ScrapeState {
    metrics: Arc<Metrics>,
    /// Set if users are checked. The names of their databases and collections then need a login.
    operators: Option<OperatorLayer>,
}

/// Returns the routes that need no authentication.
pub(super) fn router(node: &ServerNode) -> Router {
    let operators = node.services.security.authorization_enabled.then(|| node.operators.clone());
    let state = ScrapeState { metrics: node.services.metrics.clone(), operators };
    probes(node.services.health.clone()).merge(Router::new().route(METRICS_PATH, get(scrape)).with_state(state))
}

async fn scrape(State(state): State<ScrapeState>, request: Parts) -> Response {
    let source = request.extensions.get::<TcpConnectInfo>().and_then(TcpConnectInfo::remote_addr);
    let shows_names = state.may_see_names(source, &request.headers).await;
    render_metrics(&state.metrics, &request.headers, if shows_names { identity } else { exposition::hide_names })
}

impl ScrapeState {
    async fn may_see_names(&self, source: Option<SocketAddr>, headers: &HeaderMap) -> bool {
        let is_local = source.is_some_and(|source| source.ip().to_canonical().is_loopback());
        let Some(operators) = self.operators.as_ref().filter(|_| !is_local) else { return true };
        let Some(login) = ManagementGuard::operator_login(headers) else { return false };
        operators.log_in(&login, source, METRICS_PATH).await.is_ok()
    }
}

fn probes(health: Arc<NodeHealth>) -> Router {
    Router::new()
        // The process answers, so a restart would not help.
        .route("/livez", get(|| async { "OK" }))
        .route("/readyz", get(readiness))
        .route("/healthz", get(readiness))
        .with_state(health)
}

/// Returns the client port's HTTP routes: the probes and, if the etcd API is enabled, etcd's `/version` and `/metrics`.
/// Metrics require the same token as the etcd API.
pub fn client_router(health: Arc<NodeHealth>, metrics: Arc<Metrics>, etcd: Option<EtcdGuard>) -> Router {
    let routes = probes(health.clone()).merge(Router::new().route("/health", get(etcd_health)).with_state(health));
    let Some(guard) = etcd else { return routes };
    let version = json!({ "etcdserver": VERSION, "etcdcluster": CLUSTER_VERSION }).to_string();
    let guarded_metrics = async move |headers: HeaderMap| match guard.admit(&headers) {
        Ok(_) => render_metrics(&metrics, &headers, identity),
        Err(error) => (StatusCode::UNAUTHORIZED, format!("{error}\n")).into_response(),
    };
    routes
        .route("/version", get(async move || ([(header::CONTENT_TYPE, "application/json")], version)))
        .route(METRICS_PATH, get(guarded_metrics))
}

/// Serves etcd's `/health`. Reports the first alarm that the caller does not exclude, or else the node's readiness.
/// `serializable=true` skips the readiness check.
async fn etcd_health(State(health): State<Arc<NodeHealth>>, Query(params): Query<Vec<(String, String)>>) -> Response {
    let has = |name: &str, value: &str| params.iter().any(|(key, actual)| key == name && actual == value);
    let mut kinds = health.etcd_alarms().into_iter().map(|alarm| alarm.kind.to_string());
    let reason = match kinds.find(|kind| !has("exclude", kind)) {
        Some(kind) => Some(format!("ALARM {kind}")),
        None if has("serializable", "true") => None,
        None => Some(health.not_ready_reasons().join("; ")).filter(|reasons| !reasons.is_empty()),
    };
    let code = if reason.is_none() { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    let body = json!({ "health": reason.is_none().to_string(), "reason": reason.unwrap_or_default() });
    (code, [(header::CONTENT_TYPE, "application/json")], body.to_string()).into_response()
}

async fn readiness(State(health): State<Arc<NodeHealth>>) -> Response {
    let reasons = health.not_ready_reasons();
    if reasons.is_empty() {
        return "OK".into_response();
    }
    (StatusCode::SERVICE_UNAVAILABLE, reasons.join("\n")).into_response()
}

fn render_metrics(metrics: &Metrics, headers: &HeaderMap, filter: fn(String) -> String) -> Response {
    let accept = headers.get(header::ACCEPT).and_then(|accept| accept.to_str().ok()).unwrap_or_default();
    match metrics.encode().map(|text| exposition::negotiate(accept, filter(text))) {
        Ok((format, text)) => ([(header::CONTENT_TYPE, format), (header::VARY, "Accept")], text).into_response(),
        Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()).into_response(),
    }
}
