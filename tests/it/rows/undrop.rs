//! A collection is dropped and brought back by `roostctl`, while garbage collection runs.

use std::fs;
use std::process::Stdio;

use serde_json::Value;

use super::RECOVERY;
use super::files::files_in;
use super::life::{Life, NAME};
use super::operator::items;
use crate::support::{Ran, ctl, eventually};

impl Life {
    async fn drop_and_collect(&mut self) {
        self.cluster.ctl(&["--yes", "collection", "drop", NAME]).await.ok();
        self.ctl("gc run --wait").await;
    }

    async fn dropped(&self) -> Vec<Value> {
        items(&self.ctl("collection dropped").await["collections"]).to_vec()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dropped_collection_returns_with_its_flushed_rows_and_indexes() {
    let mut life = Life::begin().await;
    let partition_id = life.partition("part").await;
    life.index().await;
    life.insert(0..3000, 0).await;
    life.insert(5000..5100, partition_id).await;
    life.flush().await;
    life.indexed(3100).await;
    life.delete(0..50).await;
    life.flush().await;
    life.load().await;
    let index_files = life.store.path().join("index_files");
    let built = files_in(&index_files);
    life.insert(9000..9010, 0).await;
    life.keys.retain(|key| *key < 9000);
    life.drop_and_collect().await;

    let dropped = life.dropped().await;
    let [entry] = &dropped[..] else { panic!("{dropped:?}") };
    assert_eq!((&entry["name"], &entry["id"]), (&NAME.into(), &life.collection_id.into()));
    let (file, aside) = (&built[0], life.cluster.home().join("aside"));
    fs::copy(file, &aside).unwrap();
    fs::remove_file(file).unwrap();
    life.cluster.ctl(&["collection", "undrop", NAME]).await.refused(1, "no longer has the file index_files/");
    fs::copy(&aside, file).unwrap();

    assert_eq!(life.ctl(&format!("collection undrop {NAME}")).await["done"], true);
    assert_eq!(life.ctl("task list").await["tasks"], Value::Array(Vec::new()), "nothing is built again");
    assert_eq!(life.partition_id("part").await, partition_id);
    life.indexed(3100).await;
    life.load().await;
    life.check("undropped").await;
    life.insert(3000..3100, 0).await;
    life.delete(50..100).await;
    life.flush().await;
    life.check("undropped and written to").await;

    // The name is dropped a second time, by a collection that keeps it for a while.
    life.drop_and_collect().await;
    let client = life.client();
    client.create(NAME).await.unwrap();
    let id = life.collection_id.to_string();
    life.cluster.ctl(&["collection", "undrop", NAME]).await.refused(1, "choose a new name");
    client.remove(NAME).await.unwrap();
    life.cluster.ctl(&["collection", "undrop", NAME]).await.refused(1, "choose one by its id");
    life.ctl(&format!("collection undrop --id {id}")).await;
    life.load().await;
    life.check("undropped twice").await;
    life.check_files("undropped twice").await;
    let other = life.ctl(&format!("collection undrop {NAME} --as other")).await;
    assert_eq!((&other["name"], life.dropped().await), (&"other".into(), Vec::new()));
    life.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn garbage_collection_ends_the_chance_and_leaves_nothing() {
    let settings = vec![("ROOST_OBJECT_STORAGE_GC_DROP_TOLERANCE_MS", "0".to_owned())];
    let mut life = Life::begin_with(settings, 3).await;
    life.insert(0..100, 0).await;
    life.flush().await;
    life.drop_and_collect().await;
    eventually("the collection is collected", RECOVERY, async || {
        life.ctl("gc run --wait").await;
        life.dropped().await.is_empty().then_some(())
    })
    .await;
    life.cluster.ctl(&["collection", "undrop", NAME]).await.refused(1, "garbage collection has taken it");
    life.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "takes half a minute"]
async fn a_new_leader_finishes_the_undrop_of_many_segments() {
    let mut life = Life::begin().await;
    life.index().await;
    for number in 0..140 {
        let partition_id = life.partition(&format!("part{number}")).await;
        life.insert(20 * number..20 * (number + 1), partition_id).await;
    }
    life.flush().await;
    life.drop_and_collect().await;
    eventually("more segments are kept than one entry moves", RECOVERY, async || {
        (life.dropped().await[0]["segments"].as_i64()? > 256).then_some(())
    })
    .await;

    let leader = life.cluster.leader().await;
    let mut command = ctl::command(&life.cluster.endpoints(), &["--timeout", "60", "collection", "undrop", NAME]);
    let running = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    eventually("the undrop has begun", RECOVERY, async || {
        life.dropped().await.iter().all(|entry| entry["state"] != "kept").then_some(())
    })
    .await;
    life.cluster.restart(leader);
    // The command fails if it was connected to the leader.
    println!("{:?}", Ran::new(running.wait_with_output().await.unwrap()));
    let client = life.client();
    eventually("the collection is back", RECOVERY, async || client.describe(NAME).await.ok()).await;
    life.load().await;
    life.check("undropped under a new leader").await;
    life.indexed(2800).await;
    life.ctl("doctor").await;
    life.end().await;
}
