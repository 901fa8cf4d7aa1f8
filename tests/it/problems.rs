//! Checks that some test triggers each kind of problem, and that each alert maps to a problem kind.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::time::Duration;

use roost::pb::migration::BeginImportRequest;
use roost::pb::migration::migration_client::MigrationClient;
use roost_raft::apply::AppliedPosition;
use roost_raft::kv::{Batch, Space};
use roost_raft::storage::engine::Engine;
use roost_raft::storage::rocks::{RocksBudget, RocksEngine};
use roost_state_machine::state::engine::tables::REPLICATION;

use crate::manual::page::root;
use crate::support::client::channel;
use crate::support::cluster::Cluster;
use crate::support::ctl;
use crate::support::failing_disk::FailingDisk;
use crate::support::wait::{eventually, soon};

/// The problem kind behind each alert. Alerts on a trend or a rate have none, because a node keeps no history.
const ALERTS: &[(&str, Option<&str>)] = &[
    ("RoostUnavailable", Some("no_quorum")),
    ("RoostOneLossFromOutage", Some("member_down")),
    ("RoostMemberDown", Some("member_down")),
    ("RoostLeaderChanges", Some("frequent_elections")),
    ("RoostDiskFull", Some("disk_full")),
    ("RoostDiskFills", None),
    ("RoostSlowDisk", Some("slow_disk")),
    ("RoostStateDamaged", Some("corrupt_state")),
    ("RoostCollectionUnserved", Some("collection_unserved")),
    ("RoostLoadStuck", Some("collection_loading")),
    ("RoostChannelWithoutNode", Some("channel_unserved")),
    ("RoostDdlStuck", Some("broadcast_late")),
    ("RoostCheckpointLags", Some("checkpoint_lag")),
    ("RoostErrors", None),
    ("RoostIndexFails", Some("index_failing")),
    ("RoostTasksWait", Some("no_data_node")),
    ("RoostObjectStoreFails", Some("object_store")),
    ("RoostGarbageHeld", Some("gc_held")),
    ("RoostNoBackups", Some("no_backups")),
    ("RoostBackupFails", Some("backup_failing")),
    ("RoostBackupOld", Some("backup_failing")),
    ("RoostCertificateEnds", Some("certificate_ends")),
    ("RoostNodesDiffer", Some("settings_differ")),
];

fn kinds() -> BTreeSet<String> {
    let source = fs::read_to_string(root().join("src/roostd/monitor/problems/kinds.rs")).unwrap();
    let declared = source.lines().skip_while(|line| *line != "kinds! {").take_while(|line| *line != "}");
    declared.filter_map(|line| Some(line.split('"').nth(1)?.to_owned())).collect()
}

fn read_recursively(path: &Path) -> String {
    match fs::read_dir(path) {
        Ok(entries) => entries.map(|entry| read_recursively(&entry.unwrap().path())).collect(),
        Err(_) => fs::read_to_string(path).unwrap_or_default(),
    }
}

#[test]
fn some_test_waits_for_each_kind() {
    let paths = ["tests/it", "tests/chaos/src", "tests/monitoring/expected_problems.py", "src/roostd/server/tests"];
    let tests: String = paths.iter().map(|path| read_recursively(&root().join(path))).collect();
    let waits = |line: &&str| ["_problem", "kind ==", "[\"kind\"] =="].iter().any(|call| line.contains(call));
    let waiting: String = tests.lines().filter(waits).collect();
    let python = read_recursively(&root().join(paths[2]));
    let is_caused = |kind: &String| [&waiting, &python].iter().any(|text| text.contains(&format!("\"{kind}\"")));
    let untested: Vec<String> = kinds().into_iter().filter(|kind| !is_caused(kind)).collect();
    assert_eq!(untested, [""; 0]);
}

#[test]
fn each_alert_has_a_kind() {
    let rules = fs::read_to_string(root().join("scripts/deploy/monitoring/alerts.yaml")).unwrap();
    let mut alerts: Vec<&str> = rules.lines().filter_map(|line| line.trim().strip_prefix("- alert: ")).collect();
    // RoostProblem is the catch-all alert for kinds that have no alert of their own.
    alerts.retain(|alert| *alert != "RoostProblem");
    assert_eq!(alerts, Vec::from_iter(ALERTS.iter().map(|(alert, _)| *alert)));
    assert!(ALERTS.iter().filter_map(|(_, kind)| *kind).all(|kind| kinds().contains(kind)));
}

async fn shows_problem_at(cluster: &Cluster, id: u64, kind: &str) {
    let stdout = async || ctl::run(&[cluster.addrs(id).internal], &["problems"]).await.stdout;
    soon(kind, async || stdout().await.contains(&format!("[{kind}]")).then_some(())).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_troubles_of_members_are_problems() {
    let mut cluster = Cluster::start(3).await;
    for id in [1, 2, 3, 1, 2, 3, 1] {
        cluster.transfer_to(id).await;
    }
    cluster.wait_for_problem("frequent_elections").await;

    cluster.node(2).settings.push(("ROOST_OBJECT_STORAGE_SECRET_ACCESS_KEY", "half a rotation".to_owned()));
    cluster.restart(2);
    cluster.wait_for_problem("settings_differ").await;
    let stdout = cluster.ctl(&["config", "diff"]).await.ok().stdout;
    assert!(stdout.contains("object_storage.secret_access_key") && !stdout.contains("rotation"), "{stdout}");

    soon("the removal", async || (cluster.ctl(&["--yes", "member", "remove", "3"]).await.code == 0).then_some(()))
        .await;
    shows_problem_at(&cluster, 3, "member_removed").await;

    cluster.start_unlisted(4);
    shows_problem_at(&cluster, 4, "uninitialized").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_report_shows_what_has_happened_before_the_call() {
    let mut cluster = Cluster::start(3).await;
    let followers = cluster.followers().await;
    let endpoints = [cluster.addrs(followers[0]).internal];
    let report = async || {
        let stdout = ctl::run(&endpoints, &["-o", "json", "problems"]).await.stdout;
        serde_json::from_str::<serde_json::Value>(&stdout).unwrap()
    };
    // An overloaded node may return stale check results, but must then mark them as stale.
    let is_new = |found: &serde_json::Value| found["age_ms"] == 0 && found["complete"] == true;
    let has = |found: &serde_json::Value, kind: &str| found["problems"].to_string().contains(kind);
    let first = soon("new checks", async || Some(report().await).filter(is_new)).await;
    assert!(has(&first, "no_backups") && !has(&first, "member_down"), "{first}");

    cluster.ctl(&["config", "set", "backup.external=true"]).await.ok();
    cluster.node(followers[1]).kill();
    let next = report().await;
    assert!(!is_new(&next) || has(&next, "member_down") && !has(&next, "no_backups"), "{next}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_certificate_that_ends_and_an_open_import_are_problems() {
    let dir = tempfile::tempdir().unwrap();
    let path = |name: &str| dir.path().join(name).display().to_string();
    ctl::run(&[], &["cert", "create", "--dir", &path(""), "--days", "3", "node"]).await.ok();
    let settings = vec![
        ("ROOST_TLS_MODE", "allow".to_owned()),
        ("ROOST_TLS_CERTIFICATE", path("node/node.crt")),
        ("ROOST_TLS_KEY", path("node/node.key")),
        ("ROOST_TLS_AUTHORITY", path("node/ca.crt")),
    ];
    let cluster = Cluster::start_with(1, settings).await;
    cluster.wait_for_problem("certificate_ends").await;
    fs::create_dir(path("new")).unwrap();
    ctl::run(&[], &["cert", "create", "--dir", &path("new"), "--days", "90", "node"]).await.ok();
    for file in ["node/node.crt", "node/node.key", "node/ca.crt"] {
        fs::rename(dir.path().join("new").join(file), path(file)).unwrap();
    }
    cluster.wait_for_end_of_problem("certificate_ends").await;

    let begin =
        BeginImportRequest { digest: vec![1; 32], batches: 1, root_path: "by-dev".into(), ..Default::default() };
    let mut migration = MigrationClient::new(channel(&cluster.addrs(1).internal));
    soon("the import begins", async || migration.begin_import(begin.clone()).await.ok()).await;
    cluster.wait_for_problem("migration_open").await;
    cluster.ctl(&["--yes", "import", "milvus", "--abort"]).await.ok();
    cluster.wait_for_end_of_problem("migration_open").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_syncs_are_a_problem() {
    let mut cluster = Cluster::prepare(1, Vec::new());
    let disk = FailingDisk::attach(cluster.node(1));
    cluster.start_all();
    cluster.ready().await;
    disk.set_sync_delay(Duration::from_millis(100));
    // On a busy machine, the node blames the processor.
    let names_problem = |report: &str| ["slow_disk", "starved_cpu"].iter().any(|kind| report.contains(kind));
    soon("the syncs are reported", async || {
        cluster.client(1).create(&format!("more_{}", rand::random::<u32>())).await.ok()?;
        names_problem(&cluster.ctl(&["problems"]).await.stdout).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_election_that_has_not_begun_is_a_problem() {
    let slow = [
        ("ROOST_RAFT_ELECTION_MIN_MS", "5000"),
        ("ROOST_RAFT_ELECTION_MAX_MS", "6000"),
        ("ROOST_RAFT_QUORUM_LOSS_PROBE_MS", "20000"),
    ];
    let mut cluster = Cluster::start_with(3, slow.map(|(name, value)| (name, value.to_owned())).into()).await;
    let leader = cluster.leader().await;
    let follower = cluster.followers().await[0];
    cluster.node(leader).pause();
    shows_problem_at(&cluster, follower, "no_leader").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_without_backups_is_told_until_its_operator_declines() {
    let cluster = Cluster::start(1).await;
    cluster.wait_for_problem("no_backups").await;
    assert!(!cluster.ctl(&["health"]).await.stdout.contains("backup"));
    cluster.ctl(&["config", "set", "backup.external=true"]).await.ok();
    soon("silence", async || (!cluster.ctl(&["problems"]).await.stdout.contains("no_backups")).then_some(())).await;
}

/// Writes an undecodable row and a matching state hash on one node, as if it had applied an entry incorrectly.
async fn corrupt_row(cluster: &mut Cluster, id: u64) {
    cluster.stop(id).await;
    let engine = RocksEngine::open(&cluster.node(id).data_dir().join("db"), RocksBudget::default()).unwrap();
    let key = REPLICATION.key(&());
    let mut position = AppliedPosition::read(&engine).unwrap();
    let mut batch = Batch::default();
    position.hash.add(Space::STATE, &key, b"\xff");
    batch.put(Space::STATE, key, *b"\xff");
    position.put(&mut batch).unwrap();
    engine.write(batch).unwrap();
    engine.sync().unwrap();
    drop(engine);
    cluster.node(id).start();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_row_that_a_check_cannot_read_is_a_problem() {
    let mut cluster = Cluster::start(1).await;
    corrupt_row(&mut cluster, 1).await;
    cluster.wait_for_problem("check_failed").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "the nodes compare their states once a minute"]
async fn slowly_a_node_with_another_state_is_a_problem() {
    let mut cluster = Cluster::start(3).await;
    let odd = cluster.followers().await[0];
    corrupt_row(&mut cluster, odd).await;
    eventually("the node stops", Duration::from_secs(180), async || cluster.node(odd).has_exited().then_some(())).await;
    cluster.wait_for_problem("corrupt_state").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_gets_no_entries_is_a_problem() {
    let mut cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    let deaf = cluster.followers().await[0];
    let elsewhere = cluster.addrs(9).peer;
    cluster.node(deaf).settings.push(("ROOST_LISTEN_PEER", elsewhere));
    cluster.restart(deaf);
    // The check that gates a rolling restart must fail even in the first seconds.
    soon("the node answers", async || {
        (ctl::run(&[cluster.addrs(deaf).internal], &["cluster", "status"]).await.code == 0).then_some(())
    })
    .await;
    assert_ne!(cluster.ctl(&["cluster", "health"]).await.code, 0);
    shows_problem_at(&cluster, leader, "member_behind").await;
    assert_eq!(crate::http::get(&cluster.addrs(deaf).http, "/readyz").await.0, 503);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn roostctl_waits_for_a_slow_node_as_long_as_it_is_told() {
    let mut cluster = Cluster::start(1).await;
    cluster.node(1).pause();
    let endpoints = cluster.endpoints();
    let waiting = tokio::spawn(async move { ctl::run(&endpoints, &["status", "--timeout", "60"]).await });
    // This second command starts later, and lasts longer than roostctl waits before it tries another endpoint.
    cluster.ctl(&["status", "--timeout", "3"]).await.fails_with(3, "no answer in time");
    cluster.node(1).resume();
    waiting.await.unwrap().ok();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_description_does_not_steer_the_terminal() {
    let cluster = Cluster::start(1).await;
    let create = ["role", "create", "reader", "--description", "a\x1b[31mb\nFORGED"];
    soon("the role", async || (cluster.ctl(&create).await.code == 0).then_some(())).await;
    for command in [&["role", "list"][..], &["role", "describe", "reader"]] {
        let stdout = cluster.ctl(command).await.ok().stdout;
        assert!(stdout.contains(r"a\u001b[31mb\nFORGED"), "{stdout}");
    }
}
