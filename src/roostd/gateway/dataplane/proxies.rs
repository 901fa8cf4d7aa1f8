//! The pool of Milvus proxies: discovery, health probes and load balancing.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use parking_lot::{Mutex, RwLock};
use roost_cluster::raft_node::RaftNode;
use roost_milvus::nodes::proxy::{ProxySession, SessionPrefix};
use roost_platform::process::backoff::Backoff;
use roost_platform::process::shutdown::Shutdown;
use roost_platform::tls::Connector;
use roost_state_machine::limits;
use roost_state_machine::state::Event;
use roost_state_machine::state::cluster::worker::VersionRange;
use tokio::sync::{Notify, watch};

use super::relay::{CONNECT_TIMEOUT, Client, grpc_client, probe};
use crate::monitor::demand::{Answer, PasswordDemand};

/// Probe interval for a healthy proxy.
const PROBE_INTERVAL: Duration = Duration::from_secs(5);
/// Number of probes missed in a row after which a proxy counts as hung and its open calls are abandoned.
const PROBE_FAILURES_MAX: u32 = 4;

/// How long after the last successful probe the proxies are assumed to be restarting. Enabling TLS requires all Milvus
/// processes to restart together.
const RESTART_GRACE_PERIOD: Duration = Duration::from_secs(300);

/// The addresses at which clients reach proxies.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProxyAddresses {
    /// `host:port` of each proxy. If the list is empty, the registered proxies are used, at `port`.
    pub fixed: Vec<String>,
    pub port: u16,
}

impl Default for ProxyAddresses {
    fn default() -> Self {
        ProxyAddresses { fixed: Vec::new(), port: 19530 }
    }
}

impl ProxyAddresses {
    /// Returns the client address of the proxy whose internal listener is at `internal`.
    fn client_address(&self, internal: &str) -> Option<String> {
        Some(format!("{}:{}", host(internal)?, self.port))
    }
}

fn host(address: &str) -> Option<&str> {
    address.rsplit_once(':').map(|(host, _)| host)
}

/// A proxy's health and authentication mode, as found by probing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ProxyState {
    /// The proxy has not answered yet, or no longer answers.
    Unreachable,
    NoAuth,
    AuthRequired,
}

/// The client-facing endpoint of a Milvus proxy.
#[derive(Debug)]
pub struct ProxyEndpoint {
    pub address: String,
    /// The number of calls whose response is incomplete.
    in_flight: AtomicUsize,
    state: Mutex<ProxyState>,
    /// Whether the proxy missed several probes. Waiting for a hung proxy is useless.
    is_hung: watch::Sender<bool>,
    /// Whether a supported proxy is registered at this host, once any has been. A listed address may be a load
    /// balancer's.
    is_registered: Mutex<Option<bool>>,
    /// Notified when the proxy should be probed at once.
    probe_now: Arc<Notify>,
}

impl ProxyEndpoint {
    fn new(address: String) -> Arc<Self> {
        let in_flight = AtomicUsize::new(0);
        let state = Mutex::new(ProxyState::Unreachable);
        Arc::new(ProxyEndpoint {
            address,
            in_flight,
            state,
            is_hung: watch::Sender::new(false),
            is_registered: Mutex::default(),
            probe_now: Arc::default(),
        })
    }

    pub async fn wait_until_hung(&self) {
        // The sender lives as long as this call.
        let _ = self.is_hung.subscribe().wait_for(|is_hung| *is_hung).await;
    }

    /// `supported` is `None` if other versions only cause a warning.
    fn record_sessions(&self, sessions: &[ProxySession], supported: Option<VersionRange>) {
        let mut own = sessions.iter().filter(|session| host(&session.address) == host(&self.address)).peekable();
        let has_session = own.peek().is_some();
        let is_supported = own.any(|session| supported.is_none_or(|range| !range.excludes(&session.version)));
        let mut is_registered = self.is_registered.lock();
        *is_registered = (has_session || is_registered.is_some()).then_some(is_supported);
    }

    fn record_success(&self, state: ProxyState) {
        let before = std::mem::replace(&mut *self.state.lock(), state);
        self.is_hung.send_if_modified(std::mem::take);
        if before == ProxyState::Unreachable {
            tracing::info!(address = self.address, "a proxy takes clients' calls");
        }
    }

    /// Records a failed probe. `failures` counts the consecutive failures.
    fn record_failure(&self, failures: u32, reason: &str) {
        if failures == 1 {
            tracing::warn!(address = self.address, reason, "no proxy answers at this address; retrying");
        }
        if failures == PROBE_FAILURES_MAX {
            *self.state.lock() = ProxyState::Unreachable;
            self.is_hung.send_replace(true);
        }
    }
}

/// Counts one in-flight call on a proxy until dropped.
pub struct ProxyGuard(pub Arc<ProxyEndpoint>);

impl Drop for ProxyGuard {
    fn drop(&mut self) {
        self.0.in_flight.fetch_sub(1, Ordering::Relaxed);
    }
}

/// The proxies that this node can use.
pub struct ProxyPool {
    raft: Arc<dyn RaftNode>,
    /// The etcd prefix under which proxies register. `None` if the etcd API is off.
    session_prefix: Option<SessionPrefix>,
    addresses: ProxyAddresses,
    proxies: RwLock<Vec<Arc<ProxyEndpoint>>>,
    /// Rotates among equally busy proxies.
    cursor: AtomicUsize,
    client: Client,
    /// See [`ProxyPool::expects_proxy`].
    expected_until: Arc<Mutex<Instant>>,
    demand: Arc<PasswordDemand>,
}

impl ProxyPool {
    pub fn new(
        raft: Arc<dyn RaftNode>,
        session_prefix: Option<SessionPrefix>,
        addresses: ProxyAddresses,
        tls: &Connector,
        demand: PasswordDemand,
    ) -> Arc<Self> {
        let proxies = RwLock::default();
        let cursor = AtomicUsize::new(0);
        let client = grpc_client(tls);
        Arc::new(ProxyPool {
            raft,
            session_prefix,
            addresses,
            proxies,
            cursor,
            client,
            expected_until: Arc::new(Mutex::new(Instant::now())),
            demand: Arc::new(demand),
        })
    }

    pub fn demand(&self) -> &Arc<PasswordDemand> {
        &self.demand
    }

    /// Whether any proxy is reachable. With `require_auth`, only proxies that authenticate callers count.
    pub fn is_available(&self, require_auth: bool) -> bool {
        self.proxies.read().iter().any(|proxy| is_eligible(proxy, require_auth))
    }

    /// Whether a proxy should be reachable soon, because one responded recently or is getting its first probe.
    pub fn expects_proxy(&self) -> bool {
        Instant::now() < *self.expected_until.lock()
    }

    /// Returns the least loaded reachable proxy that is not in `tried`.
    pub fn choose(&self, require_auth: bool, tried: &[Arc<ProxyEndpoint>]) -> Option<ProxyGuard> {
        let proxies = self.proxies.read();
        let first = self.cursor.fetch_add(1, Ordering::Relaxed) % proxies.len().max(1);
        let (before, after) = proxies.split_at(first);
        let untried = |proxy: &&Arc<ProxyEndpoint>| !tried.iter().any(|before| Arc::ptr_eq(before, proxy));
        let eligible = after.iter().chain(before).filter(untried).filter(|proxy| is_eligible(proxy, require_auth));
        let chosen = eligible.min_by_key(|proxy| proxy.in_flight.load(Ordering::Relaxed))?;
        chosen.in_flight.fetch_add(1, Ordering::Relaxed);
        Some(ProxyGuard(chosen.clone()))
    }

    /// Marks a proxy as unreachable. It gets no calls until it has answered a probe.
    pub fn mark_unreachable(&self, proxy: &ProxyEndpoint) {
        *proxy.state.lock() = ProxyState::Unreachable;
        proxy.probe_now.notify_one();
    }

    /// Keeps the list up to date with the registered proxies until `shutdown` is requested.
    pub async fn watch_sessions(self: Arc<Self>, shutdown: Shutdown) {
        // Subscribe before reading the sessions, so that no change is missed.
        let mut changes = self.raft.changes();
        loop {
            if let Err(error) = self.refresh() {
                tracing::error!(%error, "cannot read the sessions of proxies");
                tokio::time::sleep(limits::PROXY_BACKOFF_MAX).await;
                continue;
            }
            loop {
                let change = tokio::select! {
                    _ = shutdown.requested() => return,
                    change = changes.next() => change,
                };
                if change.may_include(|event| self.affects_sessions(event)) {
                    break;
                }
            }
        }
    }

    fn affects_sessions(&self, event: &Event) -> bool {
        // A worker changes when its version becomes unsupported.
        matches!(event, Event::WorkerChanged { .. })
            || self.session_prefix.as_ref().is_some_and(|session_prefix| session_prefix.is_affected_by(event))
    }

    fn refresh(&self) -> io::Result<()> {
        let mut addresses = self.addresses.fixed.clone();
        let sessions = match &self.session_prefix {
            Some(session_prefix) => session_prefix.sessions(self.raft.view()?.as_ref())?,
            None => Vec::new(),
        };
        let supported = self.raft.view()?.worker_meta()?.supported();
        if addresses.is_empty() {
            addresses.extend(sessions.iter().filter_map(|session| self.addresses.client_address(&session.address)));
        }
        addresses.sort();
        addresses.dedup();
        self.demand.list(&addresses);
        let mut proxies = self.proxies.write();
        proxies.retain(|proxy| addresses.contains(&proxy.address));
        for address in addresses {
            if proxies.iter().all(|proxy| proxy.address != address) {
                let proxy = ProxyEndpoint::new(address);
                self.spawn_prober(&proxy);
                proxies.push(proxy);
            }
        }
        for proxy in proxies.iter() {
            proxy.record_sessions(&sessions, supported);
        }
        Ok(())
    }

    /// Probes the proxy periodically until it is removed from the list.
    fn spawn_prober(&self, proxy: &Arc<ProxyEndpoint>) {
        let client = self.client.clone();
        let probe_now = proxy.probe_now.clone();
        let weak_proxy = Arc::downgrade(proxy);
        let expected_until = self.expected_until.clone();
        let demand = self.demand.clone();
        extend_deadline(&expected_until, CONNECT_TIMEOUT);
        tokio::spawn(async move {
            let mut backoff = Backoff::new(limits::PROXY_BACKOFF_MIN, limits::PROXY_BACKOFF_MAX);
            let mut failures = 0;
            while let Some(proxy) = weak_proxy.upgrade() {
                match probe(&client, &proxy.address).await {
                    Ok(state) => {
                        extend_deadline(&expected_until, RESTART_GRACE_PERIOD);
                        let answer = if state == ProxyState::NoAuth { Answer::Open } else { Answer::ChecksUsers };
                        demand.record(&proxy.address, answer);
                        proxy.record_success(state);
                        backoff.reset();
                        failures = 0;
                    }
                    Err(reason) => {
                        demand.record(&proxy.address, Answer::Missing);
                        failures += 1;
                        proxy.record_failure(failures, &reason);
                    }
                }
                drop(proxy);
                let delay = if failures == 0 { PROBE_INTERVAL } else { backoff.next_delay() };
                let _ = tokio::time::timeout(delay, probe_now.notified()).await;
            }
        });
    }
}

fn extend_deadline(deadline: &Mutex<Instant>, from_now: Duration) {
    let mut deadline = deadline.lock();
    *deadline = (Instant::now() + from_now).max(*deadline);
}

fn is_eligible(proxy: &ProxyEndpoint, require_auth: bool) -> bool {
    // A proxy that has lost its session no longer learns of revocations. An unsupported one may lose writes.
    if *proxy.is_registered.lock() == Some(false) {
        return false;
    }
    match *proxy.state.lock() {
        ProxyState::Unreachable => false,
        ProxyState::NoAuth => !require_auth,
        ProxyState::AuthRequired => true,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_proxy_of_an_unsupported_version_gets_no_calls() {
        let range = Some(VersionRange { oldest: [2, 6, 14], newest_minor: [3, 0] });
        for (version, supported, expected) in [("2.5.9", range, false), ("2.6.20", range, true), ("2.5.9", None, true)]
        {
            let proxy = ProxyEndpoint::new("10.0.0.7:19530".into());
            proxy.record_success(ProxyState::NoAuth);
            let address = "10.0.0.7:19529".into();
            let session = ProxySession { id: 1, address, version: version.into(), create_revision: 1, lease: 1 };
            proxy.record_sessions(&[session], supported);
            assert_eq!(is_eligible(&proxy, false), expected, "{version}");
        }
    }
}
