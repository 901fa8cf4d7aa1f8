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

use super::calls::{Client, ProxyError, await_status, send};
use super::changes::evict_database;
use super::dropped_names::DroppedNames;
use super::invalidation::{Invalidation, PendingInvalidations};
use super::registry::ProxyStatus;
use crate::cluster::leader::Leader;
use crate::cluster::leader::tso::TsoAllocator;
use crate::limits;
use crate::nodes::milvus_channel::{MilvusCluster, dial};
use crate::nodes::proxy::ProxySession;
use crate::pb::common::MsgType;
use crate::pb::proxy::proxy_client::ProxyClient;
use crate::pb::proxy::{Limiter, LimiterNode, SetRatesRequest};
use crate::process::backoff::Backoff;
use crate::state::worker::is_milvus3;

/// Maximum number of collections in one shard leader invalidation.
const LEADERS_BATCH_SIZE: usize = 4096;

/// The resources that all connections use.
pub struct ProxyContext {
    pub oracle: Arc<TsoAllocator>,
    pub dropped_names: Arc<DroppedNames>,
    pub cluster: MilvusCluster,
}

/// A registered proxy with its pending invalidations and rates.
pub struct ProxyConnection {
    pub session: ProxySession,
    pending: Mutex<PendingInvalidations>,
    /// The sequence number of the latest invalidation; it changes only while `pending` is locked. The proxy has
    /// processed all invalidations up to `processed_seq`.
    latest_seq: AtomicU64,
    processed_seq: watch::Sender<u64>,
    /// Nobody needs to wait for invalidations up to this number, because a later RPC showed that the proxy was not
    /// serving clients. A newer invalidation needs another RPC, because the proxy may have come back.
    waived_seq: watch::Sender<u64>,
    /// The latest rates, if they were not sent yet.
    rates: Mutex<Option<Arc<SetRatesRequest>>>,
    wake: Notify,
    state: Mutex<ConnectionState>,
}

#[derive(Debug, Default)]
struct ConnectionState {
    rates_set: bool,
    /// Whether the proxy is known to have none of the limits that any leader sent.
    limits_lifted: bool,
    error: Option<String>,
    /// Since when the proxy has had pending invalidations without responding.
    unresponsive_since: Option<Instant>,
}

/// Lets a caller wait for all invalidations that were queued for a proxy before the barrier was created.
pub struct InvalidationBarrier {
    conn: Arc<ProxyConnection>,
    latest_seq: u64,
}

impl InvalidationBarrier {
    /// Waits until the proxy has processed the invalidations, is known not to serve clients, or has been unresponsive
    /// for a long time. Returns the proxy's id if the deadline expires first.
    pub async fn wait_and_find_lagging(self, deadline: Instant) -> Option<i64> {
        let mut processed_seq = self.conn.processed_seq.subscribe();
        let mut waived_seq = self.conn.waived_seq.subscribe();
        tokio::select! {
            biased;
            _ = processed_seq.wait_for(|seq| *seq >= self.latest_seq) => None,
            _ = waived_seq.wait_for(|seq| *seq >= self.latest_seq) => None,
            () = self.wait_unresponsive() => None,
            () = tokio::time::sleep_until(deadline.into()) => Some(self.conn.session.id),
        }
    }

    async fn wait_unresponsive(&self) {
        loop {
            let since = self.conn.state.lock().unresponsive_since;
            tokio::time::sleep_until((since.unwrap_or_else(Instant::now) + limits::PROXY_ACK_TIMEOUT).into()).await;
            if self.conn.state.lock().unresponsive_since == since {
                return;
            }
        }
    }
}

impl ProxyConnection {
    /// Creates the connection. The cache of a new proxy is unknown, so everything in it is invalidated.
    pub fn new(session: ProxySession) -> Arc<Self> {
        let mut pending = PendingInvalidations::default();
        pending.add(Invalidation::Everything);
        let state = ConnectionState { unresponsive_since: Some(Instant::now()), ..ConnectionState::default() };
        let (rates, state) = (Mutex::default(), Mutex::new(state));
        let (latest_seq, processed_seq) = (AtomicU64::new(1), watch::Sender::new(0));
        let conn = ProxyConnection {
            session,
            pending: Mutex::new(pending),
            latest_seq,
            processed_seq,
            waived_seq: watch::Sender::new(0),
            rates,
            wake: Notify::new(),
            state,
        };
        conn.wake.notify_one();
        Arc::new(conn)
    }

    pub fn invalidate(&self, items: &[Invalidation]) {
        let mut pending = self.pending.lock();
        items.iter().for_each(|item| pending.add(item.clone()));
        self.latest_seq.fetch_add(1, Ordering::Relaxed);
        self.state.lock().unresponsive_since.get_or_insert_with(Instant::now);
        self.wake.notify_one();
    }

    /// Returns a barrier for all invalidations queued so far.
    pub fn barrier(self: &Arc<Self>) -> InvalidationBarrier {
        let _pending = self.pending.lock();
        InvalidationBarrier { conn: self.clone(), latest_seq: self.latest_seq.load(Ordering::Relaxed) }
    }

    /// Marks the session as ended, so that no change waits for the proxy any more.
    pub fn close(&self) {
        self.processed_seq.send_replace(u64::MAX);
    }

    /// Replaces the rates that were not sent yet.
    pub fn set_rates(&self, rates: Arc<SetRatesRequest>) {
        *self.rates.lock() = Some(rates);
        self.wake.notify_one();
    }

    /// Clears the proxy's rates and denials, unless already done. The proxy then falls back to its own configuration.
    pub fn lift_limits(&self) {
        let is_lifted = self.state.lock().limits_lifted;
        if !is_lifted {
            self.set_rates(Arc::new(no_limits()));
        }
    }

    pub fn status(&self) -> ProxyStatus {
        // The locks are taken in the same order everywhere.
        let stale = self.pending.lock().len();
        let state = self.state.lock();
        ProxyStatus {
            id: self.session.id,
            address: self.session.address.clone(),
            version: self.session.version.clone(),
            stale,
            rates_set: state.rates_set,
            error: state.error.clone(),
        }
    }

    /// Sends invalidations and rates until the task is aborted.
    pub async fn serve(self: Arc<Self>, leader: Leader, ctx: Arc<ProxyContext>) {
        let client = match self.client(&ctx.cluster) {
            Ok(client) => client,
            Err(error) => {
                let ProxySession { id, address, .. } = &self.session;
                tracing::warn!(proxy = id, address, %error, "invalid proxy address");
                self.state.lock().error = Some(error.to_string());
                self.close();
                return;
            }
        };
        let mut backoff = Backoff::new(limits::PROXY_BACKOFF_MIN, limits::PROXY_BACKOFF_MAX);
        loop {
            let latest_seq = self.barrier().latest_seq;
            let outcome = match self.send_invalidations(&client, &leader, &ctx).await {
                Err(error) if error.is_not_serving() && error.is_unreachable() => Err(error),
                // A proxy that rejects or delays an invalidation still needs its rates.
                Err(error) if self.is_alive(&client, &error).await => self.send_rates(&client).await.and(Err(error)),
                Err(error) => Err(error),
                Ok(()) => self.send_rates(&client).await,
            };
            let is_down = outcome.as_ref().is_err_and(ProxyError::is_not_serving);
            if is_down {
                self.waived_seq.send_replace(latest_seq);
            }
            let failure = outcome.err().map(|error| error.to_string());
            let previous = std::mem::replace(&mut self.state.lock().error, failure.clone());
            let Some(error) = failure else {
                backoff.reset();
                self.wake.notified().await;
                continue;
            };
            if previous.is_none() {
                let ProxySession { id, address, .. } = &self.session;
                tracing::warn!(proxy = id, address, %error, "cannot update a proxy");
            }
            tokio::select! {
                () = tokio::time::sleep(backoff.next_delay()) => {}
                () = self.wake.notified(), if is_down => {}
            }
        }
    }

    /// Probes the proxy. A live proxy serves clients from its stale caches, so changes must keep waiting for it.
    async fn is_alive(&self, client: &Client, error: &ProxyError) -> bool {
        // This RPC does not need the lock that DescribeCollection holds in the proxy, and no user has an empty name.
        let probe = Invalidation::User(String::new());
        let has_responded = matches!(error, ProxyError::Rejected { .. })
            || !send(client.clone(), &probe, 0).await.is_err_and(|error| error.is_unreachable());
        if has_responded {
            self.state.lock().unresponsive_since = Some(Instant::now());
        }
        has_responded
    }

    fn client(&self, cluster: &MilvusCluster) -> Result<Client, tonic::transport::Error> {
        let ProxySession { id, address, .. } = &self.session;
        Ok(ProxyClient::new(dial(cluster, *id, address, limits::PROXY_CALL_TIMEOUT)?))
    }

    /// Sends the pending invalidations. Those that fail become pending again.
    async fn send_invalidations(&self, client: &Client, leader: &Leader, ctx: &ProxyContext) -> Result<(), ProxyError> {
        let (drained, latest_seq) = {
            let mut pending = self.pending.lock();
            (pending.take(), self.latest_seq.load(Ordering::Relaxed))
        };
        if drained.is_empty() {
            self.record_processed(latest_seq);
            return Ok(());
        }
        let requeue = |items: &[Invalidation], error| {
            let mut pending = self.pending.lock();
            // `Everything` has been expanded, and its parts are retried separately.
            items.iter().for_each(|item| pending.add(item.clone()));
            Err(error)
        };
        let unexpanded: Vec<Invalidation> = drained.iter().cloned().collect();
        let items = match expand(drained, leader, ctx, is_milvus3(&self.session.version)) {
            Ok(items) => items,
            Err(error) => return requeue(&unexpanded, ProxyError::Local(format!("cannot read the tables: {error}"))),
        };
        // This timestamp follows all of the changes, so the proxy discards responses to its older requests.
        let deadline = Instant::now() + limits::PROXY_CALL_TIMEOUT;
        let timestamp = match ctx.oracle.allocate(1, deadline).await {
            Ok(timestamp) => timestamp,
            Err(error) => return requeue(&unexpanded, ProxyError::Local(error.to_string())),
        };
        let mut result = Ok(());
        let mut rest = items.as_slice();
        while !rest.is_empty() {
            let (batch, remaining) = rest.split_at(rest.len().min(limits::PROXY_CONCURRENCY));
            let outcomes = join_all(batch.iter().map(|item| send(client.clone(), item, timestamp))).await;
            let mut unreachable = None;
            for (item, outcome) in batch.iter().zip(outcomes) {
                match outcome {
                    Ok(()) => {}
                    Err(error) if error.is_unreachable() => {
                        unreachable = requeue(std::slice::from_ref(item), error).err()
                    }
                    Err(error) => result = requeue(std::slice::from_ref(item), error),
                }
            }
            if let Some(error) = unreachable {
                return requeue(remaining, error);
            }
            rest = remaining;
        }
        if result.is_ok() {
            self.record_processed(latest_seq);
        }
        result
    }

    /// Records that the proxy has processed all invalidations up to this number.
    fn record_processed(&self, latest_seq: u64) {
        let pending = self.pending.lock();
        self.state.lock().unresponsive_since = (pending.len() > 0).then(Instant::now);
        // `max` preserves the `u64::MAX` that `close` sets.
        self.processed_seq.send_modify(|processed_seq| *processed_seq = latest_seq.max(*processed_seq));
    }

    async fn send_rates(&self, client: &Client) -> Result<(), ProxyError> {
        let Some(rates) = self.rates.lock().take() else { return Ok(()) };
        let mut client = client.clone();
        self.state.lock().limits_lifted = false;
        // Failed rates are not sent again, because newer ones follow soon.
        await_status(client.set_rates(Request::new(SetRatesRequest::clone(&rates)))).await?;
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

/// Expands `Everything` into invalidations for all existing and recently dropped databases and users.
fn expand(
    items: BTreeSet<Invalidation>,
    leader: &Leader,
    ctx: &ProxyContext,
    is_milvus_3: bool,
) -> io::Result<Vec<Invalidation>> {
    if !items.contains(&Invalidation::Everything) {
        return Ok(items.into_iter().collect());
    }
    let view = leader.view()?;
    let mut databases: BTreeSet<String> = ctx.dropped_names.databases().into_iter().collect();
    let mut users: BTreeSet<String> = ctx.dropped_names.users().into_iter().collect();
    let mut collections = Vec::new();
    for database in view.databases(None, usize::MAX)? {
        // On DropDatabase, a 2.6 proxy also evicts the shard leaders of the database's collections. A 3.0 proxy caches
        // them by id and keeps them, even for a collection whose release it missed.
        if is_milvus_3 {
            collections.extend(view.collection_ids(database.id, None, usize::MAX)?);
        }
        databases.insert(database.name);
    }
    users.extend(view.access().users(None, usize::MAX)?.into_iter().map(|(name, _)| name));
    let leaders = collections.chunks(LEADERS_BATCH_SIZE).map(<[i64]>::to_vec);
    let databases = databases.iter().map(|name| evict_database(MsgType::DropDatabase, name));
    let caches = databases.chain(leaders.map(Invalidation::ShardLeadersBatch));
    Ok([Invalidation::Policy].into_iter().chain(users.into_iter().map(Invalidation::User)).chain(caches).collect())
}
