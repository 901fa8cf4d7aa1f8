//! Tests of the metric by which operators scale data nodes.

use std::time::Duration;

use roost::pb::sim::Power;

use super::TIMEOUT;
use super::life::TestEnv;
use crate::http::get;
use crate::support::eventually;

impl TestEnv {
    /// Only the leader has the metric.
    async fn backlog_bytes(&self) -> Option<f64> {
        // Scrapes are costly, and the leader samples its tasks only every few seconds.
        tokio::time::sleep(Duration::from_secs(1)).await;
        let mut text = String::new();
        for node in 1..=3 {
            text += &get(&self.cluster.addrs(node).http, "/metrics").await.1;
        }
        text.lines().find_map(|line| line.strip_prefix("roost_compaction_backlog_bytes ")?.parse().ok())
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_backlog_grows_with_the_rows_that_wait_for_a_data_node() {
    let mut env = TestEnv::start().await;
    env.set_role_power("datanode", Power::Stopped).await;
    let mut bytes = 0.0;
    for keys in [0..1000, 1000..4000] {
        env.insert(keys, 0).await;
        env.flush().await;
        let has_grown = async || env.backlog_bytes().await.filter(|now| *now > 3.0 * bytes);
        bytes = eventually("the backlog grows", TIMEOUT, has_grown).await;
    }
    env.set_role_power("datanode", Power::Running).await;
    eventually("the backlog ends", TIMEOUT, async || env.backlog_bytes().await.filter(|now| *now == 0.0)).await;
    env.finish().await;
}
