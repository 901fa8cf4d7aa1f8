//! API fuzzer: sends random requests to every method on the client port of a real node, as an anonymous caller, as a
//! user without grants and as root. The node must always respond, never panic, and stay below a memory limit.

mod requests;

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail, ensure};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use futures::future::try_join_all;
use http_body_util::{BodyExt, Full};
use prost::Message;
use prost_reflect::{DescriptorPool, MethodDescriptor};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use roost_state_machine::pb::FILE_DESCRIPTOR_SET;
use roost_state_machine::pb::etcd::api::AuthenticateRequest;
use roost_state_machine::pb::etcd::api::auth_client::AuthClient;
use roost_state_machine::pb::milvus::{CreateCredentialRequest, ListCredUsersRequest};
use tokio::time::{Instant, sleep, timeout};
use tonic::body::Body;
use tonic::transport::Channel;
use tower::ServiceExt;

use crate::site::Programs;
use crate::site::node::{Node, data_dir};
use crate::support::client::{channel, new_collection};
use crate::support::config::{SECRET, yaml};
use crate::support::ports::Ports;

/// An idle node needs about 100 MiB, and its request memory budgets add up to 1.5 GiB.
const RESIDENT_KIB_MAX: u64 = 1 << 20;
const CALLERS: u64 = 6;
/// Each call has a deadline of 2 s. The rest is slack for a busy machine.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);
/// How long to wait for streams, locks and campaigns, which may block forever.
const BLOCKING_CALL_TIMEOUT: Duration = Duration::from_millis(200);
const STARTUP_TIMEOUT: Duration = Duration::from_secs(60);

const MILVUS_SERVICE: &str = "milvus.proto.milvus.MilvusService";
const ETCD_PACKAGES: [&str; 3] = ["etcdserverpb", "v3lockpb", "v3electionpb"];
const ROOT_CREDENTIALS: &str = "root:Milvus";
/// Name and password. No generated request contains this name, so the user never gets a grant.
const UNPRIVILEGED_USER: (&str, &str) = ("without_grants", "a password");

pub async fn run(programs: &Programs, data: &Path, seed: u64, duration: Duration) -> Result<()> {
    let mut home = tempfile::Builder::new().prefix("roost-calls-").tempdir_in(data)?;
    let ports = Ports::claim();
    let addrs = ports.addrs(1);
    let config = yaml(1, &data_dir(home.path()), &addrs, &[(1, addrs.clone())]);
    let config = format!("{config}etcd: {{ enabled: true }}\nsecurity: {{ authorization_enabled: true }}\n");
    let mut node = Node::new(1, home.path(), programs, &config)?;
    node.start()?;
    prepare(&channel(&addrs.client)).await?;
    let methods = methods()?;
    let login = AuthenticateRequest { name: "root".into(), password: SECRET.into() };
    let token = AuthClient::new(channel(&addrs.client)).authenticate(login).await?.into_inner().token;
    let deadline = Instant::now() + duration;
    let callers =
        (0..CALLERS).map(|caller| run_caller(&addrs.client, &token, &methods, seed * CALLERS + caller, deadline));
    let outcome = tokio::select! {
        counts = try_join_all(callers) => counts,
        Err(error) = monitor_process(&mut node) => Err(error),
    };
    let outcome = outcome.and_then(|counts| Ok((counts, check_node(&mut node)?)));
    home.disable_cleanup(outcome.is_err());
    let (counts, peak_kib) = outcome.map_err(|error| anyhow!("{error}; seed {seed}, see {}", home.path().display()))?;
    let calls: u64 = counts.iter().map(|(calls, _)| calls).sum();
    let called: BTreeSet<_> = counts.into_iter().flat_map(|(_, called)| called).collect();
    let called = called.len();
    let total = methods.len();
    let peak_mib = peak_kib >> 10;
    println!("calls: {calls} of {called} of {total} methods; the node took {peak_mib} MiB at most — seed {seed}");
    Ok(())
}

fn methods() -> Result<Vec<MethodDescriptor>> {
    let pool = DescriptorPool::decode(FILE_DESCRIPTOR_SET)?;
    let served = pool
        .services()
        .filter(|service| service.full_name() == MILVUS_SERVICE || ETCD_PACKAGES.contains(&service.package_name()));
    Ok(served.flat_map(|service| service.methods().collect::<Vec<_>>()).collect())
}

/// Creates the unprivileged user, and a collection for the random requests to operate on.
async fn prepare(channel: &Channel) -> Result<()> {
    let login = BASE64_STANDARD.encode(ROOT_CREDENTIALS);
    let as_root = async |method: &str, message: Vec<u8>| {
        call(channel, &format!("/{MILVUS_SERVICE}/{method}"), Some(("authorization", &login)), &message).await
    };
    let username = UNPRIVILEGED_USER.0.to_owned();
    let password = BASE64_STANDARD.encode(UNPRIVILEGED_USER.1);
    let user = CreateCredentialRequest { username, password, ..Default::default() };
    let started = Instant::now();
    while started.elapsed() < STARTUP_TIMEOUT {
        let _ = as_root("CreateCredential", user.encode_to_vec()).await;
        let users = as_root("ListCredUsers", ListCredUsersRequest::default().encode_to_vec()).await.unwrap_or_default();
        if String::from_utf8_lossy(&users).contains(UNPRIVILEGED_USER.0) {
            return as_root("CreateCollection", new_collection("a").get_ref().encode_to_vec()).await.map(drop);
        }
        sleep(BLOCKING_CALL_TIMEOUT).await;
    }
    bail!("the node has not created the user")
}

/// Sends one gRPC request and returns the raw response body.
async fn call(channel: &Channel, path: &str, login: Option<(&str, &str)>, message: &[u8]) -> Result<Bytes> {
    let frame = [&[0][..], &u32::try_from(message.len())?.to_be_bytes(), message].concat();
    let mut request = http::Request::post(path).header("content-type", "application/grpc");
    for (name, value) in [("te", "trailers"), ("grpc-timeout", "2S")].into_iter().chain(login) {
        request = request.header(name, value);
    }
    let response = channel.clone().oneshot(request.body(Body::new(Full::new(Bytes::from(frame))))?).await?;
    Ok(response.into_body().collect().await?.to_bytes())
}

/// Sends random requests until the deadline. Returns the number of calls and the set of methods called.
async fn run_caller(
    address: &str,
    etcd_token: &str,
    methods: &[MethodDescriptor],
    seed: u64,
    deadline: Instant,
) -> Result<(u64, BTreeSet<String>)> {
    let mut rng = StdRng::seed_from_u64(seed);
    let channel = channel(address);
    let logins = [ROOT_CREDENTIALS.to_owned(), format!("{}:{}", UNPRIVILEGED_USER.0, UNPRIVILEGED_USER.1)]
        .map(|login| BASE64_STANDARD.encode(login));
    let mut called = BTreeSet::new();
    let mut calls = 0;
    while let Some(method) = methods.choose(&mut rng).filter(|_| Instant::now() < deadline) {
        let is_etcd = method.parent_service().full_name() != MILVUS_SERVICE;
        let login = match rng.random_range(0..6) {
            0 => None,
            1 | 2 => Some(("authorization", logins[1].as_str())),
            _ if is_etcd => Some(("token", etcd_token)),
            _ => Some(("authorization", logins[0].as_str())),
        };
        let path = format!("/{}/{}", method.parent_service().full_name(), method.name());
        let message = requests::generate(&mut rng, &method.input());
        let may_stay_open = method.is_server_streaming() || ["Lock", "Campaign"].contains(&method.name());
        // Errors are ignored, because a rejection may also reset the stream.
        let response = timeout(
            if may_stay_open { BLOCKING_CALL_TIMEOUT } else { RESPONSE_TIMEOUT },
            call(&channel, &path, login, &message),
        );
        ensure!(
            response.await.is_ok() || may_stay_open,
            "{path} has not answered a request of {} bytes",
            message.len()
        );
        called.insert(path);
        calls += 1;
    }
    Ok((calls, called))
}

async fn monitor_process(node: &mut Node) -> Result<()> {
    loop {
        sleep(Duration::from_secs(1)).await;
        check_process(node)?;
    }
}

/// Checks that the node is running and within the memory limit. Returns its peak RSS in KiB.
fn check_process(node: &mut Node) -> Result<u64> {
    if let Some(exit) = node.reap()? {
        bail!("{exit:?}");
    }
    let status = std::fs::read_to_string(format!("/proc/{}/status", node.pid().unwrap_or_default()))?;
    let peak_kib =
        status.lines().find_map(|line| line.strip_prefix("VmHWM:")?.trim().strip_suffix(" kB")?.parse().ok());
    let peak_kib: u64 = peak_kib.context("the process has no VmHWM")?;
    ensure!(peak_kib <= RESIDENT_KIB_MAX, "the node has taken {} MiB", peak_kib >> 10);
    Ok(peak_kib)
}

fn check_node(node: &mut Node) -> Result<u64> {
    let log = node.log();
    let panic = log.lines().find(|line| line.contains("panicked at"));
    ensure!(panic.is_none(), "the node has panicked: {panic:?}");
    check_process(node)
}
