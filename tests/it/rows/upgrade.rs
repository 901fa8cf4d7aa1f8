//! Nodes of Milvus 2.6 and 3.0 serve one collection together, and replace each other one at a time.

use roost::pb::sim::SwitchRequest;

use super::life::Life;
use super::loaded::{create_index, drop_index, have_indexes, with_scalars};
use crate::support::config::Settings;
use crate::support::soon;

pub(super) const OLD: &str = "2.6.20";
pub(super) const NEW: &str = "3.0.0";
/// The numbers of the simulated nodes.
pub(super) const STREAMING: [u32; 2] = [1, 2];
pub(super) const QUERY: [u32; 2] = [3, 4];
pub(super) const DATA: [u32; 2] = [5, 6];
const PROXY: u32 = 7;
/// Enough for an index in each of two shards.
const ROWS: i64 = 2400;

impl Life {
    /// Replaces these nodes one after the other.
    pub(super) async fn replace_nodes(&self, numbers: &[u32], version: &str) {
        for number in numbers {
            self.sim.replace(*number, version).await.unwrap();
            self.all_registered().await;
        }
    }

    pub(super) async fn all_registered(&self) {
        soon("all nodes are registered", async || {
            self.sim.nodes().await.ok()?.iter().all(|node| node.server_id != 0).then_some(())
        })
        .await;
    }

    pub(super) async fn has_way_back(&self) -> bool {
        self.ctl("node features").await["way_back"].as_bool().unwrap()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn indexes_come_and_go_with_each_pair_of_delegator_and_worker() {
    let mut life = Life::begin_with_flags(Settings::new(), 10, None, &[format!("--milvus-version={NEW}")]).await;
    with_scalars(&mut life).await;
    life.index().await;
    life.insert(0..3000, 0).await;
    life.flush().await;
    life.load().await;
    let steps: [(&[u32], &str); 4] = [(&[], NEW), (&QUERY, OLD), (&STREAMING, OLD), (&QUERY, NEW)];
    for (numbers, version) in steps {
        life.replace_nodes(numbers, version).await;
        life.check(&format!("nodes {numbers:?} run {version}")).await;
        // The segments are loaded before the index exists.
        have_indexes(&life, &["IVF_FLAT"]).await;
        create_index(&mut life, "year", "INVERTED").await;
        have_indexes(&life, &["IVF_FLAT", "INVERTED"]).await;
        drop_index(&mut life, "year").await;
        have_indexes(&life, &["IVF_FLAT"]).await;
    }
    life.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_nodes_go_to_3_0_and_back_under_writes_searches_and_ddl() {
    let mut life = Life::begin_with_flags(Settings::new(), 10, None, &["--proxies=1".to_owned()]).await;
    life.index().await;
    life.load().await;
    life.insert(0..ROWS, 0).await;
    let up = (1..=PROXY).map(|number| (number, NEW));
    let back = (1..=PROXY).rev().map(|number| (number, OLD));
    for (round, (number, version)) in (1..).zip(up.chain(back)) {
        let mut control = life.sim.control();
        let request = SwitchRequest { number, milvus_version: version.to_owned(), ..SwitchRequest::default() };
        let replacing = tokio::spawn(async move { control.switch(request).await });
        let (first, when) = (round * ROWS, format!("node {number} goes to {version}"));
        life.insert(first..first + ROWS, 0).await;
        life.delete(first - 20..first + 20).await;
        life.partition(&format!("part{round}")).await;
        life.check(&when).await;
        replacing.await.unwrap().unwrap();
        life.all_registered().await;
        life.flush().await;
        life.check(&format!("{when}, flushed")).await;
    }
    have_indexes(&life, &["IVF_FLAT"]).await;
    assert!(life.has_way_back().await);
    let wals = life.sim.wals().await.unwrap().wals;
    assert!(wals.iter().any(|wal| !wal.broadcasts.is_empty()));
    assert_eq!(wals.iter().map(|wal| wal.broadcasts_repeated).sum::<u64>(), 0, "broadcasts that were written twice");
    life.end().await;
}
