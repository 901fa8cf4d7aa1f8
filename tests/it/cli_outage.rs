//! Tests what `roostctl` reports, and how long it waits, when the quorum is lost or a node hangs.

use std::time::{Duration, Instant};

use futures::future::join_all;

use crate::http::get;
use crate::support::{Cluster, ctl, soon};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commands_name_an_outage_within_their_timeout() {
    let mut cluster = Cluster::start(3).await;
    cluster.client(1).create("books").await.unwrap();
    let unserved = cluster.ctl(&["load", "explain", "books"]).await.fails_with(1, "no streaming node");
    assert!(!unserved.stderr.contains("no admin API"));
    let leader = cluster.leader().await;
    for follower in cluster.followers().await {
        cluster.node(follower).kill();
    }
    let at = cluster.addrs(leader);
    soon("the quorum is lost", async || (get(&at.http, "/readyz").await.0 == 503).then_some(())).await;
    let endpoints = [at.internal];
    let run = async |line: &str| {
        let args: Vec<&str> = line.split(' ').chain(["--timeout", "2s"]).collect();
        ctl::run(&endpoints, &args).await
    };
    run("status").await.ok();
    assert_eq!(run("version").await.ok().stdout.matches("no answer").count(), 2);
    run("health").await.fails_with(4, "no leader");

    cluster.node(leader).pause();
    let started = Instant::now();
    let lines = ["status", "health", "backup now", "event list --follow", "log tail --follow", "leader transfer"];
    for output in join_all(lines.map(run)).await {
        output.fails_with(3, "no answer in time");
    }
    assert!(started.elapsed() < Duration::from_secs(8), "the default timeout is 10 s");
}
