//! Tests `roostctl collection history` and `collection restore`. Whether the rows are right is tested in `rows`.

use roost::pb::sim::WriteRequest;
use serde_json::Value;
use tempfile::TempDir;

use crate::support::config::slow_elections;
use crate::support::etcd::enabled;
use crate::support::sim::Sim;
use crate::support::{Cluster, CmdOutput, ctl, soon};

/// A cluster whose collection `books` has 100 saved rows, and 70 deletes that are not saved yet.
struct Fixture {
    cluster: Cluster,
    store: TempDir,
    _sim: Sim,
}

impl Fixture {
    async fn start() -> Self {
        let store = tempfile::tempdir().unwrap();
        let root = store.path().display().to_string();
        let mut settings =
            vec![("ROOST_OBJECT_STORAGE_KIND", "local".to_owned()), ("ROOST_OBJECT_STORAGE_ROOT_PATH", root.clone())];
        settings.extend(enabled());
        settings.extend(slow_elections());
        let cluster = Cluster::start_with(3, settings).await;
        let flags = [format!("--store={root}"), format!("--store-root={root}")];
        let sim = cluster.start_sim(9, &["--nodes=1", "--data-nodes=1", "--register=etcd", &flags[0], &flags[1]]);
        soon("the streaming node has all channels", async || {
            sim.nodes().await.ok()?.iter().any(|node| node.channels.len() == 16).then_some(())
        })
        .await;
        cluster.client(1).create("books").await.unwrap();
        let collection_id = cluster.client(1).describe("books").await.unwrap().collection_id;
        let write = WriteRequest { collection_id, ..WriteRequest::default() };
        sim.write(WriteRequest { inserts: (0..100).collect(), ..write.clone() }).await.unwrap();
        sim.flush(collection_id).await.unwrap();
        sim.write(WriteRequest { deletes: (0..70).collect(), ..write }).await.unwrap();
        Fixture { cluster, store, _sim: sim }
    }
}

async fn run(endpoints: &[String], line: &str) -> CmdOutput {
    ctl::run(endpoints, &format!("--timeout 60 --json {line}").split(' ').collect::<Vec<_>>()).await
}

fn deletes(events: &Value) -> Option<&Value> {
    events.as_array().unwrap().iter().find(|event| event["kind"] == "deleted")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_wrong_delete_is_found_previewed_and_restored_while_the_leader_dies() {
    let mut fixture = Fixture::start().await;
    let endpoints = fixture.cluster.endpoints();
    let run = async |line: &str| run(&endpoints, line).await;

    let password = fixture.cluster.home().join("password");
    std::fs::write(&password, "a viewer's password").unwrap();
    let password = password.display();
    run(&format!("operator add vera --role viewer --password-file {password}")).await.ok();
    let viewed = run(&format!("--operator vera --operator-password-file {password} collection history books")).await;
    assert!(viewed.ok().stderr.contains("may be missing, because a flush needs the role operator"));

    let history = run("collection history books").await.json();
    let burst = deletes(&history["events"]).unwrap();
    assert_eq!(burst["rows"], 70, "{history}");
    let before = burst["before"].as_str().unwrap();
    let preview = run(&format!("collection restore books --at {before} --dry-run")).await.json();
    assert_eq!((&preview["at_ms"], &preview["collection_id"]), (&burst["before_ms"], &history["collection_id"]));
    assert!(preview["rows"] == 100 && deletes(&preview["undone"]).is_some(), "{preview}");

    run("db create shop").await.ok();
    let restore = format!("collection restore books --at {before} --as old --to-db shop");
    let leader = fixture.cluster.leader().await;
    let (restored, ()) = tokio::join!(run(&restore), async {
        soon("the restore has begun", async || {
            (run("collection describe old --db shop").await.code == 0).then_some(())
        })
        .await;
        fixture.cluster.node(leader).kill();
    });
    let restored = restored.json();
    assert!(restored["job"].is_string() && restored["done"] == true, "{restored}");
    assert_eq!(run("collection-snapshot jobs").await.json()["jobs"][0]["at_ms"], burst["before_ms"]);
    assert_eq!(run(&restore).await.error()["code"], "already_exists");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_refused_or_failed_restore_has_a_code() {
    let fixture = Fixture::start().await;
    let endpoints = fixture.cluster.endpoints();
    let run = async |line: &str| run(&endpoints, line).await;
    for line in ["collection history none", "collection restore none --at 0s --as old"] {
        assert_eq!(run(line).await.error()["code"], "not_found", "{line}");
    }
    assert_eq!(run("collection restore books --at 0s --as old --to-db none").await.error()["code"], "not_found");
    assert_eq!(run("collection restore books --at 10 --as old").await.error()["code"], "usage");

    run("collection history books").await.ok();
    std::fs::remove_dir_all(fixture.store.path().join("delta_log")).unwrap();
    let failed = run("collection restore books --at 0s --as old").await.error();
    assert!(failed["code"] == "failed" && failed["message"].as_str().unwrap().contains("has failed"), "{failed}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_window_of_a_database_shows_in_its_history_and_storage() {
    let cluster = Cluster::start(1).await;
    cluster.client(1).create("books").await.unwrap();
    let endpoints = cluster.endpoints();
    for (line, window_ms) in [("set default --history 7d", 604_800_000), ("unset default history", 86_400_000)] {
        run(&endpoints, &format!("ceiling {line}")).await.ok();
        assert_eq!(run(&endpoints, "collection history books --no-flush").await.json()["window_ms"], window_ms);
        assert_eq!(run(&endpoints, "storage list").await.json()["collections"][0]["window_ms"], window_ms);
    }
    let listed = cluster.ctl(&["ceiling", "list", "default"]).await.ok().stdout;
    assert!(listed.lines().any(|line| line.split_whitespace().eq(["default", "history", "-", "1d", "-"])), "{listed}");
}
