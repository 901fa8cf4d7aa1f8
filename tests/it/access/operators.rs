//! Tests that operators use the admin API with their own accounts and are limited by their roles.

use bytes::Bytes;
use http_body::Frame;
use http_body_util::StreamBody;
use roost::cluster::peers::Peers;
use roost::pb::access::OperatorChange;
use roost::pb::access::operators_client::OperatorsClient;
use roost::pb::admin::admin_client::AdminClient;
use roost::pb::admin::{LogTailRequest, MemberListRequest};
use roost::pb::milvus::{
    GrantEntity, GrantorEntity, ObjectEntity, PrivilegeEntity, RbacMeta, RestoreRbacMetaRequest, RoleEntity, UserEntity,
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status};
use tower::ServiceExt;

use super::*;
use crate::support::client::{channel, new_collection};
use crate::support::ctl::command;

const PASSWORD: &str = "pass: wörd";

fn password_file(cluster: &Cluster, password: &str) -> String {
    let path = cluster.home().join("password");
    std::fs::write(&path, format!("{password}\r\n")).unwrap();
    path.display().to_string()
}

async fn start_with_operators(size: u64) -> Cluster {
    let cluster = start(size, auth_settings()).await;
    let file = password_file(&cluster, PASSWORD);
    for (name, role) in [("ada", "admin"), ("olga", "operator"), ("vera", "viewer")] {
        ctl(&cluster, &["operator", "add", name, "--role", role, "--password-file", &file]).await.ok();
    }
    cluster
}

async fn run_as(cluster: &Cluster, node: u64, name: &str, line: &str) -> CmdOutput {
    let mut command = command(&[cluster.addrs(node).internal], &["--yes", "--operator", name]);
    command.args(line.split(' ')).env("ROOST_OPERATOR_PASSWORD", PASSWORD).current_dir(cluster.home());
    CmdOutput::new(command.output().await.unwrap())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_role_has_its_commands() {
    let cluster = start_with_operators(1).await;
    cluster.client(1).milvus.create_collection(as_root(new_collection("books").into_inner())).await.unwrap();
    assert!(run_as(&cluster, 1, "vera", "collection list").await.ok().stdout.contains("books"));
    let nouns = "member alarm event db alias segment index compaction task import-job gc load group channel user role \
                 grant broadcast quota node operator ceiling";
    let others = ["cluster status", "doctor", "config show", "state hash --all", "collection describe books"];
    for line in nouns.split(' ').map(|noun| format!("{noun} list")).chain(others.map(String::from)) {
        let stdout = run_as(&cluster, 1, "vera", &format!("-o json {line}")).await.ok().stdout;
        assert!(!stdout.contains("$2b$") && !stdout.contains(SECRET), "{line}");
    }
    for line in ["snapshot trigger", "load balance --suspend", "group create spare"] {
        run_as(&cluster, 1, "vera", line).await.fails_with(1, "needs the role operator, but vera has the role viewer");
        run_as(&cluster, 1, "olga", line).await.ok();
    }
    for line in [
        "snapshot save state",
        "log tail",
        "log level info",
        "role create reader",
        "grant add reader Search",
        "collection drop books",
        "operator role olga admin",
    ] {
        run_as(&cluster, 1, "olga", line).await.fails_with(1, "needs the role admin");
        run_as(&cluster, 1, "ada", line).await.ok();
    }
    let change = r#"{"key":"common.entityExpiration","value":"1"}"#;
    for (name, expected) in [("nobody", 401), ("vera", 403), ("ada", 200)] {
        let login = format!("Basic {}", BASE64_STANDARD.encode(format!("{name}:{PASSWORD}")));
        assert_eq!(
            post(&cluster.addrs(1).http, "/management/config/alter", &login, change).await.0,
            expected,
            "{name}"
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_password_opens_only_its_own_account_and_only_while_it_exists() {
    let cluster = start_with_operators(1).await;
    let at = cluster.addrs(1);
    let connect = |name, address: &str| Peers::new(None).with_login(name, PASSWORD).authenticated(channel(address));
    let at_peer = AdminClient::new(connect("ada", &at.peer)).member_list(MemberListRequest {}).await;
    assert_eq!(at_peer.unwrap_err().code(), Code::Unauthenticated);
    let of_ada = OperatorChange { name: "ada".into(), ..Default::default() };
    let foreign = OperatorsClient::new(connect("vera", &at.internal)).set_own_password(of_ada).await;
    assert_eq!(foreign.unwrap_err().code(), Code::PermissionDenied);

    let file = password_file(&cluster, "another password");
    run_as(&cluster, 1, "vera", "operator password vera --password-file password").await.ok();
    run_as(&cluster, 1, "vera", "member list").await.fails_with(1, "name or password is wrong");
    cluster.ctl(&["--operator", "vera", "--operator-password-file", &file, "member", "list"]).await.ok();

    let follow = LogTailRequest { follow: true, ..Default::default() };
    let mut log = AdminClient::new(connect("ada", &at.internal)).log_tail(follow).await.unwrap().into_inner();
    ctl(&cluster, &["operator", "remove", "ada"]).await.ok();
    let end = soon("the stream ends", async || log.message().await.err()).await;
    assert_eq!(end.code(), Code::Unauthenticated);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_nodes_know_an_operator_at_once_and_without_a_quorum() {
    let mut cluster = start_with_operators(3).await;
    for (node, other) in [(1, 2), (2, 3), (3, 1)] {
        run_as(&cluster, node, "ada", "operator role olga admin").await.ok();
        run_as(&cluster, other, "olga", &format!("db create by_{other}")).await.ok();
        run_as(&cluster, node, "ada", "operator role olga viewer").await.ok();
        run_as(&cluster, other, "olga", "db create late").await.fails_with(1, "needs the role admin");
        let log = cluster.log_of(other);
        assert_eq!(log.matches(r#"user="operator:olga" proof="password""#).count(), 2, "{log}");
        assert!(!log.contains("$2b$"));
    }
    let events = run_as(&cluster, 1, "vera", "event list --kind database").await.ok().stdout;
    assert_eq!(events.matches("(by operator:olga at ").count(), 3, "{events}");
    run_as(&cluster, 1, "ada", "operator remove olga").await.ok();
    run_as(&cluster, 2, "olga", "member list").await.fails_with(1, "name or password is wrong");

    run_as(&cluster, 2, "ada", "leader transfer 2").await.ok();
    cluster.node(1).kill();
    cluster.node(3).kill();
    soon("the lease ends", async || (get(&cluster.addrs(2).http, "/readyz").await.0 == 503).then_some(())).await;
    run_as(&cluster, 2, "vera", "cluster status").await.ok();
    run_as(&cluster, 2, "vera", "health --timeout 2s").await.fails_with(4, "no leader");
    run_as(&cluster, 2, "ada", "snapshot save --stale state").await.fails_with(1, "use the cluster secret");
    let mut save = command(&[cluster.addrs(2).internal], &["--secret", SECRET, "snapshot", "save", "--stale", "state"]);
    let saved = CmdOutput::new(save.current_dir(cluster.home()).output().await.unwrap());
    assert!(saved.ok().stderr.contains("reached no quorum"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_request_that_arrives_after_the_removal_of_its_operator_is_refused() {
    let cluster = start_with_operators(1).await;
    let as_ada = Peers::new(None).with_login("ada", PASSWORD).authenticated(channel(&cluster.addrs(1).internal));
    let (body, pieces) = tokio::sync::mpsc::channel::<Result<Frame<Bytes>, Status>>(1);
    let request = http::Request::post("/roost.admin.v1.Admin/MemberList")
        .header("content-type", "application/grpc")
        .header("grpc-timeout", "60S")
        .body(tonic::body::Body::new(StreamBody::new(ReceiverStream::new(pieces))));
    let response = tokio::spawn(as_ada.oneshot(request.unwrap()));
    // This login queues behind the first request's login.
    run_as(&cluster, 1, "ada", "member list").await.ok();
    ctl(&cluster, &["operator", "remove", "ada"]).await.ok();
    body.send(Ok(Frame::data(Bytes::from_static(&[0; 5])))).await.unwrap();
    drop(body);
    let error = Status::from_header_map(response.await.unwrap().unwrap().headers()).unwrap();
    assert!(error.message().contains("removed during the call"), "{error:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn grants_for_an_object_type_are_restored_unchanged_and_can_be_removed() {
    let cluster = start(1, auth_settings()).await;
    let grant = |kind: &str, object: &str, privilege: &str| GrantEntity {
        role: Some(RoleEntity { name: "helper".into(), ..Default::default() }),
        object: Some(ObjectEntity { name: kind.into() }),
        object_name: object.into(),
        grantor: Some(GrantorEntity {
            user: Some(UserEntity { name: "root".into() }),
            privilege: Some(PrivilegeEntity { name: privilege.into() }),
        }),
        db_name: "default".into(),
    };
    let roles = vec![RoleEntity { name: "helper".into(), ..Default::default() }];
    let grants = vec![grant("Collection", "*", "*"), grant("User", "bob", "SelectUser")];
    let meta = Some(RbacMeta { roles, grants, ..Default::default() });
    let request = as_root(RestoreRbacMetaRequest { rbac_meta: meta, ..Default::default() });
    assert_eq!(cluster.client(1).milvus.restore_rbac(request).await.unwrap().into_inner().reason, "");
    let listed = async || ctl(&cluster, &["grant", "list", "--role", "helper"]).await.ok().stdout;
    assert!(listed().await.contains("default.bob"));
    ctl(&cluster, &["grant", "remove", "helper", "*"]).await.ok();
    ctl(&cluster, &["grant", "remove", "helper", "SelectUser", "--collection", "bob"]).await.ok();
    assert!(!listed().await.contains("helper"));
    assert!(ctl(&cluster, &["grant", "remove", "helper", "*"]).await.ok().stderr.contains("there was no grant"));
}
