//! Nodes that start together share the channels, with the default limits on moves.

use roost_state_machine::pb::store;
use roost_state_machine::state::engine::tables::{STREAMING, WORKERS};

use super::*;

impl TestCluster {
    /// Starts a node that the balancer does not consider new, so that the minimum channel residency applies.
    pub(super) async fn join_as_old(&self, id: i64) {
        let raft = &self.nodes[0].raft;
        let turn_balance_off = |rebalance_off| {
            raft.write(|txn| {
                let common = STREAMING.get_or_default(txn, &()).unwrap();
                STREAMING.put(txn, &(), &store::Streaming { rebalance_off, ..common });
                Vec::new()
            });
        };
        turn_balance_off(true);
        self.join(id).await;
        raft.write(|txn| {
            let key = (id, store::WorkerRole::StreamingNode as u8);
            let worker = WORKERS.get(txn, &key).unwrap().unwrap();
            WORKERS.put(txn, &key, &store::Worker { registered_ms: 0, ..worker });
            Vec::new()
        });
        turn_balance_off(false);
    }

    async fn wait_shared_by(&self, owners: [i64; 3]) {
        let is_even = |channels: &[ChannelLine]| {
            owners.iter().all(|owner| channels.iter().filter(|one| one.server_id == *owner).count() >= 5)
        };
        self.wait_assigned_with(&owners, is_even).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_share_the_channels_although_the_first_had_taken_all() {
    let cluster = TestCluster::start(roost_config::StreamingConfig::default()).await;
    cluster.join(1101).await;
    cluster.wait_assigned(&[1101]).await;
    cluster.join(1102).await;
    cluster.join(1103).await;
    cluster.wait_shared_by([1101, 1102, 1103]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_was_not_ready_at_first_gets_its_share() {
    let cluster = TestCluster::start(roost_config::StreamingConfig::default()).await;
    let rejects = AtomicBool::new(true);
    let late = Arc::new(FakeNode { id: 1111, actions: cluster.actions.clone(), rejects, ..FakeNode::default() });
    cluster.register(&late).await;
    cluster.join(1112).await;
    cluster.join(1113).await;
    let is_given_to_others = async {
        let is_elsewhere = |one: &ChannelLine| [1112, 1113].contains(&one.server_id);
        while cluster.channels().await.into_iter().filter(is_elsewhere).count() < 16 {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(30), is_given_to_others).await.unwrap();
    late.rejects.store(false, Ordering::Relaxed);
    cluster.wait_shared_by([1111, 1112, 1113]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_first_node_that_returns_does_not_open_all_channels() {
    let cluster = TestCluster::start(roost_config::StreamingConfig::default()).await;
    let mut killed = Vec::new();
    for id in 1121..=1123 {
        killed.push(cluster.join(id).await);
    }
    cluster.wait_shared_by([1121, 1122, 1123]).await;
    for node in &killed {
        node.rejects.store(true, Ordering::Relaxed);
    }
    for node in &killed {
        cluster.expire_session(node.id).await;
    }
    let returned = std::time::Instant::now();
    cluster.join(1124).await;
    let mut operator = cluster.operator().await;
    while operator.plan(PlanRequest::default()).await.unwrap().into_inner().nodes.len() != 1 {}
    // The balancer plans for the node before it answers again.
    operator.plan(PlanRequest::default()).await.unwrap();
    cluster.join(1125).await;
    cluster.join(1126).await;
    let were_in_time = returned.elapsed() < Duration::from_secs(1);
    cluster.wait_shared_by([1124, 1125, 1126]).await;
    let opened = cluster.actions.lines.lock().iter().filter(|line| line.starts_with("assign 1124 ")).count();
    assert!(opened <= 6 || !were_in_time, "{opened}");
}
