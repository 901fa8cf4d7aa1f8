//! Loopback and trusted networks do not replace the secret, except in an upgraded cluster that has not switched yet.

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

fn trusting() -> Settings {
    let mut settings = secured();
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
async fn gets_hash(caller: &str, address: &str) -> bool {
    let request = GetCredentialRequest { username: "root".into(), ..Default::default() };
    match RootCoordClient::new(channel_from(caller, address)).get_credential(request).await {
        Ok(answer) => answer.into_inner().password.starts_with("$2"),
        Err(status) if status.code() == Code::Unauthenticated => false,
        Err(status) => panic!("{status}"),
    }
}

async fn warning(cluster: &Cluster) -> Option<String> {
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
    let at = cluster.at(1);
    assert!(cluster.ctl(&["member", "list"]).await.stderr.contains("secret"));
    assert_eq!(post(&at.client, "/v3/kv/range", "", RANGE).await.0, 400);
    assert_eq!(post(&at.client, "/v3/maintenance/snapshot", "", "{}").await.0, 400);
    assert!(!gets_hash(NEIGHBOUR, &at.internal).await && !gets_hash(OUTSIDER, &at.internal).await);
    assert_eq!(warning(cluster).await, None);
}

async fn assert_lenient(cluster: &Cluster) {
    let at = cluster.at(1);
    cluster.ctl(&["member", "list"]).await.ok();
    assert_eq!(post(&at.client, "/v3/kv/range", "", RANGE).await.0, 200);
    assert!(gets_hash(NEIGHBOUR, &at.internal).await);
    assert!(warning(cluster).await.unwrap().contains("security.strict"));
    cluster.shows_problem("open_access").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_cluster_trusts_only_addresses_that_have_logged_in_at_some_node() {
    let cluster = start(3, trusting()).await;
    assert_strict(&cluster).await;
    assert!(!gets_hash(MILVUS, &cluster.at(2).internal).await);
    for (caller, password) in [(MILVUS, SECRET), (OUTSIDER, SECRET), (NEIGHBOUR, "a guess")] {
        assert_eq!(log_in_from(caller, &cluster.at(1).client, password).await, password == SECRET);
    }
    for id in cluster.ids() {
        let address = cluster.at(id).internal;
        soon("the node knows the login", async || gets_hash(MILVUS, &address).await.then_some(())).await;
        assert!(!gets_hash(NEIGHBOUR, &address).await && !gets_hash(OUTSIDER, &address).await, "node {id}");
    }
    let mut admin = roost::pb::admin::admin_client::AdminClient::new(channel_from(MILVUS, &cluster.at(1).internal));
    let refused = admin.member_list(roost::pb::admin::MemberListRequest::default()).await.unwrap_err();
    assert!(refused.code() == Code::Unauthenticated && refused.message().contains(MILVUS), "{refused}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_upgraded_cluster_and_its_restored_backup_warn_until_the_operator_switches() {
    const OLD: (&str, &str) = ("ROOST_RAFT_APPLY_VERSION_MAX", "9");
    let mut cluster = start(1, [trusting(), vec![(OLD.0, OLD.1.into())]].concat()).await;
    wait_for_apply_version(&cluster, |version| version == 9).await;
    cluster.node(1).settings = trusting();
    cluster.restart(1);
    ready(&cluster).await;
    wait_for_apply_version(&cluster, |version| version > 9).await;
    let at = cluster.at(1);
    assert!(log_in_from(MILVUS, &at.client, SECRET).await && gets_hash(MILVUS, &at.internal).await);
    assert_lenient(&cluster).await;
    assert!(gets_hash(NEIGHBOUR, &at.internal).await);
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
    let place = ["--data-dir", data.to_str().unwrap(), "--node-id", "1", "--member", &member];
    ctl(&cluster, &[&["snapshot", "restore", file.to_str().unwrap()][..], &place].concat()).await.ok();
    cluster.node(1).start();
    ready(&cluster).await;
    assert_lenient(&cluster).await;

    cluster.node(1).settings.push(("ROOST_SECURITY_STRICT", "true".into()));
    cluster.restart(1);
    ready(&cluster).await;
    assert_strict(&cluster).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_password_of_milvus_opens_only_what_milvus_needs() {
    const PASSWORD: &str = "the password of Milvus alone";
    let cluster = start(1, [trusting(), vec![("ROOST_MILVUS_PASSWORD", PASSWORD.into())]].concat()).await;
    let at = cluster.at(1);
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
        let (status, answer) = post(&at.client, &format!("/v3/{path}"), &token, body).await;
        assert_eq!(status, expected, "{path}: {answer}");
    }
    assert!(log_in_from(MILVUS, &at.client, PASSWORD).await && gets_hash(MILVUS, &at.internal).await);
    for address in [&at.internal, &at.peer] {
        let channel = roost::cluster::peers::Peers::new(Some(PASSWORD)).authenticated(channel_from(MILVUS, address));
        let mut admin = roost::pb::admin::admin_client::AdminClient::new(channel);
        let refused = admin.member_list(roost::pb::admin::MemberListRequest::default()).await.unwrap_err();
        assert_eq!(refused.code(), Code::Unauthenticated, "{address}");
    }
    assert_eq!(post(&at.http, "/management/config/alter", &format!("Bearer {PASSWORD}"), "{}").await.0, 401);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_password_of_milvus_changes_no_setting_through_its_key() {
    const PASSWORD: &str = "the password of Milvus alone";
    let cluster = start(1, [secured(), vec![("ROOST_MILVUS_PASSWORD", PASSWORD.into())]].concat()).await;
    let address = cluster.at(1).client;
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
        let (status, answer) = post(&address, &format!("/v3/{path}"), &token, &body.to_string()).await;
        assert_eq!(status, expected, "{path} {body}: {answer}");
    }
    let token = log_in(&address, SECRET).await.unwrap();
    assert_eq!(post(&address, "/v3/kv/put", &token, &setting.to_string()).await.0, 200);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_address_is_not_enough_to_change_settings() {
    let mut settings = secured();
    settings.push(("ROOST_CLUSTER_TRUSTED_NETWORKS", "[127.0.0.1]".into()));
    let cluster = start(1, settings).await;
    let http = cluster.at(1).http;
    let change = r#"{"key":"common.entityExpiration","value":"1"}"#;
    let (status, answer) = post(&http, "/management/config/alter", "", change).await;
    assert!(status == 401 && answer.contains("a change of settings requires"), "{status} {answer}");
    let secret = format!("Bearer {SECRET}");
    let is_accepted = async || post(&http, "/management/config/alter", &secret, change).await.0 == 200;
    soon("the secret is enough", async || is_accepted().await.then_some(())).await;
}
