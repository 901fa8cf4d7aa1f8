//! Tests of clusters with users and a secret: what callers without credentials can do, and what the audit log records.

mod audit;
mod budgets;
mod closed;
mod every_method;
mod exemptions;
#[cfg(target_os = "linux")]
mod memory;
mod operators;
mod overlap;
mod secrets;
mod stale_proxy;
mod tenant;
mod tenant_calls;

use std::convert::Infallible;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tonic::body::Body;
use tonic::transport::Server;
use tonic::transport::server::TcpIncoming;

use crate::http::get;
use crate::support::config::{SECRET, Settings};
use crate::support::{Cluster, CmdOutput, etcd, soon};

const ROOT: &str = "Bearer root:Milvus";
const MILVUS_PASSWORD: &str = "the password of Milvus alone";

fn auth_settings() -> Settings {
    let mut settings = etcd::enabled();
    settings.push(("ROOST_SECURITY_AUTHORIZATION_ENABLED", "true".into()));
    settings.push(("ROOST_SECURITY_BCRYPT_COST", "4".into()));
    settings
}

/// Makes the nodes listen on all interfaces, as they do in production. Callers still reach them on loopback.
fn expose(cluster: &mut Cluster) {
    for id in cluster.ids() {
        let at = cluster.addrs(id);
        let listeners = [
            ("ROOST_LISTEN_CLIENT", at.client),
            ("ROOST_LISTEN_INTERNAL", at.internal),
            ("ROOST_LISTEN_PEER", at.peer),
        ];
        let settings = &mut cluster.node(id).settings;
        settings.extend(listeners.map(|(name, address)| (name, address.replace("127.0.0.1", "0.0.0.0"))));
        settings.extend(["ROOST_TLS_CLIENT_MODE", "ROOST_TLS_INTERNAL_MODE"].map(|name| (name, "off".to_owned())));
    }
}

async fn start(size: u64, settings: Settings) -> Cluster {
    let mut cluster = Cluster::prepare(size, settings);
    cluster.start_all();
    wait_ready(&cluster).await;
    cluster
}

async fn wait_ready(cluster: &Cluster) {
    for id in cluster.ids() {
        soon("the node is ready", async || (get(&cluster.addrs(id).http, "/readyz").await.0 == 200).then_some(()))
            .await;
    }
}

/// Starts a cluster, and a proxy that accepts every caller with any password.
async fn start_with_proxy(size: u64) -> Cluster {
    start_with_proxy_and(size, Settings::new()).await
}

/// Starts a proxy that accepts any password, and returns the setting that lists it.
async fn start_proxy(checks_users: bool) -> (&'static str, String) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let setting = ("ROOST_MILVUS_PROXY_ADDRESSES", format!("[\"{}\"]", listener.local_addr().unwrap()));
    let proxy = tower::service_fn(move |request: http::Request<Body>| async move {
        let status = if !checks_users || request.headers().contains_key("authorization") { "0" } else { "16" };
        let reply = if request.uri().path().starts_with("/milvus") { &[0; 5][..] } else { br#"{"code":0}"# };
        let _ = request.into_body().collect().await;
        let response = http::Response::builder().header("grpc-status", status);
        Ok::<_, Infallible>(response.body(Body::new(Full::new(Bytes::from_static(reply)))).unwrap())
    });
    tokio::spawn(Server::builder().accept_http1(true).serve_with_incoming(proxy, TcpIncoming::from(listener)));
    setting
}

async fn start_with_proxy_and(size: u64, mut settings: Settings) -> Cluster {
    settings.extend(auth_settings());
    settings.push(start_proxy(true).await);
    let cluster = start(size, settings).await;
    let address = cluster.addrs(1).client;
    let finds_proxy = async || post(&address, "/v2/vectordb/entities/search", ROOT, "{}").await.0 == 200;
    soon("node 1 finds the proxy", async || finds_proxy().await.then_some(())).await;
    cluster
}

async fn ctl(cluster: &Cluster, args: &[&str]) -> CmdOutput {
    cluster.ctl(&[&["--secret", SECRET, "--yes", "--timeout", "30s"], args].concat()).await
}

fn as_root<T>(message: T) -> tonic::Request<T> {
    with_token("root:Milvus", message)
}

fn with_token<T>(token: &str, message: T) -> tonic::Request<T> {
    let mut request = tonic::Request::new(message);
    request.metadata_mut().insert("authorization", BASE64_STANDARD.encode(token).parse().unwrap());
    request
}

/// Sends a request that declares `length` bytes. The node may respond and disconnect before it has read them all.
async fn upload(address: &str, path: &str, authorization: &str, length: usize, body: &[u8]) -> TcpStream {
    let mut stream = TcpStream::connect(address).await.unwrap();
    let token = if authorization.is_empty() { String::new() } else { format!("Authorization: {authorization}\r\n") };
    let head =
        format!("POST {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n{token}Content-Length: {length}\r\n\r\n");
    let _ = stream.write_all(&[head.as_bytes(), body].concat()).await;
    stream
}

/// Returns the status code and the body.
async fn read_response(mut stream: TcpStream) -> (u16, String) {
    let mut bytes = Vec::new();
    // A connection reset may follow the response.
    let _ = stream.read_to_end(&mut bytes).await;
    let text = String::from_utf8_lossy(&bytes);
    let (head, body) = text.split_once("\r\n\r\n").unwrap_or_default();
    (head.split(' ').nth(1).and_then(|code| code.parse().ok()).unwrap_or_default(), body.to_owned())
}

async fn post(address: &str, path: &str, authorization: &str, body: &str) -> (u16, String) {
    read_response(upload(address, path, authorization, body.len(), body.as_bytes()).await).await
}

async fn log_in(address: &str, password: &str) -> Option<String> {
    let login = json!({ "name": "root", "password": password }).to_string();
    let (_, granted) = post(address, "/v3/auth/authenticate", "", &login).await;
    serde_json::from_str::<Value>(&granted).ok()?["token"].as_str().map(str::to_owned)
}
