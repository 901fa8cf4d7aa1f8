//! The services of each listener, with their message limits.

use std::sync::{Arc, LazyLock};
use std::time::Duration;

use roost_cluster::method_table::ApiKind;
use roost_cluster::rpc::Middleware;
use roost_cluster::rpc::component::limited;
use roost_platform::process::backoff::sleep_until_change;
use roost_rootcoord::ListingLayer;
use roost_state_machine::limits;
use roost_state_machine::pb::DOCUMENTED_DESCRIPTOR_SET;
use roost_state_machine::pb::milvus::milvus_service_server::MilvusServiceServer;
use roost_state_machine::pb::relay::relay_server::RelayServer;
use tokio::task::JoinHandle;
use tonic::service::Routes;
use tonic_health::pb::health_server::{Health as HealthApi, HealthServer};
use tonic_reflection::server::Error as ReflectionError;
use tower::ServiceExt;

use super::node::ServerNode;
use crate::server::http;

/// Refresh interval of the gRPC health status. Leadership changes also trigger a refresh.
const HEALTH_INTERVAL: Duration = Duration::from_millis(500);
/// A node without a quorum turns callers away, so it must notice a recovery quickly.
const RECOVERY_INTERVAL: Duration = Duration::from_millis(50);

const HEALTH: &str = "grpc.health.v1.Health";
/// The current version, and the older one that many tools still use.
const REFLECTION: [&str; 2] = ["grpc.reflection.v1.ServerReflection", "grpc.reflection.v1alpha.ServerReflection"];

pub(super) fn client(node: &ServerNode, health: HealthServer<impl HealthApi>) -> Routes {
    let milvus = limited!(MilvusServiceServer<_>, node.gateway.clone());
    let mut routes = Routes::new(ListingLayer(Arc::new(node.gateway.clone())).wrap(milvus)).add_service(health);
    let guard = node.etcd.api.as_ref().map(|etcd| etcd.guard().clone());
    let router = routes.axum_router_mut();
    *router = std::mem::take(router).merge(http::client_router(
        node.services.health.clone(),
        node.services.metrics.clone(),
        guard,
    ));
    if let Some(etcd) = &node.etcd.api {
        routes = etcd.add_to(routes);
    }
    with_reflection(routes, node.service_names(&[ApiKind::Milvus, ApiKind::Etcd]))
}

pub(super) fn internal(node: &ServerNode, health: HealthServer<impl HealthApi>) -> Routes {
    let routes = node.components.iter().fold(Routes::new(health), |routes, component| component.add_routes(routes));
    with_reflection(routes, node.service_names(&[ApiKind::Internal]))
}

/// Returns Raft's services and all services whose calls may be forwarded.
pub(super) fn peer(node: &ServerNode, raft: Routes) -> Routes {
    let relay = RelayServer::new(node.services.relay.service())
        .max_decoding_message_size(limits::RELAY_MESSAGE_BYTES_MAX)
        .max_encoding_message_size(limits::RELAY_MESSAGE_BYTES_MAX);
    let routes = raft.add_service(relay).add_service(limited!(MilvusServiceServer<_>, node.gateway.clone()));
    node.components.iter().fold(routes, |routes, component| component.add_routes(routes))
}

/// Adds gRPC reflection. It is built on first use, because that takes as much CPU as the rest of the startup.
fn with_reflection(routes: Routes, names: Vec<&'static str>) -> Routes {
    let lazy = Arc::new(LazyLock::new(move || {
        build_reflection(&names)
            .inspect_err(|error| tracing::error!(%error, "cannot serve reflection"))
            .unwrap_or_default()
    }));
    let service = tower::service_fn(move |request: axum::extract::Request| {
        let lazy = lazy.clone();
        async move {
            let built: Routes = tokio::task::spawn_blocking(move || Routes::clone(&lazy)).await.unwrap_or_default();
            built.into_axum_router().oneshot(request).await
        }
    });
    let mut router = routes.into_axum_router();
    for name in REFLECTION {
        router = router.route_service(&format!("/{name}/{{*rest}}"), service.clone());
    }
    Routes::from(router)
}

fn build_reflection(names: &[&str]) -> Result<Routes, ReflectionError> {
    let builder = || {
        let all = tonic_reflection::server::Builder::configure()
            .register_encoded_file_descriptor_set(DOCUMENTED_DESCRIPTOR_SET)
            .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
            .with_service_name(HEALTH);
        names.iter().fold(all, |builder, name| builder.with_service_name(*name))
    };
    Ok(Routes::new(builder().build_v1()?).add_service(builder().build_v1alpha()?))
}

/// Returns the gRPC health service and the task that keeps it up to date.
pub(super) fn health(node: &ServerNode) -> (HealthServer<impl HealthApi + use<>>, JoinHandle<()>) {
    let (reporter, server) = tonic_health::server::health_reporter();
    let health = node.services.health.clone();
    let mut leadership = node.services.raft.leadership();
    let mut names = node.service_names(&[ApiKind::Milvus, ApiKind::Etcd, ApiKind::Internal]);
    // The empty name is the node as a whole.
    names.push("");
    let task = tokio::spawn(async move {
        let mut delay = Duration::ZERO;
        loop {
            let status = if health.not_ready_reasons().is_empty() {
                tonic_health::ServingStatus::Serving
            } else {
                tonic_health::ServingStatus::NotServing
            };
            for name in &names {
                reporter.set_service_status(*name, status).await;
            }
            // A leadership change wakes this task, but a shutdown or a lost quorum is detected only by polling.
            sleep_until_change(delay, &mut leadership).await;
            health.probe().await;
            delay = if health.is_quorum_lost() { RECOVERY_INTERVAL } else { HEALTH_INTERVAL };
        }
    });
    (server, task)
}
