//! End-to-end tests with rows on simulated Milvus nodes, over a collection's whole lifecycle: insert, flush, sort,
//! index, load and search. Whichever node dies, a successful search returns each row once and no deleted row.
//!
//! - `life`: the test environment; `leader`: calls that are retried across elections; `operator`: roostctl;
//! - `manual`: the examples in the command reference; `partitions`: creating partitions in a loaded collection;
//! - `flush`: flushes sent to Roost's client port; `announced`: when changes become visible to proxies;
//! - `caches`: proxy cache invalidation; `idle`: collections that are released until their next search;
//! - `slow_logs`: DDL on WALs that are slow, lose responses or receive a message twice;
//! - `loaded`: changes that must reach the query nodes of a loaded collection; `outdated`: delegators that lack one;
//! - `imports`: retried and two-phase imports; `isolation`: faults must not spread, and stalled work must be reported;
//! - `reactions`: responses that would make a streaming node hang or exit;
//! - `garbage`: clusters that share an object store, and backups whose files are gone;
//! - `root_path`: object paths in a bucket; `backup`: the files that backups retain;
//! - `undrop`: recovering dropped collections; `replay`: WALs that are newer than a restored backup;
//! - `upgrade`: mixed Milvus 2.6 and 3.0 nodes; `way_back`: indexes that prevent a rollback to 2.6;
//! - `storage_v3`: deletes, statistics and TEXT files of segments with manifests;
//! - `tasks`: data node tasks that fail, or that added fields trigger; `backfill`: added functions;
//! - `replace_index`: an index is replaced under searches; `moments`: restores to an earlier moment;
//! - `files`: object store consistency checks; `scripts`: work that roostctl starts and waits for;
//! - `ceilings`: the groups, memory and disk of a database; `wal_change`: another kind of WAL;
//! - `live_move`: nodes that outlast a change of coordinator.

mod announced;
mod backfill;
mod backlog;
mod backup;
mod caches;
mod ceilings;
mod files;
mod flush;
mod garbage;
mod idle;
mod imports;
mod isolation;
mod leader;
mod life;
mod live_move;
mod loaded;
mod manual;
mod moments;
mod operator;
mod outdated;
mod partitions;
mod problems;
mod reactions;
mod replace_index;
mod replay;
mod root_path;
mod scripts;
mod slow_logs;
mod storage_v3;
mod tasks;
mod tls;
mod undrop;
mod upgrade;
mod wal_change;
mod way_back;

use std::time::Duration;

use roost::pb::milvus::TruncateCollectionRequest;
use roost::pb::sim::Power;

use self::life::{NAME, TestEnv};
use crate::support::client::{ClientError, check_status, with_timeout};
use crate::support::soon;

/// A search or another call that is not answered within this time has failed.
const TIMEOUT: Duration = Duration::from_secs(60);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_search_returns_every_row_once_through_a_collections_life() {
    let mut env = TestEnv::start().await;
    env.insert(0..3000, 0).await;
    env.flush().await;
    env.create_index().await;
    env.wait_indexed(3000).await;
    env.load().await;
    env.check_rows("loaded").await;
    env.insert(3000..3100, 0).await;
    env.delete(0..50).await;
    env.delete(3000..3010).await;
    env.check_rows("growing rows, and deletes").await;
    env.flush().await;
    env.check_rows("flushed").await;

    let client = env.client();
    let partition_id = env.ensure_partition("part").await;
    env.insert(5000..5100, partition_id).await;
    env.check_rows("a new partition").await;
    env.flush().await;
    env.check_rows("a new partition, flushed").await;

    // The collection is released and loaded again.
    env.release().await;
    soon("searches fail", async || env.sim.keys(env.collection_id).await.is_err().then_some(())).await;
    env.load().await;
    env.check_rows("loaded again").await;

    env.release().await;
    env.drop_partition("part").await;
    env.keys.retain(|key| *key < 5000);
    env.load().await;
    env.check_rows("without the partition").await;

    let request = TruncateCollectionRequest { collection_name: NAME.into(), ..TruncateCollectionRequest::default() };
    check_status(with_timeout(client.milvus.clone().truncate_collection(request)).await.unwrap().status).unwrap();
    env.keys.clear();
    env.check_rows("truncated").await;
    env.insert(9000..9100, 0).await;
    env.check_rows("truncated, then written to").await;
    client.remove(NAME).await.unwrap();
    soon("the channels are removed", async || match client.describe(NAME).await {
        Err(ClientError::Milvus(_)) => env.sim.keys(env.collection_id).await.is_err().then_some(()),
        _ => None,
    })
    .await;
    env.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_row_is_lost_or_doubled_whatever_dies() {
    let mut env = TestEnv::start().await;
    env.insert(0..2000, 0).await;
    env.create_index().await;
    env.flush().await;
    env.load().await;
    env.check_rows("loaded").await;
    let mut next = 2000;
    for role in ["querynode", "streamingnode", "datanode"] {
        for power in [Power::Crashed, Power::Stopped] {
            let number = env.pick_node(role).await;
            env.insert(next..next + 100, 0).await;
            env.sim.power(number, power).await.unwrap();
            env.insert(next + 100..next + 200, 0).await;
            env.delete(next + 50..next + 60).await;
            env.check_rows(&format!("a {role} is {power:?}")).await;
            env.flush().await;
            env.check_rows(&format!("flushed, without a {role}")).await;
            env.sim.power(number, Power::Running).await.unwrap();
            soon("the node is registered again", async || {
                let nodes = env.sim.nodes().await.ok()?;
                nodes.iter().all(|node| node.server_id != 0).then_some(())
            })
            .await;
            env.check_rows(&format!("a {role} is running again")).await;
            next += 200;
        }
    }
    let leader = env.cluster.leader().await;
    env.cluster.node(leader).kill();
    env.insert(next..next + 100, 0).await;
    env.check_rows("the leader was killed").await;
    env.flush().await;
    env.check_rows("flushed under another leader").await;
    env.cluster.node(leader).start();
    env.cluster.ready().await;
    env.check_rows("the old leader is running again").await;
    env.finish().await;
}
