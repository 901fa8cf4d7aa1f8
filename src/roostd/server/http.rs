//! The HTTP listener, for monitoring: `/metrics`, and probes under the names that Milvus and Kubernetes use. Probes are
//! at the client port too, with what etcd has there. `management` adds its routes to the listener.

use std::sync::Arc;

use axum::Router;
use axum::extract::{Query, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use roost_core::admin::readiness::Health;
use roost_core::process::metrics::Metrics;
use serde_json::json;

use super::exposition;
use crate::etcd::access::Guard;
use crate::etcd::{CLUSTER_VERSION, VERSION};

/// Returns a router with the paths that are open to all.
pub fn router(health: Arc<Health>, metrics: Arc<Metrics>) -> Router {
    probes(health).route("/metrics", get(async move |headers: HeaderMap| print(&metrics, &headers)))
}

fn probes(health: Arc<Health>) -> Router {
    Router::new()
        // The process answers, so a restart would not help.
        .route("/livez", get(|| async { "OK" }))
        .route("/readyz", get(ready))
        .route("/healthz", get(ready))
        .with_state(health)
}

/// Returns a router with what the client port serves by HTTP beside etcd's API: probes, and with that API etcd's other
/// paths. Metrics require the token that the API requires.
pub fn for_clients(health: Arc<Health>, metrics: Arc<Metrics>, etcd: Option<Guard>) -> Router {
    let routes = probes(health.clone()).merge(Router::new().route("/health", get(health_of_etcd)).with_state(health));
    let Some(guard) = etcd else { return routes };
    let version = json!({ "etcdserver": VERSION, "etcdcluster": CLUSTER_VERSION }).to_string();
    let guarded = async move |headers: HeaderMap| match guard.admit(&headers) {
        Ok(_) => print(&metrics, &headers),
        Err(refusal) => (StatusCode::UNAUTHORIZED, format!("{refusal}\n")).into_response(),
    };
    routes
        .route("/version", get(async move || ([(header::CONTENT_TYPE, "application/json")], version)))
        .route("/metrics", get(guarded))
}

/// Answers etcd's `/health`: with the first alarm that the caller does not exclude, else with the state of the quorum.
/// A caller may ask for this node alone.
async fn health_of_etcd(State(health): State<Arc<Health>>, Query(asked): Query<Vec<(String, String)>>) -> Response {
    let has = |name: &str, value: &str| asked.iter().any(|(key, given)| key == name && given == value);
    let mut kinds = health.etcd_alarms().into_iter().map(|alarm| alarm.kind.to_string());
    let reason = match kinds.find(|kind| !has("exclude", kind)) {
        Some(kind) => Some(format!("ALARM {kind}")),
        None if has("serializable", "true") => None,
        None => Some(health.not_ready().join("; ")).filter(|reasons| !reasons.is_empty()),
    };
    let code = if reason.is_none() { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    let verdict = json!({ "health": reason.is_none().to_string(), "reason": reason.unwrap_or_default() });
    (code, [(header::CONTENT_TYPE, "application/json")], verdict.to_string()).into_response()
}

async fn ready(State(health): State<Arc<Health>>) -> Response {
    let reasons = health.not_ready();
    if reasons.is_empty() {
        return "OK".into_response();
    }
    (StatusCode::SERVICE_UNAVAILABLE, reasons.join("\n")).into_response()
}

fn print(metrics: &Metrics, headers: &HeaderMap) -> Response {
    let accept = headers.get(header::ACCEPT).and_then(|accept| accept.to_str().ok()).unwrap_or_default();
    match metrics.text().map(|text| exposition::negotiate(accept, text)) {
        Ok((format, text)) => ([(header::CONTENT_TYPE, format), (header::VARY, "Accept")], text).into_response(),
        Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()).into_response(),
    }
}
