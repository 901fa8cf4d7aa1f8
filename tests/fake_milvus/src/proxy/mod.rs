//! A simulated Milvus proxy. It writes rows to the logs, has them flushed, and reads them from the shard leaders that
//! the coordinator returns. Tests use it through the control API with rows that are only keys. Milvus' clients use it
//! like a real proxy.

mod caches;
mod calls;
mod collection;
mod filter;
mod fusion;
mod insert;
mod keys;
mod leaders;
mod output;
mod passed;
mod predicate;
mod rates;
mod rows;
mod search;
mod server;
mod told;

use std::sync::Arc;

use tokio::time::Instant;
use tonic::Status;

use super::channels::Open;
use super::coordinator::{Said, ask, said};
use super::message::own;
use super::node::Node;
use super::shards::{NewRows, Owner};
use super::wal::Refused;
use super::world::World;
use crate::limits;
use roost_core::pb::data::data_coord_client::DataCoordClient;
use roost_core::pb::messages::{ManualFlushMessageHeader, MessageType};
use roost_core::pb::sim::{Rows, WriteRequest};
use roost_core::pb::{data, streaming};
use std::time::Duration;

pub use caches::ProxyCaches;
pub use server::routes;

/// How long a proxy tries.
const PROXY_WAIT: Duration = Duration::from_secs(30);

/// Writes, flushes and reads rows on behalf of clients.
pub struct Proxy {
    pub world: Arc<World>,
    /// The node whose calls it serves; `None` for the control API, which has no caches.
    node: Option<Arc<Node>>,
    rates: Arc<rates::Rates>,
    caches: Arc<ProxyCaches>,
}

impl Proxy {
    /// Returns a proxy that has not been sent any limits.
    pub fn new(world: Arc<World>) -> Self {
        Proxy { world, node: None, rates: Arc::default(), caches: Arc::default() }
    }

    /// Returns the channels of the collection's latest creation that the logs know.
    fn channels(&self, collection_id: i64) -> Result<Vec<String>, Status> {
        let mut known = Vec::new();
        for wal in self.world.wals.names().iter().filter_map(|name| self.world.wals.get(name).ok()) {
            let shards = wal.shards();
            let found =
                shards.all().filter(|(name, shard)| shard.collection_id == collection_id && !shards.is_dropped(name));
            known.extend(found.map(|(name, shard)| (shard.created.clone(), name.clone())));
        }
        let latest = known.iter().max().map(|((_, named), _)| named.clone()).unwrap_or_default();
        let channels: Vec<String> =
            known.into_iter().map(|(_, name)| name).filter(|name| latest.contains(name)).collect();
        if channels.is_empty() {
            return Err(Status::not_found(format!("no log knows collection {collection_id}")));
        }
        Ok(channels)
    }

    /// Returns the current owner of a channel's log, and waits until there is one.
    async fn owner(&self, vchannel: &str) -> Result<Arc<Open>, Status> {
        let since = Instant::now();
        loop {
            let served = |node: &Arc<Node>| {
                let channels = node.channels().filter(|_| node.is_running())?;
                let info = channels.served().into_iter().find(|info| super::message::is_on(vchannel, &info.name))?;
                channels.get(&info).ok()
            };
            let newest = self.world.nodes().iter().filter_map(served).max_by_key(|open| open.info.term);
            match newest {
                Some(open) => return Ok(open),
                None if since.elapsed() > PROXY_WAIT => {
                    return Err(Status::unavailable(format!("no node has {vchannel}")));
                }
                None => tokio::time::sleep(limits::DRAIN_LOOK).await,
            }
        }
    }

    /// Writes to a channel, again where it was fenced.
    async fn on<T>(&self, vchannel: &str, write: impl Fn(&Open, Owner) -> Result<T, Refused>) -> Result<T, Status> {
        let since = Instant::now();
        loop {
            let open = self.owner(vchannel).await?;
            match write(&open, Owner { term: open.info.term, server_id: open.server_id }) {
                Ok(done) => return Ok(done),
                Err(refused)
                    if refused.code == streaming::StreamingCode::ChannelFenced && since.elapsed() < PROXY_WAIT =>
                {
                    tokio::time::sleep(limits::DRAIN_LOOK).await;
                }
                Err(refused) => return Err(refused.into()),
            }
        }
    }

    pub async fn write(&self, request: &WriteRequest) -> Result<(), Status> {
        let WriteRequest { collection_id, partition_id, inserts, deletes } = request;
        let rows = Rows { keys: inserts.clone(), row_ids: vec![0; inserts.len()] };
        let channels = self.channels(*collection_id)?;
        self.insert(&channels, &NewRows { partition_id: *partition_id, rows, replacing: false }).await?;
        self.delete(&channels, deletes).await.map(drop)
    }

    /// Writes each row to the channel of its key. Returns the time of the last write.
    async fn insert(&self, channels: &[String], new: &NewRows) -> Result<u64, Status> {
        let mut written = 0;
        for (index, vchannel) in channels.iter().enumerate() {
            let here = |(key, _): &(i64, i64)| belongs(*key, index, channels.len());
            let rows = new.rows.keys.iter().copied().zip(new.rows.row_ids.iter().copied()).filter(here);
            let (keys, row_ids): (Vec<i64>, Vec<i64>) = rows.unzip();
            if keys.is_empty() {
                continue;
            }
            let new = NewRows { rows: Rows { keys, row_ids }, ..*new };
            let fresh = self.world.id().await?;
            written = self.on(vchannel, |open, by| open.wal.insert(by, vchannel, &new, fresh)).await?;
        }
        Ok(written)
    }

    async fn delete(&self, channels: &[String], keys: &[i64]) -> Result<u64, Status> {
        let mut written = 0;
        for (index, vchannel) in channels.iter().enumerate() {
            let here: Vec<i64> = keys.iter().copied().filter(|key| belongs(*key, index, channels.len())).collect();
            if !here.is_empty() {
                written = self.on(vchannel, |open, by| open.wal.delete(by, vchannel, here.clone())).await?;
            }
        }
        Ok(written)
    }

    /// Appends the latest broadcast of each channel once more.
    pub async fn repeat_broadcast(&self, collection_id: i64) -> Result<(), Status> {
        for vchannel in self.channels(collection_id)? {
            let repeat =
                |open: &Open, by| open.wal.latest_broadcast(&vchannel).map(|copy| open.wal.take(by, copy)).transpose();
            self.on(&vchannel, repeat).await?;
        }
        Ok(())
    }

    /// Seals what grows and waits until the coordinator says that it is flushed.
    pub async fn flush(&self, collection_id: i64) -> Result<Vec<i64>, Status> {
        let mut sealed = Vec::new();
        let flush_ts = self.world.wals.tick();
        for vchannel in self.channels(collection_id)? {
            let header = ManualFlushMessageHeader { collection_id, flush_ts, segment_ids: Vec::new() };
            let message = own(MessageType::ManualFlush, &vchannel, &header, Vec::new());
            let (_, segments) = self.on(&vchannel, |open, by| open.wal.take(by, message.clone())).await?;
            sealed.extend(segments);
        }
        let request = data::FlushRequest { collection_id, ..data::FlushRequest::default() };
        let answer = ask!(self.world.coordinator, DataCoordClient, flush, request).await?;
        if let Said::No(code) = said(answer.status.as_ref()) {
            return Err(Status::internal(format!("Flush: {code}")));
        }
        let since = Instant::now();
        loop {
            let request = data::GetFlushStateRequest {
                segment_i_ds: sealed.clone(),
                flush_ts,
                collection_id,
                ..data::GetFlushStateRequest::default()
            };
            let answer = ask!(self.world.coordinator, DataCoordClient, get_flush_state, request).await?;
            if answer.flushed && said(answer.status.as_ref()) == Said::Yes {
                return Ok(sealed);
            }
            if since.elapsed() > PROXY_WAIT {
                return Err(Status::deadline_exceeded(format!("not flushed: {:?}", answer.status)));
            }
            tokio::time::sleep(limits::DRAIN_LOOK).await;
        }
    }
}

/// Whether rows with this key belong to the channel with this index.
fn belongs(key: i64, index: usize, channels: usize) -> bool {
    let channels = i64::try_from(channels).unwrap_or(1);
    usize::try_from(key.rem_euclid(channels)) == Ok(index)
}
