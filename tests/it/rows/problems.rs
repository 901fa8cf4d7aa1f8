//! The troubles of Milvus' processes, as `roostctl problems` shows them.

use roost::pb::sim::{Knobs, Metrics, Power};

use super::life::{Life, NAME};

impl Life {
    async fn numbers(&self, role: &str) -> Vec<u32> {
        let nodes = self.sim.nodes().await.unwrap();
        nodes.iter().filter(|node| node.role == role).map(|node| node.number).collect()
    }

    async fn turn_role(&self, role: &str, knobs: Knobs) {
        for number in self.numbers(role).await {
            self.sim.turn(number, knobs).await.unwrap();
        }
    }

    async fn power_role(&self, role: &str, power: Power) {
        for number in self.numbers(role).await {
            self.sim.power(number, power).await.unwrap();
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_troubles_of_workers_are_problems() {
    let mut life = Life::begin_with(Vec::new(), 20).await;
    life.index().await;
    let query_nodes = life.numbers("querynode").await;
    life.sim.report(query_nodes[0], Metrics { memory_percent: 93, ..Metrics::default() }).await.unwrap();
    life.cluster.shows_problem("worker_memory").await;
    life.sim.report(query_nodes[0], Metrics::default()).await.unwrap();

    life.power_role("datanode", Power::Stopped).await;
    life.insert(0..100, 0).await;
    life.flush().await;
    life.cluster.shows_problem("no_data_node").await;

    life.power_role("datanode", Power::Running).await;
    let slow = Knobs { slow_ms: 5000, ..Knobs::default() };
    life.turn_role("querynode", slow).await;
    life.turn_role("streamingnode", slow).await;
    life.ctl(&format!("load start {NAME}")).await;
    life.cluster.shows_problem("collection_loading").await;
    life.turn_role("querynode", Knobs::default()).await;
    life.turn_role("streamingnode", Knobs::default()).await;
    life.loaded().await;

    let server_id = life.sim.nodes().await.unwrap()[query_nodes[0] as usize - 1].server_id;
    life.ctl(&format!("node freeze {server_id}")).await;
    life.cluster.shows_problem("worker_withdrawn").await;
    life.ctl(&format!("node freeze {server_id} --undo")).await;

    life.ctl(&format!("replica set {NAME} --replicas 2")).await;
    life.loaded().await;
    life.sim.power(query_nodes[1], Power::Stopped).await.unwrap();
    life.cluster.shows_problem("collection_degraded").await;

    let data_node = life.numbers("datanode").await[0];
    life.sim.turn(data_node, Knobs { isolated: true, ..Knobs::default() }).await.unwrap();
    life.cluster.shows_problem("worker_down").await;

    life.power_role("streamingnode", Power::Stopped).await;
    life.cluster.shows_problem("channel_unserved").await;
}
