//! Resolves peer host names in the background, and caches their last addresses. A lookup may wait 5 s for a dead DNS
//! server, which is longer than an election.
//!
//! A cached address may belong to another node by now. So a connection to it is provisional, and is closed if the next
//! lookup no longer returns that address.

use std::collections::{HashMap, VecDeque};
use std::io;
use std::net::{Shutdown, SocketAddr, TcpStream, ToSocketAddrs};
use std::os::fd::AsFd;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;

/// How long a caller waits for a fresh result before it uses the cached addresses.
const REFRESH_TIMEOUT: Duration = Duration::from_millis(100);
/// The delay between failed lookups while there are provisional connections.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// Maximum number of provisional connections per name. The oldest is closed first.
const PROVISIONAL_MAX: usize = 32;

pub(super) static SYSTEM_RESOLVER: LazyLock<Resolver> =
    LazyLock::new(|| Resolver::new(|name| Ok(name.to_socket_addrs()?.collect())));

/// A blocking DNS lookup.
type LookupFn = dyn Fn(&str) -> io::Result<Vec<SocketAddr>> + Send + Sync;

pub(super) struct Resolver {
    lookup: Arc<LookupFn>,
    cache: Mutex<HashMap<String, watch::Sender<DnsEntry>>>,
}

#[derive(Default)]
struct DnsEntry {
    is_resolving: bool,
    /// The result of the last successful lookup.
    addresses: Vec<SocketAddr>,
    /// The error of the last lookup, if it failed.
    error: Option<String>,
    provisional: VecDeque<TcpStream>,
}

impl Resolver {
    fn new(lookup: impl Fn(&str) -> io::Result<Vec<SocketAddr>> + Send + Sync + 'static) -> Self {
        Resolver { lookup: Arc::new(lookup), cache: Mutex::default() }
    }

    /// Returns the addresses of `host:port`. If the caller is cancelled, the result is still cached for the next call.
    pub(super) async fn resolve(&self, name: &str) -> io::Result<Vec<SocketAddr>> {
        if let Ok(address) = name.parse() {
            return Ok(vec![address]);
        }
        let mut changes = self.refresh(name)?;
        let is_new = changes.borrow().addresses.is_empty();
        let lookup = async { _ = changes.wait_for(|entry| !entry.is_resolving).await };
        if is_new {
            lookup.await;
        } else {
            _ = tokio::time::timeout(REFRESH_TIMEOUT, lookup).await;
        }
        let entry = changes.borrow();
        if entry.addresses.is_empty() {
            return Err(io::Error::other(entry.error.clone().unwrap_or_else(|| format!("{name} has no address"))));
        }
        Ok(entry.addresses.clone())
    }

    /// Closes this new connection to `name` as soon as its address turns out to be outdated.
    pub(super) fn track_connection(&self, name: &str, socket: &impl AsFd) -> io::Result<()> {
        let Some(entry) = self.cache.lock().get(name).cloned() else { return Ok(()) };
        let socket = TcpStream::from(socket.as_fd().try_clone_to_owned()?);
        let mut is_provisional = false;
        entry.send_modify(|entry| is_provisional = entry.add(socket));
        if is_provisional {
            self.refresh(name)?;
        }
        Ok(())
    }

    /// Starts a lookup unless one is running. It gets a dedicated thread, because a runtime cannot shut down while one
    /// of its threads is blocked.
    fn refresh(&self, name: &str) -> io::Result<watch::Receiver<DnsEntry>> {
        let entry = self.cache.lock().entry(name.to_owned()).or_default().clone();
        if entry.send_if_modified(|entry| !std::mem::replace(&mut entry.is_resolving, true)) {
            let lookup = self.lookup.clone();
            let name = name.to_owned();
            let sender = entry.clone();
            let thread = std::thread::Builder::new().name("resolver".to_owned()).spawn(move || {
                loop {
                    let result = lookup(&name);
                    let mut retry = false;
                    sender.send_modify(|entry| retry = entry.update(result));
                    if !retry {
                        break;
                    }
                    std::thread::sleep(RETRY_DELAY);
                }
            });
            thread.inspect_err(|_| entry.send_modify(|entry| entry.is_resolving = false))?;
        }
        Ok(entry.subscribe())
    }
}

impl DnsEntry {
    /// Registers a new connection, and returns whether it is provisional.
    fn add(&mut self, socket: TcpStream) -> bool {
        if !self.is_resolving && self.error.is_none() {
            self.close_if_outdated(&socket);
            return false;
        }
        if self.provisional.len() == PROVISIONAL_MAX
            && let Some(oldest) = self.provisional.pop_front()
        {
            _ = oldest.shutdown(Shutdown::Both);
        }
        self.provisional.push_back(socket);
        true
    }

    /// Stores a lookup result, and returns whether the lookup must be retried.
    fn update(&mut self, result: io::Result<Vec<SocketAddr>>) -> bool {
        self.error = result.as_ref().err().map(ToString::to_string);
        if let Ok(addresses) = result {
            self.addresses = addresses;
            for socket in std::mem::take(&mut self.provisional).iter() {
                self.close_if_outdated(socket);
            }
        }
        self.provisional.retain(|socket| socket.peer_addr().is_ok());
        self.is_resolving = !self.provisional.is_empty();
        self.is_resolving
    }

    fn close_if_outdated(&self, socket: &TcpStream) {
        if !socket.peer_addr().is_ok_and(|address| self.addresses.contains(&address)) {
            _ = socket.shutdown(Shutdown::Both);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::sync::mpsc;

    use futures::FutureExt;

    use super::*;

    const NAME: &str = "peer:1";

    /// Each lookup waits for the result that the test sends.
    fn scripted_resolver() -> (Resolver, mpsc::Sender<io::Result<Vec<SocketAddr>>>) {
        let (sender, answers) = mpsc::channel();
        let answers = Mutex::new(answers);
        (Resolver::new(move |_| answers.lock().recv().map_err(io::Error::other)?), sender)
    }

    fn addresses_of(host: u8) -> Vec<SocketAddr> {
        vec![([127, 0, 0, host], 1).into()]
    }

    async fn wait_for_lookup(resolver: &Resolver) {
        let mut entry = resolver.cache.lock()[NAME].subscribe();
        entry.wait_for(|entry| !entry.is_resolving).await.unwrap();
    }

    #[tokio::test]
    async fn late_answers_serve_the_next_caller() {
        let (resolver, dns) = scripted_resolver();
        assert!(resolver.resolve(NAME).now_or_never().is_none());
        for host in [1, 2] {
            dns.send(Ok(addresses_of(host))).unwrap();
            wait_for_lookup(&resolver).await;
            // These calls start one lookup, which stays pending.
            assert_eq!(resolver.resolve(NAME).await.unwrap(), addresses_of(host));
            assert_eq!(resolver.resolve(NAME).await.unwrap(), addresses_of(host));
        }
    }

    #[tokio::test]
    async fn a_connection_to_a_remembered_address_stays_only_if_dns_confirms_it() {
        for has_moved in [false, true] {
            let (resolver, dns) = scripted_resolver();
            let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
            let old = vec![listener.local_addr().unwrap()];
            dns.send(Ok(old.clone())).unwrap();
            resolver.resolve(NAME).await.unwrap();
            dns.send(Err(io::Error::other("no such name"))).unwrap();
            let mut socket = TcpStream::connect(resolver.resolve(NAME).await.unwrap().as_slice()).unwrap();
            resolver.track_connection(NAME, &socket).unwrap();
            socket.write_all(b"meanwhile").unwrap();
            dns.send(Ok(if has_moved { addresses_of(2) } else { old })).unwrap();
            wait_for_lookup(&resolver).await;
            assert_eq!(socket.write_all(b"later").is_err(), has_moved);
        }
    }

    #[tokio::test]
    async fn a_failed_look_up_matters_only_without_an_earlier_answer() {
        let (resolver, dns) = scripted_resolver();
        let failure = || Err(io::Error::other("no such name"));
        for result in [failure(), Ok(addresses_of(1)), failure()] {
            dns.send(result).unwrap();
        }
        assert_eq!(resolver.resolve(NAME).await.unwrap_err().to_string(), "no such name");
        assert_eq!(resolver.resolve(NAME).await.unwrap(), addresses_of(1));
        assert_eq!(resolver.resolve(NAME).await.unwrap(), addresses_of(1));
        assert_eq!(resolver.resolve("127.0.0.3:1").await.unwrap(), addresses_of(3));
    }
}
