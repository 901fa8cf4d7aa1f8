//! Tests `roostctl wal change`: no write is lost, whatever ends in whichever step, and backups work across it.

use std::cell::Cell;
use std::time::Duration;

use roost::pb::sim::{Knobs, Power};
use serde_json::Value;
use tempfile::TempDir;

use super::TIMEOUT;
use super::life::{NAME, TestEnv};
use crate::backup::settings;
use crate::support::{ctl, eventually};

/// What the leader logs when a channel enters each stage.
const STEPS: [&str; 4] = ["step=Flush", "step=Hold", "step=Close", "step=Switch"];

/// Starts on Woodpecker, or on Pulsar with `--unfenced`. The collection is loaded, and has unflushed writes.
async fn start(flags: &[&str]) -> (TestEnv, TempDir) {
    let backups = tempfile::tempdir().unwrap();
    let flags = Vec::from_iter(flags.iter().map(|flag| (*flag).to_owned()));
    let mut env = TestEnv::start_with_flags(settings(backups.path(), 5), 8, None, &flags).await;
    env.create_index().await;
    env.insert(0..100, 0).await;
    env.flush().await;
    env.load().await;
    env.write(100).await;
    (env, backups)
}

impl TestEnv {
    /// Inserts ten keys from `first` on, and deletes an earlier one.
    async fn write(&mut self, first: i64) {
        self.insert(first..first + 10, 0).await;
        self.delete([first - 7]).await;
    }

    /// Writes and searches until the work is done.
    async fn serve_during<T>(&mut self, first: i64, work: impl Future<Output = T>) -> T {
        let is_done = Cell::new(false);
        let work = async {
            let result = work.await;
            is_done.set(true);
            result
        };
        let serve = async {
            for first in (first..).step_by(10).take_while(|_| !is_done.get()) {
                self.write(first).await;
                self.check_rows("during the change").await;
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        tokio::join!(work, serve).0
    }

    async fn assert_all_in(&mut self, kind: &str) {
        let status = self.ctl("wal status").await;
        assert!(
            channels(&status).iter().all(|channel| channel["kind"] == kind && channel["stage"].is_null()),
            "{status}"
        );
        self.check_rows(kind).await;
        self.flush().await;
        self.release().await;
        self.load().await;
        self.check_rows("loaded again").await;
    }

    fn count_in_logs(&self, text: &str) -> usize {
        self.cluster.ids().into_iter().map(|id| self.cluster.log_of(id).matches(text).count()).sum()
    }

    async fn wait_for_obstacle(&self, text: &str) -> Value {
        eventually(text, TIMEOUT * 2, async || {
            let status = self.cluster.ctl(&["-o", "json", "wal", "status"]).await;
            status.stdout.contains(text).then(|| status.json())
        })
        .await
    }
}

fn channels(status: &Value) -> &[Value] {
    status["channels"].as_array().unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_wal_changes_there_and_back_under_writes_and_searches() {
    let (mut env, _backups) = start(&["--wals=woodpecker,kafka"]).await;
    // On Milvus 2.6, the delegator that is not on the WAL's node never reaches the new WAL.
    env.ctl(&format!("replica set {NAME} --replicas 2")).await;
    let endpoints = env.cluster.endpoints();
    for (kind, first) in [("kafka", 110), ("woodpecker", 1_000_000)] {
        let changed = env.serve_during(first, ctl::run(&endpoints, &["-y", "wal", "change", kind])).await.ok();
        assert_eq!(changed.stdout.trim(), format!("all 16 channels are in {kind}"));
        env.assert_all_in(kind).await;
        env.ctl(&format!("replica set {NAME} --replicas 2")).await;
    }
    assert!(env.count_in_logs("stopping a delegator for the new WAL") > 0);
    env.cluster.ctl(&["wal", "change", "woodpecker"]).await.ok();
    env.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_target_that_a_node_cannot_use_is_refused_before_any_pause() {
    let (mut env, _backups) = start(&["--wals=woodpecker,kafka"]).await;
    let terms = async |env: &TestEnv| {
        Vec::from_iter(channels(&env.ctl("channel list").await).iter().map(|channel| channel["term"].clone()))
    };
    let before = terms(&env).await;
    env.cluster.ctl(&["wal", "change", "kafka"]).await.fails_with(5, "The writes to each channel wait");
    env.cluster.ctl(&["-y", "wal", "change", "pulsar"]).await.fails_with(1, "cannot write and read the topic");
    assert_eq!(env.ctl("wal change kafka --dry-run").await["done"], "checked");
    assert!(env.ctl("wal status").await["change"].is_null());
    assert_eq!(terms(&env).await, before);
    env.assert_all_in("woodpecker").await;
    env.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_change_goes_on_after_a_kill_in_each_step() {
    let (mut env, _backups) = start(&["--wals=woodpecker,kafka"]).await;
    let mut first = 110;
    for (kind, is_leader) in [("kafka", true), ("woodpecker", false)] {
        // Slow nodes keep a channel in each stage for long enough.
        env.set_role_knobs("streamingnode", Knobs { slow_ms: 100, ..Knobs::default() }).await;
        env.ctl(&format!("wal change {kind} --no-wait")).await;
        for step in STEPS {
            let seen = env.count_in_logs(step);
            eventually(step, TIMEOUT, async || (env.count_in_logs(step) > seen).then_some(())).await;
            if is_leader {
                let leader = env.cluster.leader().await;
                env.cluster.node(leader).kill();
                env.cluster.node(leader).start();
            } else {
                env.set_role_power("streamingnode", Power::Crashed).await;
                env.set_role_power("streamingnode", Power::Running).await;
            }
            env.write(first).await;
            env.check_rows(step).await;
            first += 10;
        }
        env.set_role_knobs("streamingnode", Knobs::default()).await;
        env.cluster.ready().await;
        env.ctl(&format!("wal change {kind}")).await;
        env.assert_all_in(kind).await;
    }
    env.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_blocked_change_is_reported_takes_writes_and_can_be_taken_back() {
    let (mut env, _backups) = start(&["--wals=woodpecker,kafka"]).await;
    env.set_role_knobs("streamingnode", Knobs { slow_ms: 100, ..Knobs::default() }).await;
    env.ctl("wal change kafka --no-wait").await;
    let number = env.pick_node("streamingnode").await;
    env.sim.set_knobs(number, Knobs { unreachable: true, ..Knobs::default() }).await.unwrap();
    env.cluster.wait_for_problem("wal_change_blocked").await;
    env.write(110).await;
    env.set_role_knobs("streamingnode", Knobs::default()).await;
    env.ctl("wal change woodpecker").await;
    env.cluster.wait_for_end_of_problem("wal_change_blocked").await;
    env.assert_all_in("woodpecker").await;
    env.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_collection_that_was_dropped_before_the_change_returns_after_it() {
    let (mut env, _backups) = start(&["--wals=woodpecker,pulsar"]).await;
    env.client().remove(NAME).await.unwrap();
    env.ctl("wal change pulsar").await;
    env.ctl(&format!("--timeout 60 collection undrop --id {}", env.collection_id)).await;
    env.load().await;
    env.write(110).await;
    env.assert_all_in("pulsar").await;
    env.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_from_before_the_change_replays_both_wals() {
    let (mut env, _backups) = start(&["--wals=woodpecker,kafka"]).await;
    let backup = env.ctl("backup now").await["name"].as_str().unwrap().to_owned();
    env.write(110).await;
    env.ctl("wal change kafka").await;
    env.write(120).await;
    eventually("the change is followed by a backup", TIMEOUT, async || {
        (env.ctl("backup list").await["backups"].as_array()?.len() == 2).then_some(())
    })
    .await;

    env.restore_backup(&[&backup]).await;
    env.power_all(Power::Running).await;
    env.check_rows("restored").await;
    env.write(130).await;
    env.ctl("wal change kafka").await;
    env.assert_all_in("kafka").await;
    env.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_collection_that_both_clusters_have_dropped_does_not_block_the_replay() {
    let (mut env, _backups) = start(&["--wals=woodpecker,kafka"]).await;
    let backup = env.ctl("backup now").await["name"].as_str().unwrap().to_owned();
    env.client().remove(NAME).await.unwrap();
    env.ctl("wal change kafka").await;

    env.restore_backup(&[&backup]).await;
    env.client().remove(NAME).await.unwrap();
    env.power_all(Power::Running).await;
    eventually("all channels have followed", TIMEOUT * 2, async || {
        let status = env.ctl("wal status").await;
        channels(&status).iter().all(|channel| channel["kind"] == "kafka" && channel["stage"].is_null()).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_that_cannot_find_woodpeckers_writes_waits_for_consent() {
    let (mut env, _backups) = start(&["--wals=woodpecker,pulsar", "--unfenced"]).await;
    let backup = env.ctl("backup now").await["name"].as_str().unwrap().to_owned();
    env.write(110).await;
    env.ctl("wal change woodpecker").await;

    env.restore_backup(&[&backup]).await;
    env.power_all(Power::Running).await;
    let status = env.wait_for_obstacle("restore a newer backup").await;
    assert!(channels(&status).iter().all(|channel| channel["kind"] == "pulsar"), "{status}");
    env.cluster.ctl(&["wal", "change", "woodpecker"]).await.fails_with(5, "accept their loss");
    env.ctl("wal change woodpecker").await;
    env.write(120).await;
    env.assert_all_in("woodpecker").await;
    env.finish().await;
}
