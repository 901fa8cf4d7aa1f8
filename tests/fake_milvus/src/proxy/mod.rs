//! A simulated Milvus proxy. It writes rows to the WALs, flushes them, and reads them from the shard leaders that the
//! coordinator returns. Tests use it through the control API, with rows that have only a key. Milvus clients use it
//! like a real proxy. It refuses with code 10:
//!
//! - iterators, grouping, partial updates, and imports with VARCHAR keys;
//! - partition keys, functions other than BM25, and struct fields;
//! - in filters: arithmetic, comparisons of two fields or of whole arrays, `exists`, functions other than those of
//!   arrays, and more than 100 levels of nesting;
//! - range searches, and searches of other than float vectors by L2, IP or COSINE.

mod access;
mod caches;
mod calls;
mod collection;
mod filter;
mod flush;
mod forward;
mod fusion;
mod insert;
mod internal_service;
mod keys;
mod leaders;
mod lost_channels;
mod output;
mod policy;
mod predicate;
mod rates;
pub mod rows;
mod search;
mod server;
mod writable;

use std::sync::Arc;
use std::time::Duration;

use roost_platform::process::backoff::sleep_until_change;
use roost_state_machine::pb::sim::{Rows, WriteRequest};
use roost_state_machine::pb::streaming;
use tokio::time::Instant;
use tonic::Status;

use super::channels::OpenChannel;
use super::node::Node;
use super::shards::{NewRows, WalOwner};
use super::wal::WalError;
use super::world::World;

pub use access::AccessCaches;
pub use caches::ProxyCaches;
pub use server::routes;

const RETRY_TIMEOUT: Duration = Duration::from_secs(30);

/// Writes, flushes and reads rows on behalf of clients.
pub struct Proxy {
    pub world: Arc<World>,
    /// The node that runs this proxy; `None` for the control API, which has no caches.
    node: Option<Arc<Node>>,
    rates: Arc<rates::RateLimiter>,
    caches: Arc<ProxyCaches>,
}

impl Proxy {
    /// Returns a proxy without rate limits.
    pub fn batch(world: Arc<World>) -> Self {
        Proxy { world, node: None, rates: Arc::default(), caches: Arc::default() }
    }

    /// Returns the vchannels of the collection's latest CreateCollection message in the WALs.
    fn channels(&self, collection_id: i64) -> Result<Vec<String>, Status> {
        self.open_channels(collection_id).map(|(channels, _)| channels)
    }

    /// Also returns the collection's number of shards.
    fn open_channels(&self, collection_id: i64) -> Result<(Vec<String>, usize), Status> {
        let mut candidates = Vec::new();
        for wal in self.world.wals.names().iter().filter_map(|name| self.world.wals.get(name).ok()) {
            let shards = wal.shards();
            let live =
                shards.iter().filter(|(name, shard)| shard.collection_id == collection_id && !shards.is_dropped(name));
            candidates.extend(live.map(|(name, shard)| (shard.created.clone(), name.clone())));
        }
        let latest = candidates.iter().max().map(|((_, vchannels), _)| vchannels.clone()).unwrap_or_default();
        let channels: Vec<String> =
            candidates.into_iter().map(|(_, name)| name).filter(|name| latest.contains(name)).collect();
        if channels.is_empty() {
            return Err(Status::not_found(format!("no log knows collection {collection_id}")));
        }
        Ok((channels, latest.len()))
    }

    /// Waits until a node serves the vchannel's pchannel, and returns the one opened with the highest term.
    async fn owner(&self, vchannel: &str) -> Result<Arc<OpenChannel>, Status> {
        let start = Instant::now();
        let mut owners = self.world.owners.subscribe();
        let mut has_reported = false;
        loop {
            let find_pchannel = |node: &Arc<Node>| {
                let channels = node.channels().filter(|_| node.is_running())?;
                let info =
                    channels.served().into_iter().find(|info| super::message::belongs_to(vchannel, &info.name))?;
                channels.get(&info).ok()
            };
            let newest = self.world.nodes().iter().filter_map(find_pchannel).max_by_key(|pchannel| pchannel.info.term);
            match newest {
                Some(pchannel) if writable::is_writable(&self.world, &pchannel.info).await => return Ok(pchannel),
                Some(_) if start.elapsed() < RETRY_TIMEOUT => tokio::time::sleep(writable::POLL_INTERVAL).await,
                Some(_) => return Err(Status::unavailable(format!("{vchannel} is not published for writing"))),
                None if !std::mem::replace(&mut has_reported, true) => {
                    tokio::spawn(lost_channels::report(self.world.clone(), vchannel.to_owned()));
                }
                None if start.elapsed() >= RETRY_TIMEOUT => {
                    return Err(Status::unavailable(format!("no node has {vchannel}")));
                }
                None => sleep_until_change(RETRY_TIMEOUT.saturating_sub(start.elapsed()), &mut owners).await,
            }
        }
    }

    /// Writes to a vchannel, and retries with the new owner if the write is fenced.
    async fn write_to<T>(
        &self,
        vchannel: &str,
        write: impl Fn(&OpenChannel, WalOwner) -> Result<T, WalError>,
    ) -> Result<T, Status> {
        let start = Instant::now();
        let mut owners = self.world.owners.subscribe();
        loop {
            let pchannel = self.owner(vchannel).await?;
            match write(&pchannel, WalOwner { term: pchannel.info.term, server_id: pchannel.server_id }) {
                Ok(result) => return Ok(result),
                Err(error)
                    if error.code == streaming::StreamingCode::ChannelFenced && start.elapsed() < RETRY_TIMEOUT =>
                {
                    sleep_until_change(RETRY_TIMEOUT.saturating_sub(start.elapsed()), &mut owners).await;
                }
                Err(error) => return Err(error.into()),
            }
        }
    }

    pub async fn write(&self, request: &WriteRequest) -> Result<(), Status> {
        let WriteRequest { collection_id, partition_id, inserts, deletes } = request;
        let rows = Rows { keys: inserts.clone(), row_ids: vec![0; inserts.len()] };
        let (channels, shards) = self.open_channels(*collection_id)?;
        // Hashed over fewer shards, a delete would be acknowledged by one that lacks its row.
        if channels.len() < shards && !deletes.is_empty() {
            return Err(Status::failed_precondition(format!("a shard of collection {collection_id} is closed")));
        }
        self.insert(&channels, &NewRows { partition_id: *partition_id, rows, is_upsert: false }).await?;
        self.delete(&channels, deletes).await.map(drop)
    }

    /// Writes each row to the channel of its key. Returns the time of the last write.
    async fn insert(&self, channels: &[String], batch: &NewRows) -> Result<u64, Status> {
        let mut time_tick = 0;
        for (index, vchannel) in channels.iter().enumerate() {
            let in_shard = |(key, _): &(i64, i64)| is_in_shard(*key, index, channels.len());
            let rows = batch.rows.keys.iter().copied().zip(batch.rows.row_ids.iter().copied()).filter(in_shard);
            let (keys, row_ids): (Vec<i64>, Vec<i64>) = rows.unzip();
            if keys.is_empty() {
                continue;
            }
            let batch = NewRows { rows: Rows { keys, row_ids }, ..*batch };
            let segment_id = self.world.alloc_id().await?;
            time_tick = self
                .write_to(vchannel, |pchannel, owner| pchannel.wal.insert(owner, vchannel, &batch, segment_id))
                .await?;
        }
        Ok(time_tick)
    }

    async fn delete(&self, channels: &[String], keys: &[i64]) -> Result<u64, Status> {
        let mut time_tick = 0;
        for (index, vchannel) in channels.iter().enumerate() {
            let keys_in_shard: Vec<i64> =
                keys.iter().copied().filter(|key| is_in_shard(*key, index, channels.len())).collect();
            if !keys_in_shard.is_empty() {
                time_tick = self
                    .write_to(vchannel, |pchannel, owner| pchannel.wal.delete(owner, vchannel, keys_in_shard.clone()))
                    .await?;
            }
        }
        Ok(time_tick)
    }

    /// Appends the latest broadcast of each channel once more.
    pub async fn repeat_broadcast(&self, collection_id: i64) -> Result<(), Status> {
        for vchannel in self.channels(collection_id)? {
            let repeat = |pchannel: &OpenChannel, owner| {
                pchannel.wal.latest_broadcast(&vchannel).map(|copy| pchannel.wal.produce(owner, copy)).transpose()
            };
            self.write_to(&vchannel, repeat).await?;
        }
        Ok(())
    }
}

/// Whether rows with this key belong to the channel with this index.
fn is_in_shard(key: i64, index: usize, channels: usize) -> bool {
    let channels = i64::try_from(channels).unwrap_or(1);
    usize::try_from(key.rem_euclid(channels)) == Ok(index)
}
