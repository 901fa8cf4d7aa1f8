//! The addresses in trusted networks from which a process is logged in at the etcd API, on any node.
//!
//! Milvus' processes cannot send the secret to their coordinators, but they log in with it to find them. Their sessions
//! would not do: a proxy calls ListPolicy before it registers, and behind NAT it calls from another address than it
//! registers. A process may log in at one node and call another, so the nodes ask each other.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::{BoxFuture, join_all};
use parking_lot::Mutex;
use roost_core::cluster::method_table::{Api, MethodTable, Row};
use roost_core::cluster::peers::{MemberAddress, Peers};
use roost_core::cluster::replica::Replica;
use roost_core::config::Network;
use roost_core::pb::access::logins_client::LoginsClient;
use roost_core::pb::access::logins_server::{self, LoginsServer};
use roost_core::pb::access::{ListAddressesRequest, ListAddressesResponse};
use roost_core::process::shutdown::Shutdown;
use roost_core::rpc::component::Component;
use tokio::sync::{Notify, watch};
use tonic::service::Routes;
use tonic::{Request, Response, Status};

/// How long an address counts after its last call, and after another node has named it. A process has this time to
/// reach another node if its own fails.
const LAPSE: Duration = Duration::from_secs(60);
/// The longest and the shortest pause between two rounds of questions. Unknown callers cannot cause more rounds.
const PAUSE_MAX: Duration = Duration::from_secs(10);
const PAUSE_MIN: Duration = Duration::from_millis(100);
const ANSWER_WAIT: Duration = Duration::from_secs(2);

/// Cheap to clone.
#[derive(Clone)]
pub struct Logins {
    shared: Arc<Shared>,
}

struct Shared {
    replica: Arc<dyn Replica>,
    peers: Arc<Peers>,
    networks: Vec<Network>,
    here: Mutex<HashMap<IpAddr, Seen>>,
    elsewhere: watch::Sender<Heard>,
    ask_now: Notify,
}

struct Seen {
    open_calls: usize,
    last: Instant,
}

impl Seen {
    fn counts(&self, now: Instant) -> bool {
        self.open_calls > 0 || now < self.last + LAPSE
    }
}

/// What the other nodes have answered.
#[derive(Default)]
struct Heard {
    rounds_begun: u64,
    rounds_ended: u64,
    named_at: HashMap<IpAddr, Instant>,
}

impl Heard {
    fn has(&self, address: IpAddr) -> bool {
        self.named_at.get(&address).is_some_and(|at| at.elapsed() < LAPSE)
    }
}

/// An open call of the etcd API. A process' keep-alives are one such call.
pub struct OpenCall {
    shared: Arc<Shared>,
    address: IpAddr,
}

impl Drop for OpenCall {
    fn drop(&mut self) {
        if let Some(seen) = self.shared.here.lock().get_mut(&self.address) {
            *seen = Seen { open_calls: seen.open_calls.saturating_sub(1), last: Instant::now() };
        }
    }
}

impl Logins {
    pub fn new(replica: Arc<dyn Replica>, peers: Arc<Peers>, networks: Vec<Network>) -> Self {
        let (here, elsewhere, ask_now) = (Mutex::default(), watch::Sender::default(), Notify::new());
        Logins { shared: Arc::new(Shared { replica, peers, networks, here, elsewhere, ask_now }) }
    }

    pub fn is_in_trusted_network(&self, address: IpAddr) -> bool {
        self.shared.networks.iter().any(|network| network.contains(address))
    }

    /// Records a call that has shown the secret or its token.
    pub fn record(&self, address: IpAddr) -> Option<OpenCall> {
        if !self.is_in_trusted_network(address) {
            return None;
        }
        let mut here = self.shared.here.lock();
        here.entry(address).or_insert_with(|| Seen { open_calls: 0, last: Instant::now() }).open_calls += 1;
        Some(OpenCall { shared: self.shared.clone(), address })
    }

    /// Whether this node already knows of a login from the address.
    pub fn has(&self, address: IpAddr) -> bool {
        let is_here = self.shared.here.lock().get(&address).is_some_and(|seen| seen.counts(Instant::now()));
        is_here || self.shared.elsewhere.borrow().has(address)
    }

    /// Whether any node that answers had a login from the address when this call began.
    pub async fn confirm(&self, address: IpAddr) -> bool {
        if self.has(address) {
            return true;
        }
        let mut heard = self.shared.elsewhere.subscribe();
        let round = heard.borrow().rounds_begun + 1;
        self.shared.ask_now.notify_one();
        let answered = heard.wait_for(|heard| heard.has(address) || heard.rounds_ended >= round);
        // No round follows once the node stops.
        let _ = tokio::time::timeout(3 * ANSWER_WAIT, answered).await;
        self.has(address)
    }

    async fn keep_asking(&self) {
        loop {
            self.shared.elsewhere.send_modify(|heard| heard.rounds_begun += 1);
            let (members, own) = (self.shared.replica.members(), self.shared.replica.node_id());
            join_all(members.iter().filter(|member| member.id != own).map(|member| self.ask(&member.peer))).await;
            self.shared.elsewhere.send_modify(|heard| {
                heard.rounds_ended += 1;
                heard.named_at.retain(|_, at| at.elapsed() < LAPSE);
            });
            self.forget_lapsed(Instant::now());
            tokio::time::sleep(PAUSE_MIN).await;
            let _ = tokio::time::timeout(PAUSE_MAX, self.shared.ask_now.notified()).await;
        }
    }

    /// A node that does not answer, or that is too old for the call, names no address.
    async fn ask(&self, peer: &str) {
        let call = |channel| async move { LoginsClient::new(channel).list_addresses(ListAddressesRequest {}).await };
        let Ok(answer) = self.shared.peers.ask(MemberAddress::Peer(peer), ANSWER_WAIT, call).await else { return };
        let addresses = answer.addresses.iter().filter_map(|address| address.parse::<IpAddr>().ok());
        let now = Instant::now();
        self.shared.elsewhere.send_modify(|heard| heard.named_at.extend(addresses.map(|address| (address, now))));
    }

    fn forget_lapsed(&self, now: Instant) {
        self.shared.here.lock().retain(|_, seen| seen.counts(now));
    }
}

impl Logins {
    pub const METHODS: MethodTable = MethodTable {
        service: "roost.access.v1.Logins",
        api: Api::Peers,
        rows: &[Row::here("ListAddresses").unaudited()],
    };
}

#[tonic::async_trait]
impl logins_server::Logins for Logins {
    /// Names only this node's own logins. Otherwise the nodes would keep an address alive among themselves.
    async fn list_addresses(
        &self,
        _: Request<ListAddressesRequest>,
    ) -> Result<Response<ListAddressesResponse>, Status> {
        self.forget_lapsed(Instant::now());
        let addresses = self.shared.here.lock().keys().map(IpAddr::to_string).collect();
        Ok(Response::new(ListAddressesResponse { addresses }))
    }
}

impl Component for Logins {
    fn methods(&self) -> &'static [MethodTable] {
        &[Logins::METHODS]
    }

    fn add_to(&self, routes: Routes) -> Routes {
        routes.add_service(LoginsServer::new(self.clone()))
    }

    fn serve(&self, stop: Shutdown) -> BoxFuture<'static, ()> {
        let logins = self.clone();
        Box::pin(async move {
            tokio::select! {
                () = logins.keep_asking(), if !logins.shared.networks.is_empty() => {}
                _ = stop.requested() => {}
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use roost_core::testing::SoloReplica;

    use super::*;

    #[test]
    fn a_login_lapses_after_its_last_call() {
        let logins = Logins::new(SoloReplica::new(), Arc::new(Peers::new(None)), vec!["10.0.0.0/8".parse().unwrap()]);
        let [inside, outside] = ["10.1.2.3", "11.1.2.3"].map(|address| address.parse::<IpAddr>().unwrap());
        assert!(logins.record(outside).is_none() && !logins.has(outside) && !logins.has(inside));
        let keep_alives = logins.record(inside);
        drop(logins.record(inside));
        logins.forget_lapsed(Instant::now() + 10 * LAPSE);
        drop(keep_alives);
        assert!(logins.has(inside));
        logins.forget_lapsed(Instant::now() + LAPSE);
        assert!(!logins.has(inside));
    }
}
