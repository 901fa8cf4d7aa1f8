//! Rows on simulated Milvus nodes, through the whole life of a collection: inserted, flushed, sorted, indexed, loaded
//! and searched. Whatever node dies meanwhile, an answered search returns each row once and no deleted row.
//!
//! - `life`: the cluster with its collection; `leader`: calls that outlast elections; `operator`: roostctl;
//! - `manual`: the examples of its page; `partitions`: those that are created while the collection is loaded;
//! - `flush`: flushes by clients of Roost's own port; `announced`: what proxies see of changes;
//! - `caches`: what proxies forget after changes;
//! - `slow_logs`: changes on logs that are slow, lose answers or get a message twice;
//! - `loaded`: changes that must reach the query nodes of a loaded collection;
//! - `isolation`: a trouble that must not spread, and work that must not wait without a word;
//! - `reactions`: answers after which a streaming node would wait for ever, or end;
//! - `garbage`: clusters that share an object store, and backups whose files are gone;
//! - `root_path`: the names of files in a bucket; `backup`: the files that backups keep;
//! - `undrop`: collections that return after a drop; `replay`: WALs that are newer than a restored backup;
//! - `upgrade`: nodes of Milvus 2.6 and 3.0 together; `way_back`: the indexes and segments that 2.6 cannot read;
//! - `tasks`: failing tasks of data nodes, and those that follow from added fields;
//! - `model`: random steps that also compact, import and collect garbage; `files`: the object store and its records.

mod announced;
mod backup;
mod caches;
mod files;
mod flush;
mod garbage;
mod isolation;
mod leader;
mod life;
mod loaded;
mod manual;
mod model;
mod operator;
mod partitions;
mod problems;
mod reactions;
mod replay;
mod root_path;
mod slow_logs;
mod tasks;
mod tls;
mod undrop;
mod upgrade;
mod way_back;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use roost::config::SegmentPolicy;
use roost::pb::milvus::TruncateCollectionRequest;
use roost::pb::sim::{Power, WriteRequest};

use self::life::{Life, NAME};
use crate::support::client::{Refusal, accepted, answered};
use crate::support::soon;

/// A search or another call that is not answered within this time has failed.
const RECOVERY: Duration = Duration::from_secs(60);

/// Returns the number in an environment variable.
fn setting(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|text| text.parse().unwrap())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_search_returns_every_row_once_through_a_collections_life() {
    let mut life = Life::begin().await;
    life.insert(0..3000, 0).await;
    life.flush().await;
    life.index().await;
    life.indexed(3000).await;
    life.load().await;
    life.check("loaded").await;
    life.insert(3000..3100, 0).await;
    life.delete(0..50).await;
    life.delete(3000..3010).await;
    life.check("growing rows, and deletes").await;
    life.flush().await;
    life.check("flushed").await;

    let client = life.client();
    let partition_id = life.partition("part").await;
    life.insert(5000..5100, partition_id).await;
    life.check("a new partition").await;
    life.flush().await;
    life.check("a new partition, flushed").await;

    // The collection is released and loaded again.
    life.release().await;
    soon("searches fail", async || life.sim.keys(life.collection_id).await.is_err().then_some(())).await;
    life.load().await;
    life.check("loaded again").await;

    life.release().await;
    life.drop_partition("part").await;
    life.keys.retain(|key| *key < 5000);
    life.load().await;
    life.check("without the partition").await;

    let request = TruncateCollectionRequest { collection_name: NAME.into(), ..TruncateCollectionRequest::default() };
    accepted(answered(client.milvus.clone().truncate_collection(request)).await.unwrap().status).unwrap();
    life.keys.clear();
    life.check("truncated").await;
    life.insert(9000..9100, 0).await;
    life.check("truncated, then written to").await;
    client.remove(NAME).await.unwrap();
    soon("the channels are removed", async || match client.describe(NAME).await {
        Err(Refusal::Milvus(_)) => life.sim.keys(life.collection_id).await.is_err().then_some(()),
        _ => None,
    })
    .await;
    life.end().await;
}

/// For `ROOST_ROWS_SECONDS` (20), nodes of every kind and the leader crash, pause, stop and return while rows are
/// inserted and deleted, and replicas and policies change. `ROOST_ROWS_SEED` repeats the order of events.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rows_outlive_random_failures() {
    let (seconds, seed) = (setting("ROOST_ROWS_SECONDS").unwrap_or(20), setting("ROOST_ROWS_SEED").unwrap_or(7));
    let mut random = StdRng::seed_from_u64(seed);
    let mut life = Life::begin_with(flush::unlimited(), 3).await;
    life.index().await;
    life.load().await;
    let (began, mut next, mut events, mut slowest) = (Instant::now(), 0, 0, Duration::ZERO);
    let mut away = BTreeMap::new();
    while began.elapsed() < Duration::from_secs(seconds) {
        let what = match random.random_range(0..10) {
            0 => {
                let leader = life.cluster.leader().await;
                life.cluster.restart(leader);
                format!("node {leader} of Roost was killed")
            }
            // One node of each kind may be down at the same time, and the other one must take over.
            1..=4 => {
                let role = ["querynode", "streamingnode", "datanode"][random.random_range(0..3)];
                let fault = [Power::Crashed, Power::Stopped, Power::Paused][random.random_range(0..3)];
                let (number, power) = match away.remove(role) {
                    Some(number) => (number, Power::Running),
                    None => (*away.entry(role).or_insert(life.one(role).await), fault),
                };
                life.sim.power(number, power).await.unwrap();
                format!("{role} {number} is {power:?}")
            }
            5 if events % 2 == 0 => format!("flushed by a client: {:?}", life.flush_as_client().await),
            5 => {
                let flushed = life.sim.flush(life.collection_id).await;
                format!("flushed: {}", flushed.is_ok())
            }
            6 => {
                let replicas = random.random_range(1..=2).to_string();
                let policy = SegmentPolicy::ALL[random.random_range(0..SegmentPolicy::ALL.len())].name();
                // Either may be refused, for lack of nodes or of a leader.
                let set = life.cluster.ctl(&["replica", "set", NAME, "--replicas", &replicas]).await.code;
                let chosen = life.cluster.ctl(&["load", "balance", "--policy", policy]).await.code;
                format!("{replicas} replicas: exit {set}, {policy}: exit {chosen}")
            }
            _ => "rows".to_owned(),
        };
        events += 1;
        let (inserts, deletes): (Vec<i64>, Vec<i64>) =
            ((next..next + 50).collect(), (0..5).map(|_| random.random_range(0..=next)).collect());
        next += 50;
        let touched: Vec<i64> = inserts.iter().chain(&deletes).copied().collect();
        let (collection_id, gone) = (life.collection_id, deletes.clone());
        let insert = WriteRequest { collection_id, inserts: inserts.clone(), ..WriteRequest::default() };
        let delete = WriteRequest { collection_id, deletes, ..WriteRequest::default() };
        // The rows are inserted before the deletes, because one message has one timestamp.
        match (life.sim.write(insert).await, life.sim.write(delete).await) {
            (Ok(()), Ok(())) => {
                life.keys.extend(&inserts);
                life.keys.retain(|key| !gone.contains(key));
            }
            _ => life.unknown.extend(touched),
        }
        let asked = Instant::now();
        life.check(&format!("seed {seed}, event {events}: {what}")).await;
        slowest = slowest.max(asked.elapsed());
    }
    println!("seed {seed}: {events} events, {next} rows, a search waited for {slowest:?} at most");
    life.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_row_is_lost_or_doubled_whatever_dies() {
    let mut life = Life::begin().await;
    life.insert(0..2000, 0).await;
    life.index().await;
    life.flush().await;
    life.load().await;
    life.check("loaded").await;
    let mut next = 2000;
    for role in ["querynode", "streamingnode", "datanode"] {
        for power in [Power::Crashed, Power::Stopped] {
            let number = life.one(role).await;
            life.insert(next..next + 100, 0).await;
            life.sim.power(number, power).await.unwrap();
            life.insert(next + 100..next + 200, 0).await;
            life.delete(next + 50..next + 60).await;
            life.check(&format!("a {role} is {power:?}")).await;
            life.flush().await;
            life.check(&format!("flushed, without a {role}")).await;
            life.sim.power(number, Power::Running).await.unwrap();
            soon("the node is registered again", async || {
                let nodes = life.sim.nodes().await.ok()?;
                nodes.iter().all(|node| node.server_id != 0).then_some(())
            })
            .await;
            life.check(&format!("a {role} is running again")).await;
            next += 200;
        }
    }
    let leader = life.cluster.leader().await;
    life.cluster.node(leader).kill();
    life.insert(next..next + 100, 0).await;
    life.check("the leader was killed").await;
    life.flush().await;
    life.check("flushed under another leader").await;
    life.cluster.node(leader).start();
    life.cluster.ready().await;
    life.check("the old leader is running again").await;
    life.end().await;
}
