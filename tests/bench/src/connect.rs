//! The load generator's gRPC connections. They are opened before a run begins and are spread over all nodes.

use std::time::Duration;

use anyhow::{Context, Result};
use tonic::transport::{Channel, Endpoint};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Opens one connection to `host:port`.
pub async fn connect(endpoint: &str) -> Result<Channel> {
    Endpoint::from_shared(format!("http://{endpoint}"))?
        .connect_timeout(CONNECT_TIMEOUT)
        .tcp_nodelay(true)
        .connect()
        .await
        .with_context(|| format!("connecting to {endpoint}"))
}

/// One caller's share of the connections, used round-robin. Every connection gets requests even if there are fewer
/// callers than connections, so results do not depend on which node the first connection goes to.
pub struct ClientPool<T> {
    clients: Vec<T>,
    next: usize,
}

impl<T> ClientPool<T> {
    /// Returns the share of caller `index` out of `callers`.
    pub fn new(channels: &[Channel], index: usize, callers: usize, client: impl Fn(Channel) -> T) -> Self {
        let first = index % channels.len();
        let clients = channels.iter().skip(first).step_by(callers).cloned().map(client).collect();
        ClientPool { clients, next: 0 }
    }

    pub fn next(&mut self) -> &mut T {
        let index = self.next % self.clients.len();
        self.next = index + 1;
        &mut self.clients[index]
    }
}

/// Opens `count` connections, distributed round-robin over the endpoints.
pub async fn connect_all(endpoints: &[String], count: usize) -> Result<Vec<Channel>> {
    let mut channels = Vec::with_capacity(count);
    for endpoint in endpoints.iter().cycle().take(count) {
        channels.push(connect(endpoint).await?);
    }
    Ok(channels)
}
