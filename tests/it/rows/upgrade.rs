//! Tests rolling upgrades and downgrades, during which Milvus 2.6 and 3.0 nodes serve one collection together.

use roost::pb::sim::SwitchRequest;

use super::life::TestEnv;
use super::loaded::{create_index, drop_index, recreate_with_scalars, wait_for_indexes};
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

impl TestEnv {
    /// Replaces these nodes one after the other.
    pub(super) async fn replace_nodes(&self, numbers: &[u32], version: &str) {
        for number in numbers {
            self.sim.set_version(*number, version).await.unwrap();
            self.wait_all_registered().await;
        }
    }

    pub(super) async fn wait_all_registered(&self) {
        soon("all nodes are registered", async || {
            self.sim.nodes().await.ok()?.iter().all(|node| node.server_id != 0).then_some(())
        })
        .await;
    }

    pub(super) async fn can_roll_back(&self) -> bool {
        self.ctl("node features").await["way_back"].as_bool().unwrap()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn indexes_come_and_go_with_each_pair_of_delegator_and_worker() {
    let mut env = TestEnv::start_with_flags(Settings::new(), 10, None, &[format!("--milvus-version={NEW}")]).await;
    recreate_with_scalars(&mut env).await;
    env.create_index().await;
    env.insert(0..3000, 0).await;
    env.flush().await;
    env.load().await;
    let steps: [(&[u32], &str); 4] = [(&[], NEW), (&QUERY, OLD), (&STREAMING, OLD), (&QUERY, NEW)];
    for (numbers, version) in steps {
        env.replace_nodes(numbers, version).await;
        env.check_rows(&format!("nodes {numbers:?} run {version}")).await;
        // The segments are loaded before the index exists.
        wait_for_indexes(&env, &["IVF_FLAT"]).await;
        create_index(&mut env, "year", "INVERTED").await;
        wait_for_indexes(&env, &["IVF_FLAT", "INVERTED"]).await;
        drop_index(&mut env, "year").await;
        wait_for_indexes(&env, &["IVF_FLAT"]).await;
    }
    env.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_nodes_go_to_3_0_and_back_under_writes_searches_and_ddl() {
    let mut env = TestEnv::start_with_flags(Settings::new(), 10, None, &["--proxies=1".to_owned()]).await;
    env.create_index().await;
    env.load().await;
    env.insert(0..ROWS, 0).await;
    let up = (1..=PROXY).map(|number| (number, NEW));
    let back = (1..=PROXY).rev().map(|number| (number, OLD));
    for (round, (number, version)) in (1..).zip(up.chain(back)) {
        let mut control = env.sim.control();
        let request = SwitchRequest { number, milvus_version: version.to_owned(), ..SwitchRequest::default() };
        let replacing = tokio::spawn(async move { control.switch(request).await });
        let first = round * ROWS;
        let when = format!("node {number} goes to {version}");
        env.insert(first..first + ROWS, 0).await;
        env.delete(first - 20..first + 20).await;
        env.ensure_partition(&format!("part{round}")).await;
        env.check_rows(&when).await;
        replacing.await.unwrap().unwrap();
        env.wait_all_registered().await;
        env.flush().await;
        env.check_rows(&format!("{when}, flushed")).await;
    }
    wait_for_indexes(&env, &["IVF_FLAT"]).await;
    assert!(env.can_roll_back().await);
    let wals = env.sim.wals().await.unwrap().wals;
    assert!(wals.iter().any(|wal| !wal.broadcasts.is_empty()));
    assert_eq!(wals.iter().map(|wal| wal.broadcasts_repeated).sum::<u64>(), 0, "broadcasts that were written twice");
    env.finish().await;
}
