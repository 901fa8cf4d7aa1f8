//! Random calls of every method through the client port of a real node, as an anonymous caller, as a user without
//! grants and as root. The node must answer each, must not panic, and must stay below a cap on its memory.

mod requests;

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use anyhow::{Result, anyhow, bail, ensure};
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
use roost_core::pb::FILE_DESCRIPTOR_SET;
use roost_core::pb::etcd::api::AuthenticateRequest;
use roost_core::pb::etcd::api::auth_client::AuthClient;
use roost_core::pb::milvus::{CreateCredentialRequest, ListCredUsersRequest};
use tokio::time::{Instant, sleep, timeout};
use tonic::body::Body;
use tonic::transport::Channel;
use tower::ServiceExt;

use crate::node::{Node, Program, data_dir};
use crate::support::client::{channel, new_collection};
use crate::support::config::{SECRET, yaml};
use crate::support::ports::Ports;

/// A node needs about 100 MiB without calls, and its budgets for requests add up to 1.5 GiB.
const RESIDENT_KIB_MAX: u64 = 1 << 20;
const CALLERS: u64 = 6;
/// Each call has a deadline of 2 s. The rest is for a busy machine.
const ANSWER_WAIT: Duration = Duration::from_secs(60);
/// Streams, locks and campaigns need not end.
const OPEN_WAIT: Duration = Duration::from_millis(200);
const START_WAIT: Duration = Duration::from_secs(60);

const MILVUS: &str = "milvus.proto.milvus.MilvusService";
const ETCD_PACKAGES: [&str; 3] = ["etcdserverpb", "v3lockpb", "v3electionpb"];
const ROOT: &str = "root:Milvus";
/// No request has this name, so the user stays without grants.
const PLAIN_USER: (&str, &str) = ("without_grants", "a password");

pub async fn run(program: Program, data: &Path, seed: u64, lasting: Duration) -> Result<()> {
    let mut home = tempfile::Builder::new().prefix("roost-calls-").tempdir_in(data)?;
    let ports = Ports::claim();
    let at = ports.of(1);
    let config = yaml(1, &data_dir(home.path()), &at, &[(1, at.clone())]);
    let config = format!("{config}etcd: {{ enabled: true }}\nsecurity: {{ authorization_enabled: true }}\n");
    let mut node = Node::new(1, home.path(), program, String::new(), &config, false)?;
    node.start()?;
    prepare(&channel(&at.client)).await?;
    let methods = methods()?;
    let login = AuthenticateRequest { name: "root".into(), password: SECRET.into() };
    let token = AuthClient::new(channel(&at.client)).authenticate(login).await?.into_inner().token;
    let until = Instant::now() + lasting;
    let callers = (0..CALLERS).map(|caller| keep_calling(&at.client, &token, &methods, seed * CALLERS + caller, until));
    let outcome = tokio::select! {
        counts = try_join_all(callers) => counts,
        Err(error) = watch(&mut node) => Err(error),
    };
    let outcome = outcome.and_then(|counts| Ok((counts, check(&mut node)?)));
    home.disable_cleanup(outcome.is_err());
    let (counts, peak_kib) = outcome.map_err(|error| anyhow!("{error}; seed {seed}, see {}", home.path().display()))?;
    let calls: u64 = counts.iter().map(|(calls, _)| calls).sum();
    let called: BTreeSet<_> = counts.into_iter().flat_map(|(_, called)| called).collect();
    let (called, all, peak_mib) = (called.len(), methods.len(), peak_kib >> 10);
    println!("calls: {calls} of {called} of {all} methods; the node took {peak_mib} MiB at most — seed {seed}");
    Ok(())
}

fn methods() -> Result<Vec<MethodDescriptor>> {
    let pool = DescriptorPool::decode(FILE_DESCRIPTOR_SET)?;
    let served = pool.services().filter(|one| one.full_name() == MILVUS || ETCD_PACKAGES.contains(&one.package_name()));
    Ok(served.flat_map(|service| service.methods().collect::<Vec<_>>()).collect())
}

/// Creates the user, and a collection for the calls to meet.
async fn prepare(channel: &Channel) -> Result<()> {
    let login = BASE64_STANDARD.encode(ROOT);
    let as_root = async |method: &str, message: Vec<u8>| {
        call(channel, &format!("/{MILVUS}/{method}"), Some(("authorization", &login)), &message).await
    };
    let (username, password) = (PLAIN_USER.0.to_owned(), BASE64_STANDARD.encode(PLAIN_USER.1));
    let user = CreateCredentialRequest { username, password, ..Default::default() };
    let began = Instant::now();
    while began.elapsed() < START_WAIT {
        let _ = as_root("CreateCredential", user.encode_to_vec()).await;
        let users = as_root("ListCredUsers", ListCredUsersRequest::default().encode_to_vec()).await.unwrap_or_default();
        if String::from_utf8_lossy(&users).contains(PLAIN_USER.0) {
            return as_root("CreateCollection", new_collection("a").get_ref().encode_to_vec()).await.map(drop);
        }
        sleep(OPEN_WAIT).await;
    }
    bail!("the node has not created the user")
}

/// Returns the bytes of the answer.
async fn call(channel: &Channel, path: &str, login: Option<(&str, &str)>, message: &[u8]) -> Result<Bytes> {
    let frame = [&[0][..], &u32::try_from(message.len())?.to_be_bytes(), message].concat();
    let mut request = http::Request::post(path).header("content-type", "application/grpc");
    for (name, value) in [("te", "trailers"), ("grpc-timeout", "2S")].into_iter().chain(login) {
        request = request.header(name, value);
    }
    let response = channel.clone().oneshot(request.body(Body::new(Full::new(Bytes::from(frame))))?).await?;
    Ok(response.into_body().collect().await?.to_bytes())
}

/// Returns the number of calls, and the methods among them.
async fn keep_calling(
    address: &str,
    etcd_token: &str,
    methods: &[MethodDescriptor],
    seed: u64,
    until: Instant,
) -> Result<(u64, BTreeSet<String>)> {
    let mut dice = StdRng::seed_from_u64(seed);
    let channel = channel(address);
    let logins = [ROOT.to_owned(), format!("{}:{}", PLAIN_USER.0, PLAIN_USER.1)].map(|it| BASE64_STANDARD.encode(it));
    let mut called = BTreeSet::new();
    let mut calls = 0;
    while let Some(method) = methods.choose(&mut dice).filter(|_| Instant::now() < until) {
        let is_etcd = method.parent_service().full_name() != MILVUS;
        let login = match dice.random_range(0..6) {
            0 => None,
            1 | 2 => Some(("authorization", logins[1].as_str())),
            _ if is_etcd => Some(("token", etcd_token)),
            _ => Some(("authorization", logins[0].as_str())),
        };
        let path = format!("/{}/{}", method.parent_service().full_name(), method.name());
        let message = requests::draw(&mut dice, &method.input());
        let may_stay_open = method.is_server_streaming() || ["Lock", "Campaign"].contains(&method.name());
        // A refusal may also reset the stream.
        let answered =
            timeout(if may_stay_open { OPEN_WAIT } else { ANSWER_WAIT }, call(&channel, &path, login, &message));
        ensure!(
            answered.await.is_ok() || may_stay_open,
            "{path} has not answered a request of {} bytes",
            message.len()
        );
        called.insert(path);
        calls += 1;
    }
    Ok((calls, called))
}

async fn watch(node: &mut Node) -> Result<()> {
    loop {
        sleep(Duration::from_secs(1)).await;
        check_process(node)?;
    }
}

/// Returns the most memory that the node has had, in KiB.
fn check_process(node: &mut Node) -> Result<u64> {
    if let Some(end) = node.ended()? {
        bail!(end);
    }
    let peak_kib = node.peak_kib()?;
    ensure!(peak_kib <= RESIDENT_KIB_MAX, "the node has taken {} MiB", peak_kib >> 10);
    Ok(peak_kib)
}

fn check(node: &mut Node) -> Result<u64> {
    let panic = node.log_line_with("panicked at")?;
    ensure!(panic.is_none(), "the node has panicked: {panic:?}");
    check_process(node)
}
