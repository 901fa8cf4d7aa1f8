//! Secrets come from files, and are replaced while the cluster runs.

use std::fs;
use std::path::Path;

use roost::cluster::keyring::fingerprint;
use roost::pb::milvus::ListDatabasesRequest;

use super::*;
use crate::support::client::{accepted, new_collection};

const NEW: &str = "the next secret of the tests";
const PASSWORD: &str = "the password of Milvus alone";
const KEY: &str = r#"{"key":"YQ=="}"#;

/// Replaces the link to a file, as Kubernetes does.
fn mount(home: &Path, secrets: &[&str]) {
    let version = tempfile::tempdir_in(home).unwrap().keep().join("secret");
    fs::write(&version, secrets.join("\r\n")).unwrap();
    std::os::unix::fs::symlink(version, home.join("next")).unwrap();
    fs::rename(home.join("next"), home.join("secret")).unwrap();
}

fn reconfigure(cluster: &mut Cluster, id: u64, secret_line: &str) {
    let path = cluster.node(id).home.join("roost.yaml");
    let yaml = fs::read_to_string(&path).unwrap();
    fs::write(path, yaml.replace(&format!("secret: {SECRET:?}"), secret_line)).unwrap();
    cluster.node(id).hang_up();
}

fn is_in_force(cluster: &Cluster, id: u64, secrets: &[&str]) -> bool {
    let fingerprints: Vec<String> = secrets.iter().copied().map(fingerprint).collect();
    cluster.log_of(id).contains(&format!("key=cluster.secret fingerprints={}\n", fingerprints.join(",")))
}

/// Makes a relayed write, a forwarded one and a read on each node. None is repeated, and none may fail.
async fn call_all(cluster: &Cluster, token: &str) {
    for id in cluster.ids() {
        let (status, answer) = post(&cluster.at(id).client, "/v3/kv/put", token, KEY).await;
        assert_eq!(status, 200, "{answer}");
        let mut milvus = cluster.client(id).milvus;
        let created = milvus.create_collection(by_root(new_collection("books").into_inner())).await;
        accepted(Some(created.unwrap().into_inner())).unwrap();
        let listed = milvus.list_databases(by_root(ListDatabasesRequest::default())).await;
        accepted(listed.unwrap().into_inner().status).unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rotation_in_three_steps_fails_no_call() {
    let mut cluster = start(3, [secured(), vec![("ROOST_MILVUS_PASSWORD", PASSWORD.into())]].concat()).await;
    let token = log_in(&cluster.at(1).client, PASSWORD).await.unwrap();
    let old_token = log_in(&cluster.at(1).client, SECRET).await.unwrap();
    for (step, secrets) in [&[SECRET, NEW][..], &[NEW, SECRET], &[NEW]].into_iter().enumerate() {
        for id in cluster.ids() {
            let home = cluster.node(id).home.clone();
            mount(&home, secrets);
            if step == 0 {
                reconfigure(&mut cluster, id, &format!("secret_file: {:?}", home.join("secret")));
            }
            soon("the node takes the step", async || {
                let is_taken = is_in_force(&cluster, id, secrets);
                call_all(&cluster, &token).await;
                is_taken.then_some(())
            })
            .await;
        }
    }
    for id in cluster.ids() {
        let log = cluster.log_of(id);
        for text in ["missing or wrong", "need a restart", SECRET, NEW, PASSWORD] {
            assert!(!log.contains(text), "node {id} has logged: {text}");
        }
    }
    // Raft's connections are checked when they open.
    cluster.restart(3);
    ready(&cluster).await;
    call_all(&cluster, &token).await;
    let file = cluster.node(1).home.join("secret");
    cluster.ctl(&["--secret-file", file.to_str().unwrap(), "member", "list"]).await.ok();
    ctl(&cluster, &["member", "list"]).await.refused(1, "missing or wrong");
    assert_eq!(post(&cluster.at(1).client, "/v3/kv/put", &old_token, KEY).await.0, 401);
    for (secret, status) in [(SECRET, 401), (NEW, 404)] {
        assert_eq!(post(&cluster.at(1).http, "/management/none", &format!("Bearer {secret}"), "").await.0, status);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn passwords_come_from_files_and_outlast_a_bad_one() {
    let folder = tempfile::tempdir().unwrap();
    let [milvus, root] = ["secret", "root"].map(|name| folder.path().join(name).display().to_string());
    mount(folder.path(), &[PASSWORD]);
    fs::write(&root, "\u{feff}from a file\r\n").unwrap();
    let files = vec![("ROOST_MILVUS_PASSWORD_FILE", milvus), ("ROOST_SECURITY_DEFAULT_ROOT_PASSWORD_FILE", root)];
    let mut cluster = start(1, [secured(), files].concat()).await;
    let mut request = tonic::Request::new(ListDatabasesRequest::default());
    request.metadata_mut().insert("authorization", BASE64_STANDARD.encode("root:from a file").parse().unwrap());
    cluster.client(1).milvus.list_databases(request).await.unwrap();

    mount(folder.path(), &[]);
    soon("the node names the fault", async || cluster.log_of(1).contains("has no secret").then_some(())).await;
    assert!(log_in(&cluster.at(1).client, PASSWORD).await.is_some());
    mount(folder.path(), &["another password of Milvus"]);
    soon("the file is read", async || log_in(&cluster.at(1).client, "another password of Milvus").await).await;
    assert_eq!(cluster.log_of(1).matches("has no secret").count(), 1);

    reconfigure(&mut cluster, 1, &format!("secret: {NEW:?}"));
    soon("SIGHUP replaces a value", async || is_in_force(&cluster, 1, &[NEW]).then_some(())).await;
    cluster.ctl(&["--secret", NEW, "member", "list"]).await.ok();
}
