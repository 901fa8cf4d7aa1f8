//! The list of proxies, their client addresses, and the choice of a proxy for each call.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::{Mutex, RwLock};
use roost_core::cluster::replica::Replica;
use roost_core::limits;
use roost_core::nodes::proxy::SessionFolder;
use roost_core::process::backoff::Backoff;
use roost_core::process::shutdown::Shutdown;
use roost_core::state::Event;
use roost_core::tls::Connector;
use tokio::sync::{Notify, watch};

use super::relay::{Client, PROXY_CONNECT_WAIT, grpc_client, probe};
use std::time::{Duration, Instant};

/// Interval between two probes of a proxy that answers.
const PROXY_PROBE_EVERY: Duration = Duration::from_secs(5);
/// Number of probes missed in a row after which a proxy counts as hung and its open calls are abandoned.
const PROXY_PROBES_MISSED_MAX: u32 = 4;

/// For so long after the last answer of a proxy, the proxies count as restarting. Milvus' processes must all restart
/// together to begin with TLS.
const RESTART_WAIT: Duration = Duration::from_secs(300);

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
    fn beside(&self, internal: &str) -> Option<String> {
        let (host, _) = internal.rsplit_once(':')?;
        Some(format!("{host}:{}", self.port))
    }
}

/// The callers that a proxy answers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Answers {
    /// The proxy has not answered yet, or no longer answers.
    NoCaller,
    EveryCaller,
    /// The proxy requires a password.
    Users,
}

/// A proxy as clients see it.
#[derive(Debug)]
pub struct Proxy {
    pub address: String,
    /// The number of calls whose answer is not complete.
    calls: AtomicUsize,
    answers: Mutex<Answers>,
    /// Whether the proxy missed several probes. Waiting for a hung proxy is useless.
    hangs: watch::Sender<bool>,
    /// Notified when the proxy should be probed at once.
    probe_now: Arc<Notify>,
}

impl Proxy {
    fn at(address: String) -> Arc<Self> {
        let (calls, answers) = (AtomicUsize::new(0), Mutex::new(Answers::NoCaller));
        Arc::new(Proxy { address, calls, answers, hangs: watch::Sender::new(false), probe_now: Arc::default() })
    }

    /// Waits until the proxy counts as hung.
    pub async fn hung(&self) {
        // The sender lives as long as this call.
        let _ = self.hangs.subscribe().wait_for(|hangs| *hangs).await;
    }

    /// Records the answer to a probe.
    fn record_answer(&self, now: Answers) {
        let before = std::mem::replace(&mut *self.answers.lock(), now);
        self.hangs.send_if_modified(std::mem::take);
        if before == Answers::NoCaller {
            tracing::info!(address = self.address, "a proxy takes clients' calls");
        }
    }

    /// Records that the proxy missed a probe, the `missed`th in a row.
    fn missed(&self, missed: u32, why: &str) {
        if missed == 1 {
            tracing::warn!(address = self.address, why, "no proxy answers at this address; retrying");
        }
        if missed == PROXY_PROBES_MISSED_MAX {
            *self.answers.lock() = Answers::NoCaller;
            self.hangs.send_replace(true);
        }
    }
}

/// Counts a call while its proxy is busy with it.
pub struct Busy(pub Arc<Proxy>);

impl Drop for Busy {
    fn drop(&mut self) {
        self.0.calls.fetch_sub(1, Ordering::Relaxed);
    }
}

/// The proxies that this node can use.
pub struct Proxies {
    replica: Arc<dyn Replica>,
    /// `None` means that no proxy can register.
    place: Option<SessionFolder>,
    addresses: ProxyAddresses,
    known: RwLock<Vec<Arc<Proxy>>>,
    /// Rotates among equally busy proxies.
    turn: AtomicUsize,
    client: Client,
    /// See [`Proxies::are_expected`].
    expected_until: Arc<Mutex<Instant>>,
}

impl Proxies {
    pub fn new(
        replica: Arc<dyn Replica>,
        place: Option<SessionFolder>,
        addresses: ProxyAddresses,
        tls: &Connector,
    ) -> Arc<Self> {
        let (known, turn, client) = (RwLock::default(), AtomicUsize::new(0), grpc_client(tls));
        Arc::new(Proxies {
            replica,
            place,
            addresses,
            known,
            turn,
            client,
            expected_until: Arc::new(Mutex::new(Instant::now())),
        })
    }

    /// Returns whether any proxy answers. If `for_users` is set, only proxies that authenticate callers count.
    pub fn answer(&self, for_users: bool) -> bool {
        self.known.read().iter().any(|proxy| fits(proxy, for_users))
    }

    /// Returns whether a proxy should answer soon: one has done so lately, or is being probed for the first time.
    pub fn are_expected(&self) -> bool {
        Instant::now() < *self.expected_until.lock()
    }

    /// Returns the least busy proxy that answers and is not in `tried`.
    pub fn choose(&self, for_users: bool, tried: &[Arc<Proxy>]) -> Option<Busy> {
        let known = self.known.read();
        let first = self.turn.fetch_add(1, Ordering::Relaxed) % known.len().max(1);
        let (before, after) = known.split_at(first);
        let untried = |proxy: &&Arc<Proxy>| !tried.iter().any(|before| Arc::ptr_eq(before, proxy));
        let fitting = after.iter().chain(before).filter(untried).filter(|proxy| fits(proxy, for_users));
        let chosen = fitting.min_by_key(|proxy| proxy.calls.load(Ordering::Relaxed))?;
        chosen.calls.fetch_add(1, Ordering::Relaxed);
        Some(Busy(chosen.clone()))
    }

    /// Marks a proxy as unreachable. It gets no calls until it has answered a probe.
    pub fn lost(&self, proxy: &Proxy) {
        *proxy.answers.lock() = Answers::NoCaller;
        proxy.probe_now.notify_one();
    }

    /// Keeps the list up to date with the registered proxies until `shutdown` is requested.
    pub async fn follow(self: Arc<Self>, shutdown: Shutdown) {
        // The subscription precedes the read of the tables, so that no change is missed.
        let mut changes = self.replica.changes();
        loop {
            if let Err(error) = self.refresh() {
                tracing::error!(%error, "cannot read the sessions of proxies");
                tokio::time::sleep(limits::PROXY_RETRY_MAX).await;
                continue;
            }
            loop {
                let change = tokio::select! {
                    _ = shutdown.requested() => return,
                    change = changes.next() => change,
                };
                if change.may_include(|event| self.is_concerned(event)) {
                    break;
                }
            }
        }
    }

    fn is_concerned(&self, event: &Event) -> bool {
        self.place.as_ref().is_some_and(|place| place.changes_with(event))
    }

    fn refresh(&self) -> io::Result<()> {
        let mut addresses = self.addresses.fixed.clone();
        if let (true, Some(place)) = (addresses.is_empty(), &self.place) {
            let sessions = place.sessions(self.replica.view()?.as_ref(), &self.replica.members())?;
            addresses.extend(sessions.iter().filter_map(|session| self.addresses.beside(&session.address)));
        }
        addresses.sort();
        addresses.dedup();
        let mut known = self.known.write();
        known.retain(|proxy| addresses.contains(&proxy.address));
        for address in addresses {
            if known.iter().all(|proxy| proxy.address != address) {
                let proxy = Proxy::at(address);
                self.keep_probing(&proxy);
                known.push(proxy);
            }
        }
        Ok(())
    }

    /// Probes the proxy periodically until it is removed from the list.
    fn keep_probing(&self, proxy: &Arc<Proxy>) {
        let (client, probe_now, waiting) = (self.client.clone(), proxy.probe_now.clone(), Arc::downgrade(proxy));
        let expected_until = self.expected_until.clone();
        extend(&expected_until, PROXY_CONNECT_WAIT);
        tokio::spawn(async move {
            let mut backoff = Backoff::new(limits::PROXY_RETRY_MIN, limits::PROXY_RETRY_MAX);
            let mut missed = 0;
            while let Some(proxy) = waiting.upgrade() {
                match probe(&client, &proxy.address).await {
                    Ok(answers) => {
                        extend(&expected_until, RESTART_WAIT);
                        proxy.record_answer(answers);
                        backoff.reset();
                        missed = 0;
                    }
                    Err(why) => {
                        missed += 1;
                        proxy.missed(missed, &why);
                    }
                }
                drop(proxy);
                let wait = if missed == 0 { PROXY_PROBE_EVERY } else { backoff.pause() };
                let _ = tokio::time::timeout(wait, probe_now.notified()).await;
            }
        });
    }
}

fn extend(deadline: &Mutex<Instant>, from_now: Duration) {
    let mut deadline = deadline.lock();
    *deadline = (Instant::now() + from_now).max(*deadline);
}

fn fits(proxy: &Proxy, for_users: bool) -> bool {
    match *proxy.answers.lock() {
        Answers::NoCaller => false,
        Answers::EveryCaller => !for_users,
        Answers::Users => true,
    }
}
