//! Resolves the names of peers in the background, and remembers their last addresses. A resolver may wait 5 s for a
//! dead server, which is longer than an election.
//!
//! A remembered address may belong to another node by now. So a connection to one is provisional, and is closed if the
//! next answer names another address.

use std::collections::{HashMap, VecDeque};
use std::io;
use std::net::{Shutdown, SocketAddr, TcpStream, ToSocketAddrs};
use std::os::fd::AsFd;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;

/// How long a caller waits for a new answer if an old one is known.
const FRESH_WAIT: Duration = Duration::from_millis(100);
/// Between failed look-ups, while there are provisional connections.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// For each name. Older ones are closed.
const PROVISIONAL_MAX: usize = 32;

pub(super) static SYSTEM_RESOLVER: LazyLock<Resolver> =
    LazyLock::new(|| Resolver::new(|name| Ok(name.to_socket_addrs()?.collect())));

/// Blocks.
type LookUp = dyn Fn(&str) -> io::Result<Vec<SocketAddr>> + Send + Sync;

pub(super) struct Resolver {
    look_up: Arc<LookUp>,
    names: Mutex<HashMap<String, watch::Sender<Known>>>,
}

#[derive(Default)]
struct Known {
    is_looking: bool,
    /// Of the last look-up that succeeded.
    addresses: Vec<SocketAddr>,
    /// Of the last one, if it failed.
    error: Option<String>,
    provisional: VecDeque<TcpStream>,
}

impl Resolver {
    fn new(look_up: impl Fn(&str) -> io::Result<Vec<SocketAddr>> + Send + Sync + 'static) -> Self {
        Resolver { look_up: Arc::new(look_up), names: Mutex::default() }
    }

    /// Returns the addresses of `host:port`. If the caller gives up, the answer still serves the next one.
    pub(super) async fn resolve(&self, name: &str) -> io::Result<Vec<SocketAddr>> {
        if let Ok(address) = name.parse() {
            return Ok(vec![address]);
        }
        let mut changes = self.refresh(name)?;
        let is_new = changes.borrow().addresses.is_empty();
        let answered = async { _ = changes.wait_for(|known| !known.is_looking).await };
        if is_new {
            answered.await;
        } else {
            _ = tokio::time::timeout(FRESH_WAIT, answered).await;
        }
        let known = changes.borrow();
        if known.addresses.is_empty() {
            return Err(io::Error::other(known.error.clone().unwrap_or_else(|| format!("{name} has no address"))));
        }
        Ok(known.addresses.clone())
    }

    /// Closes this new connection to `name` as soon as its address turns out to be outdated.
    pub(super) fn supervise(&self, name: &str, socket: &impl AsFd) -> io::Result<()> {
        let Some(known) = self.names.lock().get(name).cloned() else { return Ok(()) };
        let socket = TcpStream::from(socket.as_fd().try_clone_to_owned()?);
        let mut is_provisional = false;
        known.send_modify(|known| is_provisional = known.add(socket));
        if is_provisional {
            self.refresh(name)?;
        }
        Ok(())
    }

    /// Starts a look-up unless one is under way. It has its own thread, because a runtime cannot stop while one of its
    /// threads blocks.
    fn refresh(&self, name: &str) -> io::Result<watch::Receiver<Known>> {
        let known = self.names.lock().entry(name.to_owned()).or_default().clone();
        if known.send_if_modified(|known| !std::mem::replace(&mut known.is_looking, true)) {
            let (look_up, name, sender) = (self.look_up.clone(), name.to_owned(), known.clone());
            let thread = std::thread::Builder::new().name("resolver".to_owned()).spawn(move || {
                loop {
                    let (answer, mut goes_on) = (look_up(&name), false);
                    sender.send_modify(|known| goes_on = known.take(answer));
                    if !goes_on {
                        break;
                    }
                    std::thread::sleep(RETRY_PAUSE);
                }
            });
            thread.inspect_err(|_| known.send_modify(|known| known.is_looking = false))?;
        }
        Ok(known.subscribe())
    }
}

impl Known {
    /// Returns whether the connection is provisional.
    fn add(&mut self, socket: TcpStream) -> bool {
        if !self.is_looking && self.error.is_none() {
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

    /// Returns whether another look-up must follow.
    fn take(&mut self, answer: io::Result<Vec<SocketAddr>>) -> bool {
        self.error = answer.as_ref().err().map(ToString::to_string);
        if let Ok(addresses) = answer {
            self.addresses = addresses;
            std::mem::take(&mut self.provisional).iter().for_each(|socket| self.close_if_outdated(socket));
        }
        self.provisional.retain(|socket| socket.peer_addr().is_ok());
        self.is_looking = !self.provisional.is_empty();
        self.is_looking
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

    /// Each look-up waits for the answer that the test sends.
    fn scripted() -> (Resolver, mpsc::Sender<io::Result<Vec<SocketAddr>>>) {
        let (sender, answers) = mpsc::channel();
        let answers = Mutex::new(answers);
        (Resolver::new(move |_| answers.lock().recv().map_err(io::Error::other)?), sender)
    }

    fn at(host: u8) -> Vec<SocketAddr> {
        vec![([127, 0, 0, host], 1).into()]
    }

    async fn answered(resolver: &Resolver) {
        let mut known = resolver.names.lock()[NAME].subscribe();
        known.wait_for(|known| !known.is_looking).await.unwrap();
    }

    #[tokio::test]
    async fn late_answers_serve_the_next_caller() {
        let (resolver, dns) = scripted();
        assert!(resolver.resolve(NAME).now_or_never().is_none());
        for host in [1, 2] {
            dns.send(Ok(at(host))).unwrap();
            answered(&resolver).await;
            // These start one look-up, which gets no answer yet.
            assert_eq!(resolver.resolve(NAME).await.unwrap(), at(host));
            assert_eq!(resolver.resolve(NAME).await.unwrap(), at(host));
        }
    }

    #[tokio::test]
    async fn a_connection_to_a_remembered_address_stays_only_if_dns_confirms_it() {
        for has_moved in [false, true] {
            let (resolver, dns) = scripted();
            let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
            let old = vec![listener.local_addr().unwrap()];
            dns.send(Ok(old.clone())).unwrap();
            resolver.resolve(NAME).await.unwrap();
            dns.send(Err(io::Error::other("no such name"))).unwrap();
            let mut socket = TcpStream::connect(resolver.resolve(NAME).await.unwrap().as_slice()).unwrap();
            resolver.supervise(NAME, &socket).unwrap();
            socket.write_all(b"meanwhile").unwrap();
            dns.send(Ok(if has_moved { at(2) } else { old })).unwrap();
            answered(&resolver).await;
            assert_eq!(socket.write_all(b"later").is_err(), has_moved);
        }
    }

    #[tokio::test]
    async fn a_failed_look_up_matters_only_without_an_earlier_answer() {
        let (resolver, dns) = scripted();
        let failure = || Err(io::Error::other("no such name"));
        [failure(), Ok(at(1)), failure()].into_iter().for_each(|answer| dns.send(answer).unwrap());
        assert_eq!(resolver.resolve(NAME).await.unwrap_err().to_string(), "no such name");
        assert_eq!(resolver.resolve(NAME).await.unwrap(), at(1));
        assert_eq!(resolver.resolve(NAME).await.unwrap(), at(1));
        assert_eq!(resolver.resolve("127.0.0.3:1").await.unwrap(), at(3));
    }
}
