//! The connection to a proxy, and the task that sends invalidations and rates to it until its session ends.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use futures::future::join_all;
use parking_lot::Mutex;
use roost_cluster::leader::Leader;
use roost_cluster::leader::tso::TsoAllocator;
use roost_platform::process::backoff::Backoff;
use roost_raft::injected_bug;
use roost_state_machine::limits;
use roost_state_machine::pb::proxy::proxy_client::ProxyClient;
use roost_state_machine::pb::proxy::{Limiter, LimiterNode, SetRatesRequest};
use roost_state_machine::state::cluster::worker::is_milvus3;
use tokio::sync::{Notify, watch};
use tonic::Request;

use super::calls::{Client, ProxyError, await_status, send};
use super::changes::expand;
use super::dropped_names::DroppedNames;
use super::invalidation::{Invalidation, PendingInvalidations, Urgency};
use super::registry::ProxyStatus;
use super::{eviction, policy};
use crate::access::PolicyCache;
use crate::nodes::milvus_channel::{MilvusCluster, dial};
use crate::nodes::proxy::ProxySession;

/// The resources that all connections use.
pub struct ProxyContext {
    pub oracle: Arc<TsoAllocator>,
    pub dropped_names: Arc<DroppedNames>,
    pub policy: Arc<PolicyCache>,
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
    /// Since when it has had them without confirming all.
    unconfirmed_since: Option<Instant>,
    /// The number of the latest invalidation that removes a right, until it is confirmed. No caller gives up on it.
    removal_seq: Option<u64>,
    /// The version of the proxy's policy, if it is known.
    policy_version: Option<u64>,
    is_evicting: bool,
}

/// Lets a caller wait for all invalidations that were queued for a proxy before the barrier was created.
pub struct InvalidationBarrier {
    conn: Arc<ProxyConnection>,
    latest_seq: u64,
}

impl InvalidationBarrier {
    pub fn has_removal(&self) -> bool {
        self.conn.owes_removal()
    }

    /// Waits until the proxy has processed the invalidations, is known not to serve clients, or has been unresponsive
    /// for a long time without owing a removal. Returns the proxy's id if the deadline expires first.
    pub async fn wait_and_find_lagging(self, deadline: Instant) -> Option<i64> {
        let mut processed_seq = self.conn.processed_seq.subscribe();
        let mut waived_seq = self.conn.waived_seq.subscribe();
        let owes_removal = self.has_removal();
        tokio::select! {
            biased;
            _ = processed_seq.wait_for(|seq| *seq >= self.latest_seq) => None,
            _ = waived_seq.wait_for(|seq| *seq >= self.latest_seq) => None,
            () = self.wait_unresponsive(), if !owes_removal => None,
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
        let now = Some(Instant::now());
        let state = ConnectionState { unresponsive_since: now, unconfirmed_since: now, ..ConnectionState::default() };
        let rates = Mutex::default();
        let state = Mutex::new(state);
        let latest_seq = AtomicU64::new(1);
        let processed_seq = watch::Sender::new(0);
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

    pub fn invalidate(&self, items: &[Invalidation], urgency: Urgency) {
        let mut pending = self.pending.lock();
        for item in items.iter() {
            pending.add(item.clone());
        }
        let seq = self.latest_seq.fetch_add(1, Ordering::Relaxed) + 1;
        let mut state = self.state.lock();
        state.unresponsive_since.get_or_insert_with(Instant::now);
        state.unconfirmed_since.get_or_insert_with(Instant::now);
        if urgency == Urgency::Removal && !injected_bug::is_active("forward-to-stale-proxy") {
            state.removal_seq = Some(seq);
        }
        self.wake.notify_one();
    }

    fn owes_removal(&self) -> bool {
        self.state.lock().removal_seq.is_some()
    }

    /// Whether callers must still wait for this proxy although its session has ended.
    pub fn is_evicting(&self) -> bool {
        self.state.lock().is_evicting
    }

    /// Returns for how long the proxy has owed a confirmation.
    pub fn unconfirmed_for(&self) -> Option<Duration> {
        self.state.lock().unconfirmed_since.map(|since| since.elapsed())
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

    /// Sends invalidations and rates until the task is aborted or the proxy is evicted.
    pub async fn serve(self: Arc<Self>, leader: Leader, ctx: Arc<ProxyContext>) {
        let ProxySession { id, address, .. } = &self.session;
        let client = self.client(&ctx.cluster);
        let mut backoff = Backoff::new(limits::PROXY_BACKOFF_MIN, limits::PROXY_BACKOFF_MAX);
        loop {
            let latest_seq = self.barrier().latest_seq;
            let outcome = match &client {
                Ok(client) => self.send_pending(client, &leader, &ctx).await,
                Err(error) => Err(ProxyError::ConnectionRefused(format!("invalid address: {error}"))),
            };
            let failure = outcome.as_ref().err().map(ToString::to_string);
            let previous = std::mem::replace(&mut self.state.lock().error, failure);
            let Err(error) = outcome else {
                backoff.reset();
                self.wake.notified().await;
                continue;
            };
            if previous.is_none() {
                tracing::warn!(proxy = id, address, %error, "cannot update a proxy");
            }
            if self.evict_if_due(&leader, &error).await {
                return self.close();
            }
            // A proxy that refuses the coordinator may still serve clients.
            let is_down = error.is_not_ready() || (error.is_refused() && !self.owes_removal());
            if is_down {
                self.waived_seq.send_replace(latest_seq);
            }
            tokio::select! {
                () = tokio::time::sleep(backoff.next_delay()) => {}
                () = self.wake.notified(), if is_down || error.is_refused() => {}
            }
        }
    }

    async fn send_pending(&self, client: &Client, leader: &Leader, ctx: &Arc<ProxyContext>) -> Result<(), ProxyError> {
        match self.send_invalidations(client, leader, ctx).await {
            Err(error) if error.is_refused() => Err(error),
            // A proxy that rejects or delays an invalidation still needs its rates.
            Err(error) if self.is_alive(client, &error).await => self.send_rates(client).await.and(Err(error)),
            Err(error) => Err(error),
            Ok(()) => self.send_rates(client).await,
        }
    }

    /// Returns whether the proxy is gone.
    async fn evict_if_due(&self, leader: &Leader, error: &ProxyError) -> bool {
        {
            let mut state = self.state.lock();
            let age = |since: Option<Instant>| since.map(|since| since.elapsed()).unwrap_or_default();
            let is_due = eviction::is_due(error, age(state.unconfirmed_since), age(state.unresponsive_since));
            state.is_evicting = is_due && state.removal_seq.is_some();
            if !state.is_evicting {
                return false;
            }
        }
        let ProxySession { id, address, .. } = &self.session;
        tracing::warn!(proxy = id, address, %error, "ending the session of a proxy that may have an outdated cache");
        let evicted = eviction::evict(leader, &self.session).await;
        self.state.lock().is_evicting = false;
        evicted.inspect_err(|error| tracing::warn!(proxy = id, %error, "cannot end a proxy's session")).is_ok()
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
    async fn send_invalidations(
        &self,
        client: &Client,
        leader: &Leader,
        ctx: &Arc<ProxyContext>,
    ) -> Result<(), ProxyError> {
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
            for item in items {
                pending.add(item.clone());
            }
            Err(error)
        };
        if drained.contains(&Invalidation::Everything) {
            self.state.lock().policy_version = None;
        }
        let unexpanded: Vec<Invalidation> = drained.iter().cloned().collect();
        let items = match expand(drained, leader, &ctx.dropped_names, is_milvus3(&self.session.version)) {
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
            let outcomes = join_all(batch.iter().map(|item| self.send_one(client, leader, ctx, item, timestamp))).await;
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

    async fn send_one(
        &self,
        client: &Client,
        leader: &Leader,
        ctx: &Arc<ProxyContext>,
        item: &Invalidation,
        timestamp: u64,
    ) -> Result<(), ProxyError> {
        if *item != Invalidation::Policy {
            return send(client.clone(), item, timestamp).await;
        }
        // After a failure, the proxy's state is unknown.
        let known = self.state.lock().policy_version.take();
        let version = policy::update(client, leader, ctx, known).await?;
        self.state.lock().policy_version = version;
        Ok(())
    }

    /// Records that the proxy has processed all invalidations up to this number.
    fn record_processed(&self, latest_seq: u64) {
        let pending = self.pending.lock();
        let mut state = self.state.lock();
        state.unresponsive_since = (pending.len() > 0).then(Instant::now);
        state.unconfirmed_since = state.unresponsive_since;
        state.removal_seq.take_if(|seq| *seq <= latest_seq);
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
