//! Tests what a trusted address and Milvus' password are worth, and for how long.

use futures::StreamExt;
use roost::pb::etcd::api::auth_client::AuthClient;
use roost::pb::etcd::api::kv_client::KvClient;
use roost::pb::etcd::api::watch_client::WatchClient;
use roost::pb::etcd::api::watch_request::RequestUnion;
use roost::pb::etcd::api::{AuthenticateRequest, PutRequest, RangeRequest, WatchCreateRequest, WatchRequest};
use roost::pb::rootcoord::GetCredentialRequest;
use roost::pb::rootcoord::root_coord_client::RootCoordClient;
use roost::pb::streaming::streaming_coord_broadcast_service_client::StreamingCoordBroadcastServiceClient;
use roost::pb::streaming::{BroadcastAckRequest, BroadcastRequest};
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Status};

use super::*;

/// Addresses of this machine: two in the trusted network, and one outside it.
const MILVUS: &str = "127.0.1.2";
const NEIGHBOUR: &str = "127.0.1.3";
const OUTSIDER: &str = "127.0.2.2";
const RANGE: &str = r#"{"key":"YQ=="}"#;

fn trusted_network() -> Settings {
    let mut settings = auth_settings();
    settings.push(("ROOST_CLUSTER_TRUSTED_NETWORKS", "[127.0.1.0/24]".into()));
    settings.push(("ROOST_MILVUS_PASSWORD", MILVUS_PASSWORD.into()));
    settings.push(("ROOST_ETCD_PUBLISH_COORDINATORS", "true".into()));
    settings
}

fn trusted_loopback() -> Settings {
    [trusted_network(), vec![("ROOST_CLUSTER_TRUSTED_NETWORKS", "[127.0.0.1]".into())]].concat()
}

fn channel_from(caller: &str, address: &str) -> Channel {
    let endpoint = Endpoint::from_shared(format!("http://{address}")).unwrap();
    endpoint.local_address(Some(caller.parse().unwrap())).connect_lazy()
}

/// A process that is logged in at the etcd API of one node.
struct Process {
    channel: Channel,
    token: String,
}

impl Process {
    async fn log_in(caller: &str, address: &str, password: &str) -> Process {
        let channel = channel_from(caller, address);
        let login = AuthenticateRequest { name: "root".into(), password: password.into() };
        let token = AuthClient::new(channel.clone()).authenticate(login).await.unwrap().into_inner().token;
        Process { channel, token }
    }

    fn request<T>(&self, message: T) -> tonic::Request<T> {
        let mut request = tonic::Request::new(message);
        request.metadata_mut().insert("token", self.token.parse().unwrap());
        request
    }

    async fn read_coordinator_id(&self) -> Result<Option<i64>, Status> {
        let range = RangeRequest { key: "by-dev/meta/session/mixcoord".into(), ..Default::default() };
        let found = KvClient::new(self.channel.clone()).range(self.request(range)).await?.into_inner().kvs;
        Ok(found.first().and_then(|key| serde_json::from_slice::<Value>(&key.value).unwrap()["ServerID"].as_i64()))
    }

    async fn coordinator_id(&self) -> i64 {
        soon("the coordinator is published", async || self.read_coordinator_id().await.unwrap()).await
    }
}

/// Asks for the hash of root's password without the secret, as Milvus' proxies do.
async fn read_hash(caller: &str, address: &str, id: Option<i64>) -> Result<(), Status> {
    let mut request = tonic::Request::new(GetCredentialRequest { username: "root".into(), ..Default::default() });
    if let Some(id) = id {
        request.metadata_mut().insert("serverid", id.into());
    }
    let response = RootCoordClient::new(channel_from(caller, address)).get_credential(request).await?;
    assert!(response.into_inner().password.starts_with("$2"));
    Ok(())
}

async fn is_unauthenticated(caller: &str, address: &str, id: i64) -> bool {
    read_hash(caller, address, Some(id)).await.is_err_and(|status| status.code() == Code::Unauthenticated)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_caller_needs_a_trusted_address_a_login_at_some_node_and_the_id_of_the_coordinator() {
    let cluster = start(3, trusted_network()).await;
    let at = cluster.addrs(1);
    let id = Process::log_in(NEIGHBOUR, &at.client, SECRET).await.coordinator_id().await;
    assert!(id > 1 << 32, "{id} can be guessed");
    assert!(is_unauthenticated(MILVUS, &cluster.addrs(2).internal, id).await);
    assert_eq!(Process::log_in(MILVUS, &at.client, MILVUS_PASSWORD).await.coordinator_id().await, id);
    for address in cluster.ids().into_iter().map(|node| cluster.addrs(node).internal) {
        soon("the node knows the login", async || read_hash(MILVUS, &address, Some(id)).await.ok()).await;
        // Milvus would log the secret, so a login with it makes no address trusted.
        assert!(is_unauthenticated(NEIGHBOUR, &address, id).await && is_unauthenticated(OUTSIDER, &address, id).await);
        for guess in [None, Some(1)] {
            let error = read_hash(MILVUS, &address, guess).await.unwrap_err();
            assert!(error.message().starts_with("node not match") && !error.message().contains(&id.to_string()));
        }
    }
    let mut streaming = StreamingCoordBroadcastServiceClient::new(channel_from(MILVUS, &at.internal));
    assert_eq!(streaming.broadcast(BroadcastRequest::default()).await.unwrap_err().code(), Code::Unauthenticated);
    streaming.ack(BroadcastAckRequest::default()).await.unwrap();
    let mut admin = roost::pb::admin::admin_client::AdminClient::new(channel_from(MILVUS, &at.internal));
    let error = admin.member_list(roost::pb::admin::MemberListRequest::default()).await.unwrap_err();
    assert!(error.code() == Code::Unauthenticated && error.message().contains(MILVUS), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_is_closed_to_the_neighbours_of_milvus_until_a_setting_opens_it() {
    let mut cluster = start(1, trusted_network()).await;
    let at = cluster.addrs(1);
    let id = Process::log_in(OUTSIDER, &at.client, SECRET).await.coordinator_id().await;
    assert!(cluster.ctl(&["member", "list"]).await.stderr.contains("secret"));
    assert_eq!(post(&at.client, "/v3/kv/range", "", RANGE).await.0, 400);
    assert!(is_unauthenticated(NEIGHBOUR, &at.internal, id).await);
    cluster.node(1).settings.push(("ROOST_SECURITY_STRICT", "false".into()));
    cluster.restart(1);
    wait_ready(&cluster).await;
    read_hash(NEIGHBOUR, &at.internal, Some(id)).await.unwrap();
    assert!(
        read_hash(NEIGHBOUR, &at.internal, None).await.is_err() && is_unauthenticated(OUTSIDER, &at.internal, id).await
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn the_password_of_milvus_registers_and_reads_nothing_from_an_untrusted_address() {
    let cluster = start(1, trusted_network()).await;
    let address = cluster.addrs(1).client;
    let outsider = Process::log_in(OUTSIDER, &address, MILVUS_PASSWORD).await;
    let session = PutRequest { key: "by-dev/meta/session/proxy-9".into(), ..Default::default() };
    let refused = KvClient::new(outsider.channel.clone()).put(outsider.request(session)).await.unwrap_err();
    assert_eq!(refused.code(), Code::PermissionDenied);
    // The health check of Milvus' operator passes with this text and a list of alarms.
    assert_eq!(outsider.read_coordinator_id().await.unwrap_err().message(), "etcdserver: permission denied");
    assert_eq!(post(&address, "/v3/maintenance/alarm", &outsider.token, "{}").await.0, 200);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn streams_and_trust_end_with_their_password() {
    const NEXT: &str = "the next password of Milvus";
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, MILVUS_PASSWORD).unwrap();
    let password_file = ("ROOST_MILVUS_PASSWORD_FILE", file.path().display().to_string());
    let cluster = start(2, [trusted_network(), vec![password_file]].concat()).await;
    let process = Process::log_in(MILVUS, &cluster.addrs(1).client, MILVUS_PASSWORD).await;
    let old_id = process.coordinator_id().await;
    let create = RequestUnion::CreateRequest(WatchCreateRequest { key: "a".into(), ..Default::default() });
    let requests =
        futures::stream::iter([WatchRequest { request_union: Some(create) }]).chain(futures::stream::pending());
    let mut watch =
        WatchClient::new(process.channel.clone()).watch(process.request(requests)).await.unwrap().into_inner();
    assert!(watch.message().await.unwrap().unwrap().created);
    let other_node = cluster.addrs(2).internal;
    soon("the other node knows the login", async || read_hash(MILVUS, &other_node, Some(old_id)).await.ok()).await;

    std::fs::write(&file, NEXT).unwrap();
    let ended = tokio::time::timeout(etcd::CALL_TIMEOUT, watch.message()).await.unwrap().unwrap_err();
    assert!(ended.message().contains("password of this stream was removed"), "{ended}");
    soon("the other node has the new password", async || log_in(&cluster.addrs(2).client, NEXT).await).await;
    for address in [&cluster.addrs(1).internal, &other_node] {
        assert!(is_unauthenticated(MILVUS, address, old_id).await, "{address}");
    }
    // Whoever shares the address with a process that has the new password cannot use what the old one has revealed.
    let process = Process::log_in(MILVUS, &cluster.addrs(1).client, NEXT).await;
    let new_id = soon("the id changes", async || Some(process.coordinator_id().await).filter(|id| *id != old_id)).await;
    soon("the new id works", async || read_hash(MILVUS, &other_node, Some(new_id)).await.ok()).await;
    assert!(read_hash(MILVUS, &other_node, Some(old_id)).await.is_err());
}

#[tokio::test(flavor = "multi_thread")]
async fn the_password_of_milvus_opens_only_what_milvus_needs() {
    let cluster = start(1, trusted_loopback()).await;
    let at = cluster.addrs(1);
    let token = log_in(&at.client, MILVUS_PASSWORD).await.unwrap();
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
    for address in [&at.internal, &at.peer] {
        let channel =
            roost::cluster::peers::Peers::new(Some(MILVUS_PASSWORD)).authenticated(channel_from(MILVUS, address));
        let mut admin = roost::pb::admin::admin_client::AdminClient::new(channel);
        let error = admin.member_list(roost::pb::admin::MemberListRequest::default()).await.unwrap_err();
        assert_eq!(error.code(), Code::Unauthenticated, "{address}");
    }
    assert_eq!(post(&at.http, "/management/config/alter", &format!("Bearer {MILVUS_PASSWORD}"), "{}").await.0, 401);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_password_of_milvus_changes_no_setting_through_its_key() {
    let cluster = start(1, trusted_loopback()).await;
    let address = cluster.addrs(1).client;
    let token = log_in(&address, MILVUS_PASSWORD).await.unwrap();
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
async fn a_trusted_address_opens_no_management_route_and_a_listed_one_only_the_pause() {
    let mut cluster = start(1, trusted_loopback()).await;
    let http = cluster.addrs(1).http;
    let pause = "/management/datacoord/garbage_collection/pause?pause_seconds=60";
    assert_eq!(post(&http, pause, "", "").await.0, 401);
    cluster.node(1).settings.push(("ROOST_CLUSTER_GC_PAUSE_NETWORKS", "127.0.0.1".into()));
    cluster.restart(1);
    wait_ready(&cluster).await;
    assert_eq!(post(&http, pause, "", "").await.0, 200);
    let change = r#"{"key":"common.entityExpiration","value":"1"}"#;
    assert_eq!(post(&http, "/management/config/alter", "", change).await.0, 401);
    let secret = format!("Bearer {SECRET}");
    let is_accepted = async || post(&http, "/management/config/alter", &secret, change).await.0 == 200;
    soon("the secret is enough", async || is_accepted().await.then_some(())).await;
}
