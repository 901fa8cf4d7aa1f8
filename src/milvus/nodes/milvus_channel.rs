//! Connections to Milvus' processes. Each call carries the cluster name and the target's server id, as calls between
//! Milvus' processes do. A process with a different identity rejects the call.

use std::io;
use std::time::Duration;

use futures::future::BoxFuture;
use roost_platform::tls::{Connector, open_socket};
use roost_platform::trace::{self, TRACEPARENT};
use roost_state_machine::limits;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tonic::metadata::AsciiMetadataValue;
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::{Channel, Endpoint, Error};
use tonic::{Request, Status};

/// How long the kernel may retransmit a request. An isolated leader may not learn that its term has ended.
#[cfg(target_os = "linux")]
const TCP_USER_TIMEOUT_MS: u32 = 10_000;

/// A connection to one Milvus process.
pub type NodeChannel = InterceptedService<Channel, TargetHeaders>;

/// Adds the cluster name, the target's server id and the current trace context to each call.
#[derive(Clone)]
pub struct TargetHeaders {
    cluster: Option<AsciiMetadataValue>,
    server_id: AsciiMetadataValue,
    /// Dropping the last clone ends the [`ConnectionTasks`].
    _owner: Option<watch::Sender<()>>,
}

/// The settings needed to call any Milvus process.
#[derive(Clone)]
pub struct MilvusCluster {
    /// The cluster name that Milvus uses.
    pub name: String,
    pub tls: Connector,
}

#[cfg(any(test, feature = "testing"))]
impl From<&str> for MilvusCluster {
    fn from(name: &str) -> Self {
        MilvusCluster { name: name.to_owned(), tls: Connector::default() }
    }
}

/// Returns a connection to the process `server_id` at `address` (`host:port`). It connects within `timeout` on first
/// use, and reconnects after every failure.
pub fn dial(cluster: &MilvusCluster, server_id: i64, address: &str, timeout: Duration) -> Result<NodeChannel, Error> {
    let channel = endpoint(address)?.connect_with_connector_lazy(cluster.tls.service(timeout, open_socket));
    Ok(InterceptedService::new(channel, TargetHeaders::new(&cluster.name, server_id, None)))
}

/// Like [`dial`], for one leader term's requests to a node that does not fence stale leaders. The connection is reset
/// when its last clone is dropped, because after a normal close the kernel would still deliver buffered requests.
pub fn dial_for_term(
    cluster: &MilvusCluster,
    server_id: i64,
    address: &str,
    timeout: Duration,
) -> Result<NodeChannel, Error> {
    let (owner, owner_rx) = watch::channel(());
    let endpoint = endpoint(address)?.executor(ConnectionTasks(owner_rx));
    let channel = endpoint.connect_with_connector_lazy(cluster.tls.service(timeout, open_resetting_socket));
    Ok(InterceptedService::new(channel, TargetHeaders::new(&cluster.name, server_id, Some(owner))))
}

fn endpoint(address: &str) -> Result<Endpoint, Error> {
    Ok(Endpoint::from_shared(format!("http://{address}"))?
        .http2_keep_alive_interval(limits::KEEPALIVE_INTERVAL)
        .keep_alive_timeout(limits::KEEPALIVE_TIMEOUT))
}

async fn open_resetting_socket(address: String) -> io::Result<TcpStream> {
    let socket = open_socket(address).await?;
    #[cfg(target_os = "linux")]
    rustix::net::sockopt::set_tcp_user_timeout(&socket, TCP_USER_TIMEOUT_MS)?;
    socket.set_zero_linger()?;
    Ok(socket)
}

/// Runs a connection's tasks, and aborts them when its owner is dropped. Otherwise they would flush queued requests.
struct ConnectionTasks(watch::Receiver<()>);

impl hyper::rt::Executor<BoxFuture<'static, ()>> for ConnectionTasks {
    fn execute(&self, task: BoxFuture<'static, ()>) {
        let mut owner_rx = self.0.clone();
        tokio::spawn(async move {
            tokio::select! {
                biased;
                _ = owner_rx.changed() => {}
                () = task => {}
            }
        });
    }
}

impl TargetHeaders {
    fn new(cluster: &str, server_id: i64, owner: Option<watch::Sender<()>>) -> Self {
        TargetHeaders { cluster: cluster.parse().ok(), server_id: server_id.into(), _owner: owner }
    }
}

impl Interceptor for TargetHeaders {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        if let Some(cluster) = &self.cluster {
            request.metadata_mut().insert("cluster", cluster.clone());
        }
        request.metadata_mut().insert("serverid", self.server_id.clone());
        if let Some(parent) = trace::with_timeline(|timeline| timeline.context?.to_header()).flatten() {
            request.metadata_mut().as_mut().insert(TRACEPARENT, parent);
        }
        Ok(request)
    }
}

#[cfg(test)]
mod tests {
    use roost_platform::trace::{Timeline, TraceContext};

    use super::*;

    #[tokio::test]
    async fn a_node_gets_the_trace_of_the_call_that_causes_its_call() {
        let parent = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
        let sent = || {
            let request = TargetHeaders::new("by-dev", 7, None).call(Request::new(())).unwrap();
            request.metadata().as_ref().get(TRACEPARENT).cloned()
        };
        let timeline = Timeline::new(std::time::Instant::now(), TraceContext::parse(parent.as_bytes()), false);
        assert_eq!(trace::scope(timeline, async { sent() }).await.unwrap(), parent);
        assert_eq!(sent(), None);
    }
}
