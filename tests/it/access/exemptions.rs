//! Tests that loopback and trusted networks still need the secret, except in an upgraded cluster not yet made strict.

use roost::pb::etcd::api::AuthenticateRequest;
use roost::pb::etcd::api::auth_client::AuthClient;
use roost::pb::rootcoord::GetCredentialRequest;
use roost::pb::rootcoord::root_coord_client::RootCoordClient;
use tonic::Code;
use tonic::transport::{Channel, Endpoint};

use super::*;

/// Addresses of this machine: two in the trusted network, and one outside it.
const MILVUS: &str = "127.0.1.2";
const NEIGHBOUR: &str = "127.0.1.3";
const OUTSIDER: &str = "127.0.2.2";
const RANGE: &str = r#"{"key":"YQ=="}"#;

fn trusted_network() -> Settings {
    let mut settings = auth_settings();
    settings.push(("ROOST_CLUSTER_TRUSTED_NETWORKS", "[127.0.1.0/24]".into()));
    settings
}

fn channel_from(caller: &str, address: &str) -> Channel {
    let endpoint = Endpoint::from_shared(format!("http://{address}")).unwrap();
    endpoint.local_address(Some(caller.parse().unwrap())).connect_lazy()
}

async fn log_in_from(caller: &str, address: &str, password: &str) -> bool {
    let login = AuthenticateRequest { name: "root".into(), password: password.into() };
    AuthClient::new(channel_from(caller, address)).authenticate(login).await.is_ok()
}

/// Whether a caller without the secret gets the hash of root's password.
async fn can_read_hash(caller: &str, address: &str) -> bool {
    let request = GetCredentialRequest { username: "root".into(), ..Default::default() };
    match RootCoordClient::new(channel_from(caller, address)).get_credential(request).await {
        Ok(response) => response.into_inner().password.starts_with("$2"),
        Err(status) if status.code() == Code::Unauthenticated => false,
        Err(status) => panic!("{status}"),
    }
}

async fn access_warning(cluster: &Cluster) -> Option<String> {
    let health: Value = serde_json::from_str(&ctl(cluster, &["-o", "json", "health"]).await.stdout).unwrap();
    let check = health["checks"].as_array().unwrap().iter().find(|check| check["name"] == "access")?;
    assert_eq!(check["state"], "Degraded");
    Some(check["message"].to_string())
}

async fn wait_for_apply_version(cluster: &Cluster, is_wanted: impl Fn(u64) -> bool) {
    soon("the apply version is raised", async || {
        let status = ctl(cluster, &["-o", "json", "cluster", "status"]).await.stdout;
        let version = serde_json::from_str::<Value>(&status).ok()?["nodes"][0]["status"]["apply_version"].as_u64()?;
        is_wanted(version).then_some(())
    })
    .await;
}

async fn assert_strict(cluster: &Cluster) {
    let at = cluster.addrs(1);
    assert!(cluster.ctl(&["member", "list"]).await.stderr.contains("secret"));
    assert_eq!(post(&at.client, "/v3/kv/range", "", RANGE).await.0, 400);
    assert_eq!(post(&at.client, "/v3/maintenance/snapshot", "", "{}").await.0, 400);
    assert!(!can_read_hash(NEIGHBOUR, &at.internal).await && !can_read_hash(OUTSIDER, &at.internal).await);
    assert_eq!(access_warning(cluster).await, None);
}

async fn assert_lenient(cluster: &Cluster) {
    let at = cluster.addrs(1);
    cluster.ctl(&["member", "list"]).await.ok();
    assert_eq!(post(&at.client, "/v3/kv/range", "", RANGE).await.0, 200);
    assert!(can_read_hash(NEIGHBOUR, &at.internal).await);
    assert!(access_warning(cluster).await.unwrap().contains("security.strict"));
    cluster.wait_for_problem("open_access").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_cluster_trusts_only_addresses_that_have_logged_in_at_some_node() {
    let cluster = start(3, trusted_network()).await;
    assert_strict(&cluster).await;
    assert!(!can_read_hash(MILVUS, &cluster.addrs(2).internal).await);
    for (caller, password) in [(MILVUS, SECRET), (OUTSIDER, SECRET), (NEIGHBOUR, "a guess")] {
        assert_eq!(log_in_from(caller, &cluster.addrs(1).client, password).await, password == SECRET);
    }
    for id in cluster.ids() {
        let address = cluster.addrs(id).internal;
        soon("the node knows the login", async || can_read_hash(MILVUS, &address).await.then_some(())).await;
        assert!(!can_read_hash(NEIGHBOUR, &address).await && !can_read_hash(OUTSIDER, &address).await, "node {id}");
    }
    let mut admin = roost::pb::admin::admin_client::AdminClient::new(channel_from(MILVUS, &cluster.addrs(1).internal));
    let error = admin.member_list(roost::pb::admin::MemberListRequest::default()).await.unwrap_err();
    assert!(error.code() == Code::Unauthenticated && error.message().contains(MILVUS), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_upgraded_cluster_and_its_restored_backup_warn_until_the_operator_switches() {
    const OLD: (&str, &str) = ("ROOST_RAFT_APPLY_VERSION_MAX", "9");
    let mut cluster = start(1, [trusted_network(), vec![(OLD.0, OLD.1.into())]].concat()).await;
    wait_for_apply_version(&cluster, |version| version == 9).await;
    cluster.node(1).settings = trusted_network();
    cluster.restart(1);
    wait_ready(&cluster).await;
    wait_for_apply_version(&cluster, |version| version > 9).await;
    let at = cluster.addrs(1);
    assert!(log_in_from(MILVUS, &at.client, SECRET).await && can_read_hash(MILVUS, &at.internal).await);
    assert_lenient(&cluster).await;
    assert!(can_read_hash(NEIGHBOUR, &at.internal).await);
    let warnings = |caller: &str| {
        let (log, caller) = (cluster.log_of(1), format!("caller={caller} "));
        log.lines().filter(|line| line.contains("security.strict") && line.contains(&caller)).count()
    };
    soon("the log names the caller", async || (warnings(NEIGHBOUR) > 0).then_some(())).await;
    assert_eq!((warnings(NEIGHBOUR), warnings(MILVUS)), (1, 0));

    let (file, data) = (cluster.home().join("backup"), cluster.node(1).data_dir());
    ctl(&cluster, &["snapshot", "save", file.to_str().unwrap()]).await.ok();
    cluster.node(1).kill();
    std::fs::remove_dir_all(&data).unwrap();
    let member = format!("id=1,peer={},client={},internal={}", at.peer, at.client, at.internal);
    let flags = ["--data-dir", data.to_str().unwrap(), "--node-id", "1", "--member", &member];
    ctl(&cluster, &[&["snapshot", "restore", file.to_str().unwrap()][..], &flags].concat()).await.ok();
    cluster.node(1).start();
    wait_ready(&cluster).await;
    assert_lenient(&cluster).await;

    cluster.node(1).settings.push(("ROOST_SECURITY_STRICT", "true".into()));
    cluster.restart(1);
    wait_ready(&cluster).await;
    assert_strict(&cluster).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_password_of_milvus_opens_only_what_milvus_needs() {
    const PASSWORD: &str = "the password of Milvus alone";
    let cluster = start(1, [trusted_network(), vec![("ROOST_MILVUS_PASSWORD", PASSWORD.into())]].concat()).await;
    let at = cluster.addrs(1);
    let token = log_in(&at.client, PASSWORD).await.unwrap();
    for (path, body, expected) in [
        ("kv/put", RANGE, 200),
        ("kv/range", RANGE, 200),
        ("lease/grant", r#"{"TTL":60,"ID":7}"#, 200),
        ("lock/lock", r#"{"name":"Yg==","lease":7}"#, 200),
        ("cluster/member/list", "{}", 200),
        ("maintenance/status", "{}", 200),
        ("maintenance/alarm", "{}", 200),
        ("maintenance/alarm", r#"{"action":"DEACTIVATE"}"#, 403),
        ("maintenance/snapshot", "{}", 403),
        ("maintenance/transfer-leadership", "{}", 403),
        ("cluster/member/remove", "{}", 403),
    ] {
        let (status, response) = post(&at.client, &format!("/v3/{path}"), &token, body).await;
        assert_eq!(status, expected, "{path}: {response}");
    }
    assert!(log_in_from(MILVUS, &at.client, PASSWORD).await && can_read_hash(MILVUS, &at.internal).await);
    for address in [&at.internal, &at.peer] {
        let channel = roost::cluster::peers::Peers::new(Some(PASSWORD)).authenticated(channel_from(MILVUS, address));
        let mut admin = roost::pb::admin::admin_client::AdminClient::new(channel);
        let error = admin.member_list(roost::pb::admin::MemberListRequest::default()).await.unwrap_err();
        assert_eq!(error.code(), Code::Unauthenticated, "{address}");
    }
    assert_eq!(post(&at.http, "/management/config/alter", &format!("Bearer {PASSWORD}"), "{}").await.0, 401);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_password_of_milvus_changes_no_setting_through_its_key() {
    const PASSWORD: &str = "the password of Milvus alone";
    let cluster = start(1, [auth_settings(), vec![("ROOST_MILVUS_PASSWORD", PASSWORD.into())]].concat()).await;
    let address = cluster.addrs(1).client;
    let token = log_in(&address, PASSWORD).await.unwrap();
    let key = |key: &str| BASE64_STANDARD.encode(key);
    let range = |from: &str, to: &str| json!({ "key": key(from), "range_end": key(to) });
    let setting = json!({ "key": key("by-dev/config/loglevel"), "value": key("info") });
    let only_key = json!({ "key": setting["key"] });
    for (path, body, expected) in [
        ("kv/range", only_key.clone(), 200),
        ("kv/put", json!({ "key": key("by-dev/config/mqtype") }), 200),
        ("kv/put", setting.clone(), 403),
        ("kv/deleterange", only_key.clone(), 403),
        ("kv/deleterange", range("by-dev/", "by-dev0"), 403),
        ("kv/deleterange", range("a", "\0"), 403),
        ("kv/deleterange", range("a", "by-dev/config/"), 200),
        ("kv/deleterange", range("by-dev/config0", "by-dev/d"), 200),
        ("kv/txn", json!({ "failure": [{ "request_txn": { "success": [{ "request_put": setting }] } }] }), 403),
        ("lock/lock", json!({ "name": key("by-dev/config") }), 403),
        ("lock/unlock", only_key.clone(), 403),
        ("election/campaign", json!({ "name": key("by-dev/config") }), 403),
        ("election/proclaim", json!({ "leader": only_key }), 403),
        ("election/resign", json!({ "leader": only_key }), 403),
    ] {
        let (status, response) = post(&address, &format!("/v3/{path}"), &token, &body.to_string()).await;
        assert_eq!(status, expected, "{path} {body}: {response}");
    }
    let token = log_in(&address, SECRET).await.unwrap();
    assert_eq!(post(&address, "/v3/kv/put", &token, &setting.to_string()).await.0, 200);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_address_is_not_enough_to_change_settings() {
    let mut settings = auth_settings();
    settings.push(("ROOST_CLUSTER_TRUSTED_NETWORKS", "[127.0.0.1]".into()));
    let cluster = start(1, settings).await;
    let http = cluster.addrs(1).http;
    let change = r#"{"key":"common.entityExpiration","value":"1"}"#;
    let (status, response) = post(&http, "/management/config/alter", "", change).await;
    assert!(status == 401 && response.contains("a change of settings requires"), "{status} {response}");
    let secret = format!("Bearer {SECRET}");
    let is_accepted = async || post(&http, "/management/config/alter", &secret, change).await.0 == 200;
    soon("the secret is enough", async || is_accepted().await.then_some(())).await;
}
