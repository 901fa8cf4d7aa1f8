//! Tests that calls through every API are recorded in the audit log.

use roost::pb::milvus::{CreateCredentialRequest, CreateRoleRequest, RoleEntity};

use super::*;
use crate::support::ctl;

const PASSWORD: &str = "hunter2hunter2";

/// Returns the audit lines of all nodes that contain every one of these texts.
fn audit_lines(cluster: &Cluster, texts: &[&str]) -> Vec<String> {
    let log: String = cluster.ids().into_iter().map(|id| cluster.log_of(id)).collect();
    let matches = |line: &&str| line.contains(" audit: ") && texts.iter().all(|text| line.contains(text));
    log.lines().filter(matches).map(str::to_owned).collect()
}

async fn assert_one_line(cluster: &Cluster, method: &str, texts: &[&str]) {
    let method = format!("method=\"{method}\"");
    // Skip attempts that failed as unavailable, which roostctl retries during an election.
    let completed =
        || Vec::from_iter(audit_lines(cluster, &[&method]).into_iter().filter(|line| !line.contains("code=-14")));
    let found = soon(&method, async || Some(completed()).filter(|found| !found.is_empty())).await;
    assert!(found.len() == 1 && found[0].contains("source=127.0.0.1:"), "{found:?}");
    assert!(texts.iter().all(|text| found[0].contains(text)), "{texts:?}: {found:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn changes_and_commands_leave_one_line_with_their_arguments() {
    let cluster = start_with_proxy(3).await;
    let root = r#"user="root" proof="password""#;
    let done = r#"outcome="done""#;
    // At least one of these two nodes forwards its call.
    let role = CreateRoleRequest { entity: Some(RoleEntity { name: "r".into(), ..Default::default() }), base: None };
    cluster.client(1).milvus.create_role(as_root(role)).await.unwrap();
    assert_one_line(&cluster, "CreateRole", &[root, done, r#""name":"r""#]).await;
    let password = BASE64_STANDARD.encode(PASSWORD);
    let user = CreateCredentialRequest { username: "alice".into(), password: password.clone(), ..Default::default() };
    cluster.client(2).milvus.create_credential(as_root(user)).await.unwrap();
    assert_one_line(&cluster, "CreateCredential", &[root, done, r#""username":"alice""#]).await;

    let address = cluster.addrs(1).client;
    let create = "/v2/vectordb/users/create";
    post(&address, create, ROOT, &json!({ "userName": "bob", "password": PASSWORD }).to_string()).await;
    assert_one_line(&cluster, create, &[root, done, r#""userName":"bob""#]).await;
    let token = log_in(&address, SECRET).await.unwrap();
    assert_eq!(post(&address, "/v3/maintenance/snapshot", &token, "{}").await.0, 200);
    assert_one_line(&cluster, "Snapshot", &[r#"proof="secret""#, done]).await;

    let file = cluster.home().join("backup");
    let commands: [(&[&str], &str, &[&str]); 7] = [
        (&["role", "grant", "r", "alice"], "OperateUserRole", &[done, "AddUserToRole", r#""role_name":"r""#]),
        (
            &["grant", "add", "r", "Search", "--collection", "books"],
            "OperatePrivilege",
            &[done, "Search", r#""type":"Grant""#],
        ),
        (&["grant", "condition", "r", "Insert", "weekday < 6"], "SetCondition", &["refused", "weekday < 6"]),
        (&["snapshot", "save", file.to_str().unwrap()], "SnapshotSave", &[done]),
        (&["gc", "pause", "--minutes", "30", "--ticket", "night"], "PauseGarbageCollection", &[done, "night"]),
        (&["node", "freeze", "4711"], "Freeze", &["refused", "4711"]),
        (&["leader", "transfer", "2"], "LeaderTransfer", &[r#""to":2"#]),
    ];
    for (words, method, texts) in commands {
        let mut command = ctl::command(&cluster.endpoints(), &[&["--secret", SECRET, "--yes"], words].concat());
        command.env_remove("SUDO_USER").env("USER", "olga").output().await.unwrap();
        assert_one_line(&cluster, method, &[&[r#"user="olga" proof="secret""#], texts].concat()).await;
    }
    for secret in [PASSWORD, &*password, &*token, SECRET, "$2b$"] {
        assert_eq!(audit_lines(&cluster, &[secret]), [""; 0]);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wrong_secrets_leave_lines_at_a_limited_rate() {
    let cluster = start(1, auth_settings()).await;
    let at = cluster.addrs(1);
    let denied = r#"outcome="denied""#;
    for address in [at.internal, at.peer] {
        let before = audit_lines(&cluster, &[denied, "shared secret"]).len();
        ctl::run(&[address], &["--secret", "a guess, and a long one", "member", "list"]).await;
        assert!(audit_lines(&cluster, &[denied, "shared secret"]).len() > before);
    }
    for _ in 0..200 {
        assert_eq!(log_in(&at.client, "a guess").await, None);
    }
    let count = audit_lines(&cluster, &[denied, r#"method="Authenticate""#, "source=127.0.0.1:"]).len();
    assert!((1..=100).contains(&count) && !cluster.log_of(1).contains("a guess"), "{count}");
}
