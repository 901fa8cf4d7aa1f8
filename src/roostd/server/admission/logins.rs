//! Tracks the trusted-network addresses from which a process is logged in to the etcd API of any node.
//!
//! Milvus processes cannot send the cluster secret to their coordinators, but they log in to etcd with it for service
//! discovery. Sessions cannot identify them: a proxy calls ListPolicy before it registers, and behind NAT its source
//! address differs from the registered one. A process may log in at one node and call another, so nodes poll each
//! other.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::{BoxFuture, join_all};
use parking_lot::Mutex;
use roost_core::cluster::method_table::{ApiKind, MethodSpec, MethodTable};
use roost_core::cluster::peers::{MemberAddress, Peers};
use roost_core::cluster::raft_node::RaftNode;
use roost_core::config::IpNetwork;
use roost_core::pb::access::logins_client::LoginsClient;
use roost_core::pb::access::logins_server::{self, LoginsServer};
use roost_core::pb::access::{ListAddressesRequest, ListAddressesResponse};
use roost_core::process::shutdown::Shutdown;
use roost_core::rpc::component::Component;
use tokio::sync::{Notify, watch};
use tonic::service::Routes;
use tonic::{Request, Response, Status};

/// How long a login stays valid after its last call or its last report by a peer. This gives a process time to fail
/// over to another node.
const LOGIN_TTL: Duration = Duration::from_secs(60);
/// Bounds on the interval between polls of the peers. Unknown callers cannot force faster polling.
const POLL_INTERVAL_MAX: Duration = Duration::from_secs(10);
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(100);
const POLL_TIMEOUT: Duration = Duration::from_secs(2);

/// Cheap to clone.
#[derive(Clone)]
pub struct LoginTracker {
    inner: Arc<Inner>,
}

struct Inner {
    raft: Arc<dyn RaftNode>,
    peers: Arc<Peers>,
    networks: Vec<IpNetwork>,
    local: Mutex<HashMap<IpAddr, LocalLogin>>,
    remote: watch::Sender<RemoteLogins>,
    poll_now: Notify,
}

struct LocalLogin {
    open_calls: usize,
    last_seen: Instant,
}

impl LocalLogin {
    fn is_live(&self, now: Instant) -> bool {
        self.open_calls > 0 || now < self.last_seen + LOGIN_TTL
    }
}

/// The logins that other nodes have reported.
#[derive(Default)]
struct RemoteLogins {
    rounds_started: u64,
    rounds_ended: u64,
    reported_at: HashMap<IpAddr, Instant>,
}

impl RemoteLogins {
    fn contains(&self, address: IpAddr) -> bool {
        self.reported_at.get(&address).is_some_and(|at| at.elapsed() < LOGIN_TTL)
    }
}

/// Keeps a login alive for the duration of an etcd call, such as a lease keep-alive stream.
pub struct LoginGuard {
    inner: Arc<Inner>,
    address: IpAddr,
}

impl Drop for LoginGuard {
    fn drop(&mut self) {
        if let Some(login) = self.inner.local.lock().get_mut(&self.address) {
            *login = LocalLogin { open_calls: login.open_calls.saturating_sub(1), last_seen: Instant::now() };
        }
    }
}

impl LoginTracker {
    pub fn new(raft: Arc<dyn RaftNode>, peers: Arc<Peers>, networks: Vec<IpNetwork>) -> Self {
        let (local, remote, poll_now) = (Mutex::default(), watch::Sender::default(), Notify::new());
        LoginTracker { inner: Arc::new(Inner { raft, peers, networks, local, remote, poll_now }) }
    }

    pub fn is_in_trusted_network(&self, address: IpAddr) -> bool {
        self.inner.networks.iter().any(|network| network.contains(address))
    }

    /// Records a call that authenticated with the secret or its token.
    pub fn record(&self, address: IpAddr) -> Option<LoginGuard> {
        if !self.is_in_trusted_network(address) {
            return None;
        }
        let mut local = self.inner.local.lock();
        local.entry(address).or_insert_with(|| LocalLogin { open_calls: 0, last_seen: Instant::now() }).open_calls += 1;
        Some(LoginGuard { inner: self.inner.clone(), address })
    }

    /// Whether this node already knows of a login from the address.
    pub fn contains(&self, address: IpAddr) -> bool {
        let is_local = self.inner.local.lock().get(&address).is_some_and(|login| login.is_live(Instant::now()));
        is_local || self.inner.remote.borrow().contains(address)
    }

    /// Whether any reachable node had a login from the address when this call began. Polls the peers if necessary.
    pub async fn confirm(&self, address: IpAddr) -> bool {
        if self.contains(address) {
            return true;
        }
        let mut remote = self.inner.remote.subscribe();
        let round = remote.borrow().rounds_started + 1;
        self.inner.poll_now.notify_one();
        let resolved = remote.wait_for(|remote| remote.contains(address) || remote.rounds_ended >= round);
        // The timeout is needed because polling stops on shutdown.
        let _ = tokio::time::timeout(3 * POLL_TIMEOUT, resolved).await;
        self.contains(address)
    }

    async fn poll_peers(&self) {
        loop {
            self.inner.remote.send_modify(|remote| remote.rounds_started += 1);
            let (members, self_id) = (self.inner.raft.members(), self.inner.raft.node_id());
            join_all(members.iter().filter(|member| member.id != self_id).map(|member| self.poll_peer(&member.peer)))
                .await;
            self.inner.remote.send_modify(|remote| {
                remote.rounds_ended += 1;
                remote.reported_at.retain(|_, at| at.elapsed() < LOGIN_TTL);
            });
            self.remove_expired(Instant::now());
            tokio::time::sleep(POLL_INTERVAL_MIN).await;
            let _ = tokio::time::timeout(POLL_INTERVAL_MAX, self.inner.poll_now.notified()).await;
        }
    }

    /// Ignores a peer that is unreachable or too old to support the call.
    async fn poll_peer(&self, peer: &str) {
        let call = |channel| async move { LoginsClient::new(channel).list_addresses(ListAddressesRequest {}).await };
        let Ok(reply) = self.inner.peers.call(MemberAddress::Peer(peer), POLL_TIMEOUT, call).await else { return };
        let addresses = reply.addresses.iter().filter_map(|address| address.parse::<IpAddr>().ok());
        let now = Instant::now();
        self.inner.remote.send_modify(|remote| remote.reported_at.extend(addresses.map(|address| (address, now))));
    }

    fn remove_expired(&self, now: Instant) {
        self.inner.local.lock().retain(|_, login| login.is_live(now));
    }
}

impl LoginTracker {
    pub const METHODS: MethodTable = MethodTable {
        service: "roost.access.v1.Logins",
        api: ApiKind::Peers,
        methods: &[MethodSpec::local("ListAddresses").unaudited()],
    };
}

#[tonic::async_trait]
impl logins_server::Logins for LoginTracker {
    /// Returns only local logins. Otherwise the nodes would keep an address alive by echoing it to each other.
    async fn list_addresses(
        &self,
        _: Request<ListAddressesRequest>,
    ) -> Result<Response<ListAddressesResponse>, Status> {
        self.remove_expired(Instant::now());
        let addresses = self.inner.local.lock().keys().map(IpAddr::to_string).collect();
        Ok(Response::new(ListAddressesResponse { addresses }))
    }
}

impl Component for LoginTracker {
    fn methods(&self) -> &'static [MethodTable] {
        &[LoginTracker::METHODS]
    }

    fn add_routes(&self, routes: Routes) -> Routes {
        routes.add_service(LoginsServer::new(self.clone()))
    }

    fn serve(&self, stop: Shutdown) -> BoxFuture<'static, ()> {
        let logins = self.clone();
        Box::pin(async move {
            tokio::select! {
                () = logins.poll_peers(), if !logins.inner.networks.is_empty() => {}
                _ = stop.requested() => {}
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use roost_core::testing::SoloRaftNode;

    use super::*;

    #[test]
    fn a_login_lapses_after_its_last_call() {
        let logins =
            LoginTracker::new(SoloRaftNode::new(), Arc::new(Peers::new(None)), vec!["10.0.0.0/8".parse().unwrap()]);
        let [inside, outside] = ["10.1.2.3", "11.1.2.3"].map(|address| address.parse::<IpAddr>().unwrap());
        assert!(logins.record(outside).is_none() && !logins.contains(outside) && !logins.contains(inside));
        let keep_alives = logins.record(inside);
        drop(logins.record(inside));
        logins.remove_expired(Instant::now() + 10 * LOGIN_TTL);
        drop(keep_alives);
        assert!(logins.contains(inside));
        logins.remove_expired(Instant::now() + LOGIN_TTL);
        assert!(!logins.contains(inside));
    }
}
