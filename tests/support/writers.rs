//! Clients that create collections continuously, each through one node, and record the acknowledged ones.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use tokio::task::JoinSet;

use super::client::{Client, ClientError};
use super::cluster::Cluster;

/// The delay after a failed call, so that the writer does not flood a node that is down.
const RETRY_DELAY: Duration = Duration::from_millis(10);

#[derive(Default)]
struct WriteHistory {
    /// Name, node, and the times of request and acknowledgement.
    acknowledged: Vec<(String, u64, Instant, Instant)>,
    failed: Vec<(u64, ClientError)>,
}

pub struct Writers {
    history: Arc<Mutex<WriteHistory>>,
    stop: Arc<AtomicBool>,
    tasks: JoinSet<()>,
}

impl Writers {
    /// Starts `per_node` writers for each of the nodes.
    pub fn start(cluster: &Cluster, nodes: &[u64], per_node: usize) -> Self {
        let mut writers = Writers { history: Arc::default(), stop: Arc::default(), tasks: JoinSet::new() };
        for node in nodes {
            for writer in 0..per_node {
                let client = cluster.client(*node);
                let name = format!("w{node}_{writer}");
                writers.tasks.spawn(write(client, *node, name, writers.history.clone(), writers.stop.clone()));
            }
        }
        writers
    }

    pub fn count(&self) -> usize {
        self.history.lock().unwrap().acknowledged.len()
    }

    /// Returns when a write through one of `nodes`, sent after `since`, was first acknowledged.
    pub fn first_after(&self, since: Instant, nodes: &[u64]) -> Option<Instant> {
        let history = self.history.lock().unwrap();
        let after =
            history.acknowledged.iter().filter(|(_, node, sent_at, _)| nodes.contains(node) && *sent_at > since);
        after.map(|(_, _, _, acked_at)| *acked_at).min()
    }

    /// Returns the errors of calls through one of `nodes`.
    pub fn errors(&self, nodes: &[u64]) -> Vec<String> {
        let history = self.history.lock().unwrap();
        let failures = history.failed.iter().filter(|(node, _)| nodes.contains(node));
        failures.map(|(node, error)| format!("node {node}: {error:?}")).collect()
    }

    /// Waits for the calls in flight. Returns every acknowledged name.
    pub async fn finish(mut self) -> Vec<String> {
        self.stop.store(true, Ordering::Relaxed);
        while let Some(result) = self.tasks.join_next().await {
            result.unwrap();
        }
        let history = self.history.lock().unwrap();
        history.acknowledged.iter().map(|(name, ..)| name.clone()).collect()
    }
}

async fn write(client: Client, node: u64, prefix: String, history: Arc<Mutex<WriteHistory>>, stop: Arc<AtomicBool>) {
    for number in 0.. {
        if stop.load(Ordering::Relaxed) {
            return;
        }
        let name = format!("{prefix}_{number}");
        let sent_at = Instant::now();
        match client.create(&name).await {
            Ok(()) => history.lock().unwrap().acknowledged.push((name, node, sent_at, Instant::now())),
            Err(error) => {
                history.lock().unwrap().failed.push((node, error));
                tokio::time::sleep(RETRY_DELAY).await;
            }
        }
    }
}
