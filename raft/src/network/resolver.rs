//! Resolves the names of peers in the background, and remembers their last addresses. A resolver may wait 5 s for a
//! dead server, which is longer than an election. An outdated address does no harm, because peers prove their ids.

use std::collections::HashMap;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;

/// How long a caller waits for a new answer if an old one is known.
const FRESH_WAIT: Duration = Duration::from_millis(100);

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
    /// Of the last one that failed.
    error: Option<String>,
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

    /// Starts a look-up unless one is under way. It has its own thread, because a runtime cannot stop while one of its
    /// threads blocks.
    fn refresh(&self, name: &str) -> io::Result<watch::Receiver<Known>> {
        let known = self.names.lock().entry(name.to_owned()).or_default().clone();
        if known.send_if_modified(|known| !std::mem::replace(&mut known.is_looking, true)) {
            let (look_up, name, sender) = (self.look_up.clone(), name.to_owned(), known.clone());
            let thread = std::thread::Builder::new().name("resolver".to_owned()).spawn(move || {
                let answer = look_up(&name);
                sender.send_modify(|known| known.take(answer));
            });
            thread.inspect_err(|_| known.send_modify(|known| known.is_looking = false))?;
        }
        Ok(known.subscribe())
    }
}

impl Known {
    fn take(&mut self, answer: io::Result<Vec<SocketAddr>>) {
        self.is_looking = false;
        match answer {
            Ok(addresses) => self.addresses = addresses,
            Err(error) => self.error = Some(error.to_string()),
        }
    }
}

#[cfg(test)]
mod tests {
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
