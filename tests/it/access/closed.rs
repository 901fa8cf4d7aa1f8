//! Tests that a cluster is closed: beside a proxy that checks users, to `root:Milvus`, and between its nodes.

use roost::cluster::peers::Peers;
use roost::pb::admin::StatusRequest;
use roost::pb::admin::admin_client::AdminClient;
use roost::pb::milvus::{DropCollectionRequest, ListDatabasesRequest};
use tonic::Code;

use super::*;
use crate::support::client::channel;

const ROOT_PASSWORD: &str = "of this cluster alone";

async fn can_log_in(cluster: &Cluster, token: &str) -> bool {
    match cluster.client(1).milvus.list_databases(with_token(token, ListDatabasesRequest::default())).await {
        Err(status) if status.code() == Code::Unauthenticated => false,
        result => result.map(|_| true).unwrap(),
    }
}

/// Whether the peer listener serves a caller that has the secret, but no TLS.
async fn serves_cleartext(cluster: &Cluster, id: u64) -> bool {
    let peer = Peers::new(Some(SECRET)).authenticated(channel(&cluster.addrs(id).peer));
    AdminClient::new(peer).status(StatusRequest {}).await.is_ok()
}

#[tokio::test(flavor = "multi_thread")]
async fn an_open_node_serves_no_client_beside_a_proxy_that_checks_users() {
    let cluster = start(1, vec![start_proxy(true).await]).await;
    let drop = DropCollectionRequest { collection_name: "books".into(), ..Default::default() };
    let refused = cluster.client(1).milvus.drop_collection(drop).await.unwrap_err();
    assert!(
        refused.code() == Code::Unauthenticated && refused.message().contains("authorization_enabled"),
        "{refused}"
    );
    assert!(!can_log_in(&cluster, "root:a guess").await, "this node cannot tell a wrong password");
    assert_eq!(post(&cluster.addrs(1).client, "/v2/vectordb/collections/drop", "", "{}").await.0, 401);
    cluster.wait_for_problem("open_access").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_open_proxy_beside_a_closed_node_is_a_problem() {
    let cluster = start(1, [auth_settings(), vec![start_proxy(false).await]].concat()).await;
    cluster.wait_for_problem("open_access").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_published_password_of_root_works_only_on_loopback() {
    let mut cluster = start(1, auth_settings()).await;
    assert!(can_log_in(&cluster, "root:Milvus").await);
    expose(&mut cluster);
    cluster.node(1).settings.push(("ROOST_SECURITY_DEFAULT_ROOT_PASSWORD", ROOT_PASSWORD.into()));
    cluster.restart(1);
    wait_ready(&cluster).await;
    assert!(!can_log_in(&cluster, "root:Milvus").await);
    // Proxies verify passwords by the stored hash, so that must change too.
    let token = format!("root:{ROOT_PASSWORD}");
    soon("root has the configured password", async || can_log_in(&cluster, &token).await.then_some(())).await;
    let file = cluster.home().join("published");
    std::fs::write(&file, "Milvus").unwrap();
    let change = ["user", "password", "root", "--password-file", file.to_str().unwrap()];
    ctl(&cluster, &change).await.fails_with(1, "only on loopback");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_published_password_of_root_has_no_overlap_beyond_loopback() {
    let mut cluster = start(1, auth_settings()).await;
    let file = cluster.home().join("new");
    std::fs::write(&file, ROOT_PASSWORD).unwrap();
    ctl(&cluster, &["user", "password", "root", "--password-file", file.to_str().unwrap(), "--overlap", "1h"])
        .await
        .ok();
    assert!(can_log_in(&cluster, "root:Milvus").await);
    expose(&mut cluster);
    cluster.restart(1);
    wait_ready(&cluster).await;
    let has_ended = async || (!ctl(&cluster, &["user", "overlaps"]).await.ok().stdout.contains("root")).then_some(());
    soon("proxies lose it too", has_ended).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn with_admin_auth_the_management_routes_take_the_password_of_root_and_no_address() {
    let settings = vec![
        ("ROOST_SECURITY_ADMIN_AUTH_ENABLED", "true".to_owned()),
        ("ROOST_SECURITY_DEFAULT_ROOT_PASSWORD", ROOT_PASSWORD.to_owned()),
        ("ROOST_CLUSTER_GC_PAUSE_NETWORKS", "127.0.0.1".to_owned()),
    ];
    let cluster = start(1, settings).await;
    let basic = |password| format!("Basic {}", BASE64_STANDARD.encode(format!("root:{password}")));
    let pause = "/management/datacoord/garbage_collection/pause?pause_seconds=60";
    for (login, expected) in [(String::new(), 401), (basic("a guess"), 401), (basic(ROOT_PASSWORD), 200)] {
        assert_eq!(post(&cluster.addrs(1).http, pause, &login, "").await.0, expected, "{login}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_ready_node_has_the_user_root_also_without_authorization() {
    // This cost makes the leader slower than its first probe.
    let cluster = start(1, vec![("ROOST_SECURITY_BCRYPT_COST", "13".into())]).await;
    assert!(ctl(&cluster, &["user", "list"]).await.stdout.contains("root"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_use_tls_between_them_and_require_it_once_no_older_member_is_left() {
    let older = [("ROOST_OFFER_APPLY_VERSION", "12".to_owned()), ("ROOST_TLS_PEER_MODE", "off".to_owned())];
    let mut cluster = Cluster::prepare(3, auth_settings());
    expose(&mut cluster);
    let current = cluster.ids().into_iter().map(|id| cluster.node(id).settings.clone()).collect::<Vec<_>>();
    for id in cluster.ids() {
        cluster.node(id).settings.extend(older.clone());
    }
    cluster.start_all();
    wait_ready(&cluster).await;
    for (id, settings) in (1..).zip(current) {
        cluster.stop(id).await;
        cluster.node(id).settings = settings;
        cluster.node(id).start();
        wait_ready(&cluster).await;
        assert!(id == 3 || serves_cleartext(&cluster, id).await, "node {id}");
    }
    for id in cluster.ids() {
        soon("TLS is required", async || (!serves_cleartext(&cluster, id).await).then_some(())).await;
    }
    // The calls for the other nodes' internal listeners take the peer link, and must be served there.
    let status = ctl(&cluster, &["-o", "json", "cluster", "status"]).await.json();
    assert!(status["nodes"].as_array().unwrap().iter().all(|node| node["status"].is_object()), "{status}");
    let changed = ctl(&cluster, &["-o", "json", "config", "set", "limits.max_partitions=7"]).await.json();
    assert_eq!(changed["unconfirmed"], json!([]), "{changed}");
}
