//! Tests that the dry run of an import fails if the object store or the configured names are wrong.

use tokio::net::TcpListener;

use super::*;
use crate::support::soon;

/// A recorded file of a live segment.
const FILE: &str = "stats_log/471221620495877213/471221620495877217/471221620496078233/100/471221620496348239";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn missing_files_fail_the_dry_run_and_are_a_problem_after_a_confirmed_import() {
    let (etcd, (store, cluster)) = tokio::join!(RealEtcd::start(), start_on_store(1, Vec::new()));
    fill(&etcd).await;
    let import = format!("import milvus --etcd {}", etcd.endpoint());
    let dry_run = format!("{import} --dry-run");
    let empty = failure_report(run(&cluster, &dry_run).await, 1, "has none of the");
    failure_report(run(&cluster, &import).await, 5, "has none of the");

    create_missing_files(store.path(), &empty);
    assert_eq!(run(&cluster, &dry_run).await.json()["warnings"], serde_json::json!([]));
    std::fs::remove_file(store.path().join(FILE)).unwrap();
    let partial = run(&cluster, &dry_run).await.json();
    assert!(partial["warnings"][0].as_str().unwrap().contains(FILE), "{partial}");
    failure_report(run(&cluster, &import).await, 5, FILE);
    assert!(run(&cluster, &format!("{import} --yes")).await.ok().stderr.contains(FILE));
    cluster.wait_for_problem("files_missing").await;

    create_missing_files(store.path(), &partial);
    let is_mended = async || !run(&cluster, "problems").await.stdout.contains("files_missing");
    soon("the file is found", async || is_mended().await.then_some(())).await;
    std::fs::remove_file(store.path().join(FILE)).unwrap();
    assert_eq!(run(&cluster, "gc run --dry-run --wait").await.json()["missing_files"], 1);
    cluster.wait_for_problem("files_missing").await;
    let doctor = run(&cluster, "doctor").await.json();
    assert_eq!(doctor["rows_in_collections"], partial["rows"]["are moved"]);
    assert_eq!(doctor["incomplete_collections"].as_array().unwrap().len(), 1, "{doctor}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn other_names_and_a_silent_store_fail_the_dry_run() {
    let unresponsive = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let settings = vec![
        ("ROOST_OBJECT_STORAGE_ADDRESS", unresponsive.local_addr().unwrap().to_string()),
        ("ROOST_OBJECT_STORAGE_ACCESS_KEY_ID", "test-key".to_owned()),
        ("ROOST_OBJECT_STORAGE_SECRET_ACCESS_KEY", "test-secret".to_owned()),
        ("ROOST_MILVUS_CLUSTER_NAME", "other".to_owned()),
        ("ROOST_STREAMING_WAL", "pulsar".to_owned()),
    ];
    let (etcd, cluster) = tokio::join!(RealEtcd::start(), Cluster::start_with(1, settings));
    fill(&etcd).await;
    let dry_run = format!("import milvus --etcd {} --dry-run --timeout 4s", etcd.endpoint());
    let refusals = failure_report(run(&cluster, &dry_run).await, 1, "3 reasons")["refusals"].to_string();
    for text in ["give other-rootcoord-dml_0", "WAL is kafka", "cannot look for the recorded files"] {
        assert!(refusals.contains(text), "{refusals}");
    }
    // A cluster without files can be imported even if the object store does not respond.
    etcd.client().delete_prefix("by-dev/meta/datacoord-meta/s/").await.unwrap();
    assert_eq!(failure_report(run(&cluster, &dry_run).await, 1, "2 reasons")["files"]["checked"], 0);
}
