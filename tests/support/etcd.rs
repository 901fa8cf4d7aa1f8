//! Runs a real etcd as a child process, and provides etcd v3 clients for both etcd and Roost.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use roost_state_machine::pb::etcd::api::kv_client::KvClient;
use roost_state_machine::pb::etcd::api::lease_client::LeaseClient;
use roost_state_machine::pb::etcd::api::maintenance_client::MaintenanceClient;
use roost_state_machine::pb::etcd::api::watch_client::WatchClient;
use roost_state_machine::pb::etcd::api::{DeleteRangeRequest, PutRequest, RangeRequest};
use roost_state_machine::pb::etcd::kv::KeyValue;
use tempfile::TempDir;
use tonic::Status;
use tonic::body::Body;
use tower::ServiceExt;
use tower::util::BoxCloneSyncService;

use super::client::channel;
use super::config::Settings;
use super::etcd_json::JsonTransport;
use super::ports::Ports;
use super::wait::soon;

/// The maximum time of a call in a test, elections included.
pub const CALL_TIMEOUT: Duration = Duration::from_secs(20);
/// As large as the largest message that the servers may send.
const MESSAGE_BYTES_MAX: usize = 300 << 20;
/// The hint appended to every error about a missing etcd program.
pub const INSTALL_HINT: &str = "install Debian's etcd-server and etcd-client: scripts/test does it, \
    or as root: apt-get install etcd-server etcd-client";

/// Returns the settings of a Roost cluster that serves the etcd API.
pub fn enabled() -> Settings {
    vec![("ROOST_ETCD_ENABLED", "true".to_owned())]
}

/// One etcd with its own directory. The directory is in memory where `/dev/shm` exists, because these tests do not test
/// etcd's fsync.
pub struct RealEtcd {
    child: Option<Child>,
    ports: Ports,
    home: Option<TempDir>,
    certificates: Option<PathBuf>,
}

impl RealEtcd {
    pub async fn start() -> Self {
        Self::start_with(None).await
    }

    /// Given a directory with `ca.pem`, `server.pem` and `server.key`, etcd also listens at [`Self::secure_endpoint`].
    pub async fn start_with(certificates: Option<PathBuf>) -> Self {
        let mut etcd = RealEtcd { child: None, ports: Ports::claim(), home: None, certificates };
        etcd.start_empty().await;
        etcd
    }

    /// Starts a new etcd without keys at the address of the old one.
    pub async fn start_empty(&mut self) {
        self.kill();
        let shm = Path::new("/dev/shm");
        let parent = if shm.is_dir() { shm.to_owned() } else { std::env::temp_dir() };
        self.home = Some(tempfile::Builder::new().prefix("roost-it-etcd-").tempdir_in(parent).unwrap());
        self.restart().await;
    }

    /// Starts the etcd again with its keys and leases.
    pub async fn restart(&mut self) {
        self.kill();
        let home = self.home.as_ref().unwrap();
        let client = format!("http://{}", self.ports.addrs(1).client);
        let peer = format!("http://{}", self.ports.addrs(1).peer);
        let mut command = Command::new("etcd");
        command.args(["--name", "real", "--log-level", "error", "--logger", "zap", "--data-dir"]).arg(home.path());
        // At the default cost, a login takes seconds on a busy machine.
        command.arg("--bcrypt-cost=4");
        let mut listen = client.clone();
        if let Some(dir) = &self.certificates {
            listen = format!("{client},https://{}", self.secure_endpoint());
            command.arg("--client-cert-auth").arg("--trusted-ca-file").arg(dir.join("ca.pem"));
            command.arg("--cert-file").arg(dir.join("server.pem")).arg("--key-file").arg(dir.join("server.key"));
        }
        command.args(["--listen-client-urls", &listen, "--advertise-client-urls", &client]);
        command.args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer]);
        command.args(["--initial-cluster", &format!("real={peer}")]);
        let log = File::create(home.path().join("log")).unwrap();
        command.stdin(Stdio::null()).stdout(log.try_clone().unwrap()).stderr(log);
        let child =
            command.spawn().unwrap_or_else(|error| panic!("`etcd` cannot be started ({error}): {INSTALL_HINT}"));
        self.child = Some(child);
        self.client().wait_ready().await;
    }

    /// Returns the log of an etcd that exited by itself, and `None` while etcd is running.
    pub fn exit_log(&mut self) -> Option<String> {
        let has_exited = self.child.as_mut().is_none_or(|child| child.try_wait().unwrap().is_some());
        let log = self.home.as_ref().map(|home| home.path().join("log")).unwrap_or_default();
        has_exited.then(|| fs::read_to_string(log).unwrap_or_default())
    }

    pub fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            // The process may have exited already.
            let _ = child.kill();
            let _ = child.wait();
        }
    }

    pub fn endpoint(&self) -> String {
        self.ports.addrs(1).client
    }

    /// Returns the address that requires TLS and a client certificate.
    pub fn secure_endpoint(&self) -> String {
        self.ports.addrs(1).internal
    }

    pub fn client(&self) -> EtcdClient {
        EtcdClient::new(&self.endpoint())
    }
}

impl Drop for RealEtcd {
    fn drop(&mut self) {
        self.kill();
    }
}

/// The transport of an [`EtcdClient`]: gRPC, or the JSON gateway.
pub type Transport = BoxCloneSyncService<http::Request<Body>, http::Response<Body>, io::Error>;

/// The services of one server that the tests use.
#[derive(Clone)]
pub struct EtcdClient {
    pub kv: KvClient<Transport>,
    pub lease: LeaseClient<Transport>,
    pub watch: WatchClient<Transport>,
    pub maintenance: MaintenanceClient<Transport>,
}

impl EtcdClient {
    /// Returns clients that connect on first use.
    pub fn new(address: &str) -> Self {
        Self::with_transport(BoxCloneSyncService::new(channel(address).map_err(io::Error::other)))
    }

    /// Returns clients that send this token of the Auth service with each call.
    pub fn with_token(address: &str, token: http::HeaderValue) -> Self {
        let add_token = move |mut request: http::Request<Body>| {
            request.headers_mut().insert("token", token.clone());
            request
        };
        Self::with_transport(BoxCloneSyncService::new(
            channel(address).map_request(add_token).map_err(io::Error::other),
        ))
    }

    /// Returns clients that use the JSON gateway.
    pub fn via_json(address: &str) -> Self {
        Self::with_transport(BoxCloneSyncService::new(JsonTransport::new(address).map_err(io::Error::other)))
    }

    fn with_transport(channel: Transport) -> Self {
        EtcdClient {
            kv: KvClient::new(channel.clone()).max_decoding_message_size(MESSAGE_BYTES_MAX),
            lease: LeaseClient::new(channel.clone()).max_decoding_message_size(MESSAGE_BYTES_MAX),
            watch: WatchClient::new(channel.clone()).max_decoding_message_size(MESSAGE_BYTES_MAX),
            maintenance: MaintenanceClient::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX),
        }
    }

    /// Waits until the server accepts writes. The probe is a delete that matches no key.
    pub async fn wait_ready(&self) {
        soon("the etcd API accepts writes", async || self.delete_prefix("no such key").await.ok()).await;
    }

    pub async fn get(&self, key: &str) -> Result<Option<KeyValue>, Status> {
        let request = RangeRequest { key: key.into(), ..RangeRequest::default() };
        let response = timed(self.kv.clone().range(request)).await?;
        Ok(response.kvs.into_iter().next())
    }

    /// Returns all keys that begin with `key`, in order.
    pub async fn get_prefix(&self, key: &str) -> Result<Vec<KeyValue>, Status> {
        let request = RangeRequest { key: key.into(), range_end: prefix_end(key), ..RangeRequest::default() };
        Ok(timed(self.kv.clone().range(request)).await?.kvs)
    }

    /// Returns the revision of the write.
    pub async fn put(&self, key: &str, value: impl Into<Vec<u8>>, lease: i64) -> Result<i64, Status> {
        let request = PutRequest { key: key.into(), value: value.into(), lease, ..PutRequest::default() };
        Ok(timed(self.kv.clone().put(request)).await?.header.unwrap().revision)
    }

    pub async fn delete_prefix(&self, key: &str) -> Result<i64, Status> {
        let request = DeleteRangeRequest { key: key.into(), range_end: prefix_end(key), ..Default::default() };
        Ok(timed(self.kv.clone().delete_range(request)).await?.deleted)
    }
}

/// Returns the smallest key greater than all keys that begin with `prefix`, as clients compute it.
pub fn prefix_end(prefix: &str) -> Vec<u8> {
    let mut end = prefix.as_bytes().to_vec();
    *end.last_mut().unwrap() += 1;
    end
}

/// Returns the response of a call, or an error after [`CALL_TIMEOUT`].
pub async fn timed<T>(call: impl Future<Output = Result<tonic::Response<T>, Status>>) -> Result<T, Status> {
    match tokio::time::timeout(CALL_TIMEOUT, call).await {
        Ok(response) => response.map(tonic::Response::into_inner),
        Err(_) => Err(Status::deadline_exceeded(format!("no answer within {CALL_TIMEOUT:?}"))),
    }
}
