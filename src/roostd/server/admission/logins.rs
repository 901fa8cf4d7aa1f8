//! Tracks the trusted-network addresses from which a process is logged in to the etcd API of any node.
//!
//! Milvus processes cannot send a password to their coordinators, but they log in to etcd with `milvus.password` for
//! service discovery. Sessions cannot identify them: a proxy calls ListPolicy before it registers, and behind NAT its
//! source address differs from the registered one. A process may log in at one node and call another, so nodes poll
//! each other. A login counts only while its password is in force.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::{BoxFuture, join_all};
use parking_lot::Mutex;
use roost_cluster::keyring::Keyring;
use roost_cluster::method_table::{ApiKind, MethodSpec, MethodTable};
use roost_cluster::peers::{MemberAddress, Peers};
use roost_cluster::raft_node::RaftNode;
use roost_cluster::rpc::component::Component;
use roost_config::{Config, IpNetwork};
use roost_platform::process::shutdown::Shutdown;
use roost_state_machine::pb::access::logins_client::LoginsClient;
use roost_state_machine::pb::access::logins_server::{self, LoginsServer};
use roost_state_machine::pb::access::{ListAddressesRequest, ListAddressesResponse};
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
    keyring: Arc<Keyring>,
    networks: Vec<IpNetwork>,
    /// Whether processes on this machine need not be listed, because the internal listener is open to them.
    trusts_loopback: bool,
    local: Mutex<Logins<LocalLogin>>,
    remote: watch::Sender<RemoteLogins>,
    poll_now: Notify,
}

/// A value for each address, and for each token with which it has logged in.
type Logins<T> = HashMap<IpAddr, HashMap<String, T>>;

fn retain<T>(logins: &mut Logins<T>, keep: impl Fn(&T) -> bool) {
    logins.retain(|_, by_token| {
        by_token.retain(|_, login| keep(login));
        !by_token.is_empty()
    });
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
    reported_at: Logins<Instant>,
}

/// Keeps a login alive for the duration of an etcd call, such as a lease keep-alive stream.
pub struct LoginGuard {
    inner: Arc<Inner>,
    address: IpAddr,
    token: String,
}

impl Drop for LoginGuard {
    fn drop(&mut self) {
        if let Some(login) = self.inner.local.lock().get_mut(&self.address).and_then(|all| all.get_mut(&self.token)) {
            *login = LocalLogin { open_calls: login.open_calls.saturating_sub(1), last_seen: Instant::now() };
        }
    }
}

impl LoginTracker {
    pub fn new(raft: Arc<dyn RaftNode>, peers: Arc<Peers>, keyring: Arc<Keyring>, config: &Config) -> Self {
        let inner = Inner {
            raft,
            peers,
            keyring,
            networks: config.cluster.trusted_networks.clone(),
            trusts_loopback: !config.internal_needs_secret(),
            local: Mutex::default(),
            remote: watch::Sender::default(),
            poll_now: Notify::new(),
        };
        LoginTracker { inner: Arc::new(inner) }
    }

    pub fn is_in_trusted_network(&self, address: IpAddr) -> bool {
        self.inner.trusts_loopback && address.is_loopback()
            || self.inner.networks.iter().any(|network| network.contains(address))
    }

    /// Records a call with a token of Milvus' password. Returns `None` if the address is not trusted.
    pub fn record(&self, address: IpAddr, token: &str) -> Option<LoginGuard> {
        if !self.is_in_trusted_network(address) {
            return None;
        }
        let mut local = self.inner.local.lock();
        let login = local.entry(address).or_default().entry(token.to_owned());
        login.or_insert_with(|| LocalLogin { open_calls: 0, last_seen: Instant::now() }).open_calls += 1;
        Some(LoginGuard { inner: self.inner.clone(), address, token: token.to_owned() })
    }

    /// Whether this node already knows of a login from the address.
    pub fn contains(&self, address: IpAddr) -> bool {
        let is_local = self.has_login(&self.inner.local.lock(), address, |login| login.is_live(Instant::now()));
        is_local || self.is_reported(&self.inner.remote.borrow(), address)
    }

    fn is_reported(&self, remote: &RemoteLogins, address: IpAddr) -> bool {
        self.has_login(&remote.reported_at, address, |at| at.elapsed() < LOGIN_TTL)
    }

    fn has_login<T>(&self, logins: &Logins<T>, address: IpAddr, is_live: impl Fn(&T) -> bool) -> bool {
        let mut of_address = logins.get(&address).into_iter().flatten();
        of_address.any(|(token, login)| is_live(login) && self.inner.keyring.etcd_milvus.accepts(token.as_bytes()))
    }

    /// Whether any reachable node had a login from the address when this call began. Polls the peers if necessary.
    pub async fn confirm(&self, address: IpAddr) -> bool {
        if self.contains(address) {
            return true;
        }
        let mut remote = self.inner.remote.subscribe();
        let round = remote.borrow().rounds_started + 1;
        self.inner.poll_now.notify_one();
        let resolved = remote.wait_for(|remote| self.is_reported(remote, address) || remote.rounds_ended >= round);
        // The timeout is needed because polling stops on shutdown.
        let _ = tokio::time::timeout(3 * POLL_TIMEOUT, resolved).await;
        self.contains(address)
    }

    async fn poll_peers(&self) {
        loop {
            self.inner.remote.send_modify(|remote| remote.rounds_started += 1);
            let members = self.inner.raft.members();
            let self_id = self.inner.raft.node_id();
            join_all(members.iter().filter(|member| member.id != self_id).map(|member| self.poll_peer(&member.peer)))
                .await;
            self.inner.remote.send_modify(|remote| {
                remote.rounds_ended += 1;
                retain(&mut remote.reported_at, |at| at.elapsed() < LOGIN_TTL);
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
        // A peer that reports no tokens is taken to mean the current password.
        let tokens = reply.tokens.into_iter().chain(std::iter::repeat(self.inner.keyring.etcd_milvus.token()));
        self.inner.remote.send_modify(|remote| {
            for (address, token) in reply.addresses.iter().zip(tokens) {
                if let Ok(address) = address.parse() {
                    remote.reported_at.entry(address).or_default().insert(token, Instant::now());
                }
            }
        });
    }

    fn remove_expired(&self, now: Instant) {
        retain(&mut self.inner.local.lock(), |login| login.is_live(now));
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
        let local = self.inner.local.lock();
        let logins =
            local.iter().flat_map(|(address, all)| all.keys().map(move |token| (address.to_string(), token.clone())));
        let (addresses, tokens) = logins.unzip();
        Ok(Response::new(ListAddressesResponse { addresses, tokens }))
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
    use roost_cluster::testing::SoloRaftNode;

    use super::*;

    #[test]
    fn a_login_lapses_after_its_last_call() {
        let mut config = Config::default();
        config.cluster.trusted_networks = vec!["10.0.0.0/8".parse().unwrap()];
        config.milvus.password = Some(roost_config::Secret::new("the password of Milvus"));
        let keyring = Keyring::from_config(&config);
        let token = keyring.etcd_milvus.token();
        let logins = LoginTracker::new(SoloRaftNode::new(), Arc::new(Peers::new(None)), keyring, &config);
        let [inside, outside] = ["10.1.2.3", "11.1.2.3"].map(|address| address.parse::<IpAddr>().unwrap());
        assert!(logins.record(outside, &token).is_none() && !logins.contains(outside) && !logins.contains(inside));
        let keep_alives = logins.record(inside, &token);
        drop(logins.record(inside, &token));
        logins.remove_expired(Instant::now() + 10 * LOGIN_TTL);
        drop(keep_alives);
        assert!(logins.contains(inside));
        logins.remove_expired(Instant::now() + LOGIN_TTL);
        assert!(!logins.contains(inside));
    }
}
