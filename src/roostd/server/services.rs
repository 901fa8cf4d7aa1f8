//! The services of each listener, with their message limits.

use std::sync::{Arc, LazyLock};

use roost_core::cluster::method_table::Api;
use roost_core::limits;
use roost_core::pb::DOCUMENTED_DESCRIPTOR_SET;
use roost_core::pb::milvus::milvus_service_server::MilvusServiceServer;
use roost_core::pb::relay::relay_server::RelayServer;
use roost_core::process::backoff::pause_until_change;
use roost_core::rpc::Middleware;
use roost_core::rpc::component::limited;
use roost_rootcoord::ListingLayer;
use tokio::task::JoinHandle;
use tonic::service::Routes;
use tonic_health::pb::health_server::{Health as HealthApi, HealthServer};
use tonic_reflection::server::Error as ReflectionError;
use tower::ServiceExt;

use super::node::Node;
use crate::server::http;
use std::time::Duration;

/// Interval at which gRPC health checks this node, in addition to elections.
const HEALTH_INTERVAL: Duration = Duration::from_millis(500);
/// A node without a quorum sends callers away, so it must notice at once when that is over.
const RECOVERY_INTERVAL: Duration = Duration::from_millis(50);

const HEALTH: &str = "grpc.health.v1.Health";
/// The current version, and the older one that many tools still use.
const REFLECTION: [&str; 2] = ["grpc.reflection.v1.ServerReflection", "grpc.reflection.v1alpha.ServerReflection"];

pub(super) fn client(node: &Node, health: HealthServer<impl HealthApi>) -> Routes {
    let milvus = limited!(MilvusServiceServer<_>, node.gateway.clone());
    let mut routes = Routes::new(ListingLayer(Arc::new(node.gateway.clone())).around(milvus)).add_service(health);
    let guard = node.etcd.api.as_ref().map(|etcd| etcd.guard().clone());
    let router = routes.axum_router_mut();
    *router = std::mem::take(router).merge(http::for_clients(
        node.services.health.clone(),
        node.services.metrics.clone(),
        guard,
    ));
    if let Some(etcd) = &node.etcd.api {
        routes = etcd.add_to(routes);
    }
    reflecting(routes, node.service_names(&[Api::Milvus, Api::Etcd]))
}

pub(super) fn internal(node: &Node, health: HealthServer<impl HealthApi>) -> Routes {
    let routes = node.components.iter().fold(Routes::new(health), |routes, component| component.add_to(routes));
    reflecting(routes, node.service_names(&[Api::Internal]))
}

/// Returns Raft's services and all services whose calls may be forwarded.
pub(super) fn peer(node: &Node, raft: Routes) -> Routes {
    let relay = RelayServer::new(node.services.relay.service())
        .max_decoding_message_size(limits::RELAY_MESSAGE_BYTES_MAX)
        .max_encoding_message_size(limits::RELAY_MESSAGE_BYTES_MAX);
    let routes = raft.add_service(relay).add_service(limited!(MilvusServiceServer<_>, node.gateway.clone()));
    node.components.iter().fold(routes, |routes, component| component.add_to(routes))
}

/// Adds reflection. Its first call builds it, because that takes as much CPU as all the rest of a start.
fn reflecting(routes: Routes, names: Vec<&'static str>) -> Routes {
    let lazy = Arc::new(LazyLock::new(move || {
        reflection(&names).inspect_err(|error| tracing::error!(%error, "cannot serve reflection")).unwrap_or_default()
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

fn reflection(names: &[&str]) -> Result<Routes, ReflectionError> {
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
pub(super) fn health(node: &Node) -> (HealthServer<impl HealthApi + use<>>, JoinHandle<()>) {
    let (reporter, server) = tonic_health::server::health_reporter();
    let (health, mut leadership) = (node.services.health.clone(), node.services.replica.leadership());
    let mut names = node.service_names(&[Api::Milvus, Api::Etcd, Api::Internal]);
    // The empty name is the node as a whole.
    names.push("");
    let task = tokio::spawn(async move {
        let mut pause = Duration::ZERO;
        loop {
            let status = match health.not_ready().is_empty() {
                true => tonic_health::ServingStatus::Serving,
                false => tonic_health::ServingStatus::NotServing,
            };
            for name in &names {
                reporter.set_service_status(*name, status).await;
            }
            // An election wakes this task. Only a check detects a shutdown or a lost quorum.
            pause_until_change(pause, &mut leadership).await;
            health.probe().await;
            pause = if health.without_quorum() { RECOVERY_INTERVAL } else { HEALTH_INTERVAL };
        }
    });
    (server, task)
}
