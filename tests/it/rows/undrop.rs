//! Tests dropping a collection and recovering it with `roostctl`, while garbage collection runs.

use std::fs;
use std::process::Stdio;

use roost::pb::sim::{Knobs, Power, WriteRequest};
use serde_json::Value;

use super::TIMEOUT;
use super::files::files_in;
use super::life::{NAME, TestEnv};
use super::operator::items;
use crate::support::{CmdOutput, ctl, eventually};

impl TestEnv {
    async fn drop_and_collect(&mut self) {
        self.cluster.ctl(&["--yes", "collection", "drop", NAME]).await.ok();
        self.ctl("gc run --wait").await;
    }

    async fn list_dropped(&self) -> Vec<Value> {
        items(&self.ctl("collection dropped").await["collections"]).to_vec()
    }

    /// Leaves 80 rows, of which only a flush would have 100 in files.
    async fn write_past_a_flush(&mut self) {
        self.create_index().await;
        self.insert(0..100, 0).await;
        self.flush().await;
        self.delete(0..30).await;
        self.insert(100..110, 0).await;
    }

    async fn undrop_and_check(&mut self, flags: &str) -> usize {
        self.ctl(&format!("--timeout 60 collection undrop --id {}{flags}", self.collection_id)).await;
        self.load().await;
        self.check_rows("undropped").await.len()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_undrop_has_every_write_that_was_acknowledged_until_the_wals_closed() {
    let mut env = TestEnv::start().await;
    env.write_past_a_flush().await;
    env.client().remove(NAME).await.unwrap();
    assert_eq!(env.undrop_and_check("").await, 80);

    // This writer does not hear of the drop. Each of its keys is in one shard, so a refused write has no effect.
    env.set_role_knobs("streamingnode", Knobs { slow_ms: 20, ..Knobs::default() }).await;
    env.client().remove(NAME).await.unwrap();
    let request = WriteRequest { collection_id: env.collection_id, ..WriteRequest::default() };
    for key in 1000.. {
        if env.sim.write(WriteRequest { inserts: vec![key], ..request.clone() }).await.is_err() {
            break;
        }
        env.keys.insert(key);
        if key % 2 == 1 && env.sim.write(WriteRequest { deletes: vec![key - 1], ..request.clone() }).await.is_ok() {
            env.keys.remove(&(key - 1));
        }
    }
    env.set_role_knobs("streamingnode", Knobs::default()).await;
    assert!(env.undrop_and_check("").await > 80);
    env.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_drop_without_streaming_nodes_answers_and_is_flushed_by_the_next_leader() {
    let mut env = TestEnv::start().await;
    env.write_past_a_flush().await;
    env.set_role_power("streamingnode", Power::Crashed).await;
    env.client().remove(NAME).await.unwrap();
    assert_eq!(env.list_dropped().await[0]["state"], "flushing");
    let leader = env.cluster.leader().await;
    env.cluster.restart(leader);
    env.cluster.ready().await;
    env.set_role_power("streamingnode", Power::Running).await;
    env.cluster.wait_for_broadcasts().await;
    assert_eq!(env.undrop_and_check("").await, 80);
    env.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_undrop_that_may_lack_writes_needs_consent() {
    let mut env = TestEnv::start_with(vec![("ROOST_RAFT_APPLY_VERSION_MAX", "12".to_owned())], 3).await;
    env.write_past_a_flush().await;
    env.flush().await;
    env.client().remove(NAME).await.unwrap();
    assert_eq!(env.list_dropped().await[0]["state"], "incomplete");
    env.cluster.ctl(&["collection", "undrop", NAME]).await.fails_with(1, "repeat the undrop with --allow-incomplete");
    assert_eq!(env.undrop_and_check(" --allow-incomplete").await, 80);
    env.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dropped_collection_returns_with_its_rows_and_indexes() {
    let mut env = TestEnv::start().await;
    let partition_id = env.ensure_partition("part").await;
    env.create_index().await;
    env.insert(0..3000, 0).await;
    env.insert(5000..5100, partition_id).await;
    env.flush().await;
    env.wait_indexed(3100).await;
    env.delete(0..50).await;
    env.flush().await;
    env.load().await;
    let index_files = env.store.path().join("index_files");
    let built = files_in(&index_files);
    env.insert(9000..9010, 0).await;
    env.delete(100..130).await;
    env.drop_and_collect().await;

    let dropped = env.list_dropped().await;
    let [entry] = &dropped[..] else { panic!("{dropped:?}") };
    assert_eq!((&entry["name"], &entry["id"]), (&NAME.into(), &env.collection_id.to_string().into()));
    let file = &built[0];
    let aside = env.cluster.home().join("aside");
    fs::copy(file, &aside).unwrap();
    fs::remove_file(file).unwrap();
    env.cluster.ctl(&["collection", "undrop", NAME]).await.fails_with(1, "no longer has the file index_files/");
    fs::copy(&aside, file).unwrap();

    assert_eq!(env.ctl(&format!("collection undrop {NAME}")).await["done"], true);
    assert_eq!(env.partition_id("part").await, partition_id);
    env.load().await;
    env.check_rows("undropped").await;
    assert_eq!(files_in(&index_files), built, "nothing is built again");
    env.insert(3000..3100, 0).await;
    env.delete(50..100).await;
    env.flush().await;
    env.check_rows("undropped and written to").await;
    let id = env.collection_id.to_string();
    for selector in [NAME, &format!("--id={id}")] {
        env.cluster
            .ctl(&["collection", "undrop", selector])
            .await
            .fails_with(1, "an earlier undrop may have succeeded");
    }

    // A second collection takes the same name for a while, and is then dropped too.
    env.drop_and_collect().await;
    let client = env.client();
    client.create(NAME).await.unwrap();
    env.cluster.ctl(&["collection", "undrop", NAME]).await.fails_with(1, "choose a new name");
    client.remove(NAME).await.unwrap();
    env.cluster.ctl(&["collection", "undrop", NAME]).await.fails_with(1, "choose one by its id");
    env.ctl(&format!("collection undrop --id {id}")).await;
    env.load().await;
    env.check_rows("undropped twice").await;
    env.check_files("undropped twice").await;
    let other = env.ctl(&format!("collection undrop {NAME} --as other")).await;
    assert_eq!((&other["name"], env.list_dropped().await), (&"other".into(), Vec::new()));
    env.cluster.ctl(&["collection", "undrop", NAME, "--as", "other"]).await.fails_with(1, "collection other (id");
    env.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn garbage_collection_ends_the_chance_and_leaves_nothing() {
    let settings = vec![("ROOST_OBJECT_STORAGE_GC_DROP_TOLERANCE_MS", "0".to_owned())];
    let mut env = TestEnv::start_with(settings, 3).await;
    env.insert(0..100, 0).await;
    env.flush().await;
    env.drop_and_collect().await;
    eventually("the collection is collected", TIMEOUT, async || {
        env.ctl("gc run --wait").await;
        env.list_dropped().await.is_empty().then_some(())
    })
    .await;
    env.cluster.ctl(&["collection", "undrop", NAME]).await.fails_with(1, "garbage collection has removed it");
    env.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "takes half a minute"]
async fn a_new_leader_finishes_the_undrop_of_many_segments() {
    let mut env = TestEnv::start().await;
    env.create_index().await;
    for number in 0..140 {
        let partition_id = env.ensure_partition(&format!("part{number}")).await;
        env.insert(20 * number..20 * (number + 1), partition_id).await;
    }
    env.flush().await;
    env.drop_and_collect().await;
    eventually("more segments are kept than one entry moves", TIMEOUT, async || {
        (env.list_dropped().await[0]["segments"].as_i64()? > 256).then_some(())
    })
    .await;

    let leader = env.cluster.leader().await;
    let mut command = ctl::command(&env.cluster.endpoints(), &["--timeout", "60", "collection", "undrop", NAME]);
    let running = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    eventually("the undrop has begun", TIMEOUT, async || {
        env.list_dropped().await.iter().all(|entry| entry["state"] != "kept").then_some(())
    })
    .await;
    env.cluster.restart(leader);
    // The command fails if it was connected to the leader.
    println!("{:?}", CmdOutput::new(running.wait_with_output().await.unwrap()));
    let client = env.client();
    eventually("the collection is back", TIMEOUT, async || client.describe(NAME).await.ok()).await;
    env.load().await;
    env.check_rows("undropped under a new leader").await;
    env.wait_indexed(2800).await;
    env.ctl("doctor").await;
    env.finish().await;
}
