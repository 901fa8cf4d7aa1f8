//! Connections to Milvus' own processes. Each call names the cluster and the intended server id, as Milvus' processes
//! do among themselves. A process with another identity rejects the call.

use std::time::Duration;

use futures::future::BoxFuture;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tonic::metadata::AsciiMetadataValue;
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::{Channel, Endpoint, Error};
use tonic::{Request, Status};
use tower::ServiceExt;

use crate::limits;

/// How long the kernel repeats bytes of an order. A leader that is cut off may not learn that its term has ended.
#[cfg(target_os = "linux")]
const UNDELIVERED_MAX: Duration = Duration::from_secs(10);

/// A connection to one process of Milvus.
pub type NodeChannel = InterceptedService<Channel, TargetHeaders>;

/// Adds the cluster and the intended server id to each call.
#[derive(Clone)]
pub struct TargetHeaders {
    cluster: Option<AsciiMetadataValue>,
    server_id: AsciiMetadataValue,
    /// Dropping the last clone ends the [`ConnectionTasks`].
    _owner: Option<watch::Sender<()>>,
}

/// Returns a connection to the process `server_id` at `address` (`host:port`). It connects within `wait` on first use,
/// and again after every break. `cluster` is Milvus' name of the cluster.
pub fn dial(cluster: &str, server_id: i64, address: &str, wait: Duration) -> Result<NodeChannel, Error> {
    let channel = endpoint(address, wait)?.tcp_nodelay(true).connect_lazy();
    Ok(InterceptedService::new(channel, TargetHeaders::new(cluster, server_id, None)))
}

/// Like [`dial`], for the orders of one leader term to a node that obeys any caller. The connection is reset when its
/// last clone is dropped. After an ordinary close the kernel would still deliver the orders that wait in the socket.
pub fn dial_for_term(cluster: &str, server_id: i64, address: &str, wait: Duration) -> Result<NodeChannel, Error> {
    let mut connector = HttpConnector::new();
    connector.set_nodelay(true);
    #[cfg(target_os = "linux")]
    connector.set_tcp_user_timeout(Some(UNDELIVERED_MAX));
    let (owner, owned) = watch::channel(());
    let endpoint = endpoint(address, wait)?.executor(ConnectionTasks(owned));
    let channel = endpoint.connect_with_connector_lazy(connector.map_result(reset_on_close));
    Ok(InterceptedService::new(channel, TargetHeaders::new(cluster, server_id, Some(owner))))
}

fn endpoint(address: &str, wait: Duration) -> Result<Endpoint, Error> {
    Ok(Endpoint::from_shared(format!("http://{address}"))?
        .connect_timeout(wait)
        .http2_keep_alive_interval(limits::KEEPALIVE_INTERVAL)
        .keep_alive_timeout(limits::KEEPALIVE_TIMEOUT))
}

fn reset_on_close(
    connected: Result<TokioIo<TcpStream>, impl Into<tower::BoxError>>,
) -> Result<TokioIo<TcpStream>, tower::BoxError> {
    let socket = connected.map_err(Into::into)?;
    socket.inner().set_zero_linger()?;
    Ok(socket)
}

/// Runs the tasks of a connection while it has an owner. By themselves they would first write all that is queued.
struct ConnectionTasks(watch::Receiver<()>);

impl hyper::rt::Executor<BoxFuture<'static, ()>> for ConnectionTasks {
    fn execute(&self, task: BoxFuture<'static, ()>) {
        let mut owned = self.0.clone();
        tokio::spawn(async move {
            tokio::select! {
                biased;
                _ = owned.changed() => {}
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
        Ok(request)
    }
}
