//! Calls every method and route on every listener without the right to it. Only those that are listed here may answer.

use std::collections::BTreeSet;

use hyper_util::client::legacy::Client;
use hyper_util::rt::TokioExecutor;
use prost::Message;
use roost::pb::milvus::CreateCredentialRequest;
use roost::pb::milvus::milvus_service_client::MilvusServiceClient;
use tonic::Code;

use super::*;

const MILVUS: &str = "/milvus.proto.milvus.MilvusService/";
/// What the client listener answers without a password.
const ANONYMOUS: [&str; 2] = ["/etcdserverpb.Auth/Authenticate", "/etcdserverpb.Auth/AuthStatus"];
/// What it answers to a user without grants, if the request names nothing. None shows anything of a collection.
const FOR_EVERY_USER: &str = "AllocTimestamp CheckHealth Connect GetComponentStates GetVersion \
    ListDatabases ShowCollections DescribeCollection \
    CalcDistance DescribeSegmentIndexData Dummy ListIndexedSegment RegisterLink ReplicateMessage \
    GetCompactionState GetCompactionStateWithPlans GetImportState GetRestoreSnapshotState \
    GetPersistentSegmentInfo GetQuerySegmentInfo GetReplicas HasCollection RunAnalyzer";
const OPEN_ROUTES: [&str; 4] = ["/healthz", "/livez", "/metrics", "/readyz"];
const OPEN_CLIENT_ROUTES: [&str; 5] = ["/health", "/healthz", "/livez", "/readyz", "/version"];

fn read_source(path: &str) -> String {
    std::fs::read_to_string(format!("{}/../../{path}", env!("CARGO_MANIFEST_DIR"))).unwrap()
}

/// The paths of all methods in the protocol files.
fn grpc_paths() -> Vec<String> {
    let mut paths = Vec::new();
    for file in prost_reflect::prost_types::FileDescriptorSet::decode(roost::pb::FILE_DESCRIPTOR_SET).unwrap().file {
        for service in &file.service {
            let path = |name| format!("/{}.{}/{name}", file.package(), service.name());
            paths.extend(service.method.iter().map(|method| path(method.name())));
        }
    }
    paths
}

/// Routers cannot list their routes, so these are all strings in their sources that may be one.
fn http_paths() -> BTreeSet<String> {
    let literals = |path| Vec::from_iter(read_source(path).split('"').skip(1).step_by(2).map(str::to_owned));
    let is_path = |text: &String| text.chars().all(|c| c.is_ascii_lowercase() || "/_".contains(c));
    let probes = literals("src/roostd/server/http.rs").into_iter().filter(|text| text.starts_with('/'));
    let management =
        literals("src/roostd/gateway/management/mod.rs").into_iter().map(|text| format!("/management/{text}"));
    probes.chain(management).filter(is_path).collect()
}

/// Returns the methods that get past the listener's checks with this token.
async fn admitted_methods(address: &str, token: Option<&str>) -> BTreeSet<String> {
    let client = Client::builder(TokioExecutor::new()).http2_only(true).build_http();
    let mut admitted = BTreeSet::new();
    for path in grpc_paths() {
        let mut request =
            http::Request::post(format!("http://{address}{path}")).header("content-type", "application/grpc");
        if let Some(token) = token {
            request = request.header("authorization", BASE64_STANDARD.encode(token));
        }
        let response = client.request(request.body(Full::new(Bytes::from_static(&[0; 5]))).unwrap()).await.unwrap();
        let is_refusal = tonic::Status::from_header_map(response.headers()).is_some_and(|status| {
            // etcd has this code for a missing token.
            let lacks_token = status.code() == Code::InvalidArgument && status.message().contains("user name is empty");
            lacks_token || [Code::Unauthenticated, Code::PermissionDenied, Code::Unimplemented].contains(&status.code())
        });
        if !is_refusal {
            admitted.insert(path);
        }
    }
    admitted
}

async fn admitted_routes(address: &str) -> Vec<String> {
    let mut admitted = Vec::new();
    for path in http_paths() {
        let statuses = [get(address, &path).await.0, post(address, &path, "", "{}").await.0];
        if statuses.iter().any(|status| ![401, 403, 404, 405].contains(status)) {
            admitted.push(path);
        }
    }
    admitted
}

#[tokio::test]
async fn every_method_of_every_listener_is_denied_unless_it_is_listed() {
    let cluster = start(1, auth_settings()).await;
    let addrs = cluster.addrs(1);
    let channel = tonic::transport::Channel::from_shared(format!("http://{}", addrs.client)).unwrap();
    let mut milvus = MilvusServiceClient::new(channel.connect_lazy());
    let password = BASE64_STANDARD.encode("password");
    let user = CreateCredentialRequest { username: "alice".into(), password, ..Default::default() };
    assert_eq!(milvus.create_credential(as_root(user)).await.unwrap().into_inner().code, 0);

    let anonymous = BTreeSet::from(ANONYMOUS.map(str::to_owned));
    assert_eq!(admitted_methods(&addrs.client, None).await, anonymous);
    let for_users = FOR_EVERY_USER.split(' ').map(|method| format!("{MILVUS}{method}"));
    assert_eq!(
        admitted_methods(&addrs.client, Some("alice:password")).await,
        BTreeSet::from_iter(for_users.chain(anonymous))
    );
    for address in [&addrs.internal, &addrs.peer] {
        for token in [None, Some("root:Milvus")] {
            assert_eq!(admitted_methods(address, token).await, BTreeSet::new(), "{address}");
        }
    }
    assert!(http_paths().len() > 30);
    assert_eq!(admitted_routes(&addrs.http).await, OPEN_ROUTES);
    assert_eq!(admitted_routes(&addrs.client).await, OPEN_CLIENT_ROUTES);
}
