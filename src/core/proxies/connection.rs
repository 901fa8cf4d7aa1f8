//! The connection to a proxy, and the task that sends invalidations and rates to it until its session ends.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use futures::future::join_all;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tonic::Request;

use super::calls::{Client, Error, answered, send};
use super::changes::of_database;
use super::dropped_names::DroppedNames;
use super::invalidation::{Invalidation, Pending};
use super::statuses::ProxyLine;
use crate::cluster::leader::Leader;
use crate::cluster::leader::tso::Oracle;
use crate::limits;
use crate::nodes::milvus_channel::{MilvusCluster, dial};
use crate::nodes::proxy::Session;
use crate::pb::common::MsgType;
use crate::pb::proxy::proxy_client::ProxyClient;
use crate::pb::proxy::{Limiter, LimiterNode, SetRatesRequest};
use crate::process::backoff::Backoff;
use crate::state::worker::is_3;

/// Maximum number of collections in one invalidation of shard leaders.
const LEADERS_AT_ONCE: usize = 4096;

/// The resources that all connections use.
pub struct Shared {
    pub oracle: Arc<Oracle>,
    pub departed: Arc<DroppedNames>,
    pub cluster: MilvusCluster,
}

/// A registered proxy with its pending invalidations and rates.
pub struct ProxyConnection {
    pub session: Session,
    pending: Mutex<Pending>,
    /// The number of the latest invalidation, and the highest number up to which the proxy has processed all of them.
    /// The first changes only under the lock of `pending`.
    latest: AtomicU64,
    processed: watch::Sender<u64>,
    /// The latest invalidation after which a call showed that the proxy serves no clients. A later change needs a call
    /// of its own, because the proxy may be back.
    excused: watch::Sender<u64>,
    /// The latest rates, if they were not sent yet.
    rates: Mutex<Option<Arc<SetRatesRequest>>>,
    wake: Notify,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    rates_set: bool,
    /// Whether the proxy is known to have none of the limits that any leader sent.
    limits_lifted: bool,
    error: Option<String>,
    /// The time since which some invalidation has been pending, and the proxy has not answered.
    silent_since: Option<Instant>,
}

/// The invalidations that a proxy had received or was due to receive at some moment.
pub struct Awaited {
    link: Arc<ProxyConnection>,
    latest: u64,
}

impl Awaited {
    /// Blocks until the proxy has processed the invalidations, or serves no clients. Returns its id if the deadline
    /// comes first. Gives up a proxy that has not answered any call for a long time.
    pub async fn wait_processed(self, deadline: Instant) -> Option<i64> {
        let mut processed = self.link.processed.subscribe();
        let mut excused = self.link.excused.subscribe();
        tokio::select! {
            biased;
            _ = processed.wait_for(|number| *number >= self.latest) => None,
            _ = excused.wait_for(|number| *number >= self.latest) => None,
            () = self.silence() => None,
            () = tokio::time::sleep_until(deadline.into()) => Some(self.link.session.id),
        }
    }

    async fn silence(&self) {
        loop {
            let since = self.link.state.lock().silent_since;
            tokio::time::sleep_until((since.unwrap_or_else(Instant::now) + limits::PROXIES_CONFIRM_WAIT).into()).await;
            if self.link.state.lock().silent_since == since {
                return;
            }
        }
    }
}

impl ProxyConnection {
    /// Creates the connection. The cache of a new proxy is unknown, so everything in it is invalidated.
    pub fn new(session: Session) -> Arc<Self> {
        let mut pending = Pending::default();
        pending.add(Invalidation::Everything);
        let state = State { silent_since: Some(Instant::now()), ..State::default() };
        let (rates, state) = (Mutex::default(), Mutex::new(state));
        let (latest, processed) = (AtomicU64::new(1), watch::Sender::new(0));
        let link = ProxyConnection {
            session,
            pending: Mutex::new(pending),
            latest,
            processed,
            excused: watch::Sender::new(0),
            rates,
            wake: Notify::new(),
            state,
        };
        link.wake.notify_one();
        Arc::new(link)
    }

    pub fn invalidate(&self, things: &[Invalidation]) {
        let mut pending = self.pending.lock();
        things.iter().for_each(|thing| pending.add(thing.clone()));
        self.latest.fetch_add(1, Ordering::Relaxed);
        self.state.lock().silent_since.get_or_insert_with(Instant::now);
        self.wake.notify_one();
    }

    /// Returns all invalidations up to now.
    pub fn awaited(self: &Arc<Self>) -> Awaited {
        let _pending = self.pending.lock();
        Awaited { link: self.clone(), latest: self.latest.load(Ordering::Relaxed) }
    }

    /// Marks the session as ended, so that no change waits for the proxy any more.
    pub fn end(&self) {
        self.processed.send_replace(u64::MAX);
    }

    /// Replaces the rates that were not sent yet.
    pub fn set_rates(&self, rates: Arc<SetRatesRequest>) {
        *self.rates.lock() = Some(rates);
        self.wake.notify_one();
    }

    /// Makes the proxy drop all rates and denials, unless it has done so. It then has the rates of its own settings.
    pub fn lift_limits(&self) {
        let is_lifted = self.state.lock().limits_lifted;
        if !is_lifted {
            self.set_rates(Arc::new(no_limits()));
        }
    }

    pub fn line(&self) -> ProxyLine {
        // The locks are taken in the same order everywhere.
        let stale = self.pending.lock().len();
        let state = self.state.lock();
        ProxyLine {
            id: self.session.id,
            address: self.session.address.clone(),
            version: self.session.version.clone(),
            stale,
            rates_set: state.rates_set,
            error: state.error.clone(),
        }
    }

    /// Sends invalidations and rates until the task is aborted.
    pub async fn serve(self: Arc<Self>, leader: Leader, shared: Arc<Shared>) {
        let client = match self.client(&shared.cluster) {
            Ok(client) => client,
            Err(error) => {
                let Session { id, address, .. } = &self.session;
                tracing::warn!(proxy = id, address, %error, "invalid proxy address");
                self.state.lock().error = Some(error.to_string());
                self.end();
                return;
            }
        };
        let mut backoff = Backoff::new(limits::PROXY_RETRY_MIN, limits::PROXY_RETRY_MAX);
        loop {
            let latest = self.awaited().latest;
            let outcome = match self.send_invalidations(&client, &leader, &shared).await {
                Err(error) if error.shows_no_service() && error.is_unreachable() => Err(error),
                // A proxy that rejects or delays an invalidation still needs its rates.
                Err(error) if self.is_alive(&client, &error).await => self.send_rates(&client).await.and(Err(error)),
                Err(error) => Err(error),
                Ok(()) => self.send_rates(&client).await,
            };
            let is_down = outcome.as_ref().is_err_and(Error::shows_no_service);
            if is_down {
                self.excused.send_replace(latest);
            }
            let failed = outcome.err().map(|error| error.to_string());
            let before = std::mem::replace(&mut self.state.lock().error, failed.clone());
            let Some(error) = failed else {
                backoff.reset();
                self.wake.notified().await;
                continue;
            };
            if before.is_none() {
                let Session { id, address, .. } = &self.session;
                tracing::warn!(proxy = id, address, %error, "cannot update a proxy");
            }
            tokio::select! {
                () = tokio::time::sleep(backoff.pause()) => {}
                () = self.wake.notified(), if is_down => {}
            }
        }
    }

    /// A proxy that is alive serves clients from its old caches, so no change may succeed without it.
    async fn is_alive(&self, client: &Client, error: &Error) -> bool {
        // This call needs no lock that a description holds, and no user has that name.
        let probe = Invalidation::User(String::new());
        let has_answered = matches!(error, Error::Refused { .. })
            || !send(client.clone(), &probe, 0).await.is_err_and(|error| error.is_unreachable());
        if has_answered {
            self.state.lock().silent_since = Some(Instant::now());
        }
        has_answered
    }

    fn client(&self, cluster: &MilvusCluster) -> Result<Client, tonic::transport::Error> {
        let Session { id, address, .. } = &self.session;
        Ok(ProxyClient::new(dial(cluster, *id, address, limits::PROXY_CALL_WAIT)?))
    }

    /// Sends the pending invalidations. Those that fail become pending again.
    async fn send_invalidations(&self, client: &Client, leader: &Leader, shared: &Shared) -> Result<(), Error> {
        let (taken, latest) = {
            let mut pending = self.pending.lock();
            (pending.take(), self.latest.load(Ordering::Relaxed))
        };
        if taken.is_empty() {
            self.record_processed(latest);
            return Ok(());
        }
        let put_back = |things: &[Invalidation], error| {
            let mut pending = self.pending.lock();
            // `Everything` has been expanded, and its parts are retried separately.
            things.iter().for_each(|thing| pending.add(thing.clone()));
            Err(error)
        };
        let folded: Vec<Invalidation> = taken.iter().cloned().collect();
        let things = match expanded(taken, leader, shared, is_3(&self.session.version)) {
            Ok(things) => things,
            Err(error) => return put_back(&folded, Error::Here(format!("cannot read the tables: {error}"))),
        };
        // The timestamp is later than all of these changes. The proxy discards replies to requests that it sent
        // earlier.
        let deadline = Instant::now() + limits::PROXY_CALL_WAIT;
        let timestamp = match shared.oracle.allocate(1, deadline).await {
            Ok(timestamp) => timestamp,
            Err(error) => return put_back(&folded, Error::Here(error.to_string())),
        };
        let mut refused = Ok(());
        let mut rest = things.as_slice();
        while !rest.is_empty() {
            let (now, later) = rest.split_at(rest.len().min(limits::PROXY_CALLS_AT_ONCE));
            let outcomes = join_all(now.iter().map(|thing| send(client.clone(), thing, timestamp))).await;
            let mut unreachable = None;
            for (thing, outcome) in now.iter().zip(outcomes) {
                match outcome {
                    Ok(()) => {}
                    Err(error) if error.is_unreachable() => {
                        unreachable = put_back(std::slice::from_ref(thing), error).err()
                    }
                    Err(error) => refused = put_back(std::slice::from_ref(thing), error),
                }
            }
            if let Some(error) = unreachable {
                return put_back(later, error);
            }
            rest = later;
        }
        if refused.is_ok() {
            self.record_processed(latest);
        }
        refused
    }

    /// Records that the proxy has processed all invalidations up to this number.
    fn record_processed(&self, latest: u64) {
        let pending = self.pending.lock();
        self.state.lock().silent_since = (pending.len() > 0).then(Instant::now);
        // Keeps the maximum that marks an ended session.
        self.processed.send_modify(|processed| *processed = latest.max(*processed));
    }

    async fn send_rates(&self, client: &Client) -> Result<(), Error> {
        let Some(rates) = self.rates.lock().take() else { return Ok(()) };
        let mut client = client.clone();
        self.state.lock().limits_lifted = false;
        // Failed rates are not sent again, because newer ones follow soon.
        answered(client.set_rates(Request::new(SetRatesRequest::clone(&rates)))).await?;
        let mut state = self.state.lock();
        state.limits_lifted = *rates == no_limits();
        state.rates_set = !state.limits_lifted;
        Ok(())
    }
}

/// A proxy resets every rate that a request leaves out.
fn no_limits() -> SetRatesRequest {
    let root = LimiterNode { limiter: Some(Limiter::default()), ..LimiterNode::default() };
    SetRatesRequest { root_limiter: Some(root), ..SetRatesRequest::default() }
}

/// Expands `Everything` to all names in the tables and the latest dropped ones.
fn expanded(
    things: BTreeSet<Invalidation>,
    leader: &Leader,
    shared: &Shared,
    is_3: bool,
) -> io::Result<Vec<Invalidation>> {
    if !things.contains(&Invalidation::Everything) {
        return Ok(things.into_iter().collect());
    }
    let view = leader.view()?;
    let mut databases: BTreeSet<String> = shared.departed.databases().into_iter().collect();
    let mut users: BTreeSet<String> = shared.departed.users().into_iter().collect();
    let mut collections = Vec::new();
    for database in view.databases(None, usize::MAX)? {
        // With a dropped database, a proxy of 2.6 evicts the shard leaders of its collections. One of 3.0 keeps them by
        // id, also those of a collection whose release it has missed.
        if is_3 {
            collections.extend(view.collection_ids(database.id, None, usize::MAX)?);
        }
        databases.insert(database.name);
    }
    users.extend(view.access().users(None, usize::MAX)?.into_iter().map(|(name, _)| name));
    let leaders = collections.chunks(LEADERS_AT_ONCE).map(<[i64]>::to_vec);
    let databases = databases.iter().map(|name| of_database(MsgType::DropDatabase, name));
    let caches = databases.chain(leaders.map(Invalidation::ManyLeaders));
    Ok([Invalidation::Policy].into_iter().chain(users.into_iter().map(Invalidation::User)).chain(caches).collect())
}
