//! HTTP monitoring endpoints: `/metrics`, and the probes that Milvus and Kubernetes expect. The client port serves the
//! probes too, along with etcd's HTTP endpoints. `management` adds its own routes to the HTTP listener.

use std::sync::Arc;

use axum::Router;
use axum::extract::{Query, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use roost_core::inspect::readiness::NodeHealth;
use roost_core::process::metrics::Metrics;
use serde_json::json;

use super::exposition;
use crate::etcd::access::EtcdGuard;
use crate::etcd::{CLUSTER_VERSION, VERSION};

/// Returns the routes that need no authentication.
pub fn router(health: Arc<NodeHealth>, metrics: Arc<Metrics>) -> Router {
    probes(health).route("/metrics", get(async move |headers: HeaderMap| render_metrics(&metrics, &headers)))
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
        Ok(_) => render_metrics(&metrics, &headers),
        Err(error) => (StatusCode::UNAUTHORIZED, format!("{error}\n")).into_response(),
    };
    routes
        .route("/version", get(async move || ([(header::CONTENT_TYPE, "application/json")], version)))
        .route("/metrics", get(guarded_metrics))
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

fn render_metrics(metrics: &Metrics, headers: &HeaderMap) -> Response {
    let accept = headers.get(header::ACCEPT).and_then(|accept| accept.to_str().ok()).unwrap_or_default();
    match metrics.encode().map(|text| exposition::negotiate(accept, text)) {
        Ok((format, text)) => ([(header::CONTENT_TYPE, format), (header::VARY, "Accept")], text).into_response(),
        Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()).into_response(),
    }
}
