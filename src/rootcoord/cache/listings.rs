//! An LRU cache of listings: encoded ShowCollections replies, one per database, shared by all callers. A listing is
//! evicted when a collection in its database is created, dropped or renamed; nothing else can change it.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use bytes::{BufMut, Bytes, BytesMut};
use prost::Message;
use roost_cluster::rpc::fields::FRAME_HEADER_LEN;
use roost_state_machine::error::Rejection;
use roost_state_machine::limits::REPLY_BYTES_MAX;
use roost_state_machine::pb::milvus::ShowCollectionsResponse;

/// Memory overhead per entry, on top of the encoded listing.
const OVERHEAD_BYTES: u64 = 256;

/// All collections of a database, as an encoded gRPC message.
#[derive(Clone, Debug)]
pub struct EncodedListing {
    frame: Bytes,
}

/// Listings by the name of their database. The least recently used one is evicted first.
#[derive(Debug)]
pub(super) struct ListingCache {
    by_name: HashMap<String, CachedListing>,
    bytes: u64,
    max_bytes: u64,
    /// 0 for no limit.
    time_to_live: Duration,
    lru_clock: u64,
}

#[derive(Debug)]
struct CachedListing {
    database_id: i64,
    listing: EncodedListing,
    created_at: Instant,
    last_used: u64,
}

impl EncodedListing {
    /// Returns an error if the listing is too large for a reply.
    pub fn encode(reply: &ShowCollectionsResponse) -> Result<Self, Rejection> {
        let length = reply.encoded_len();
        let frame_len = u32::try_from(length).ok().filter(|_| length <= REPLY_BYTES_MAX).ok_or_else(|| {
            let detail = format!("a listing of {length} bytes, a reply carries at most {REPLY_BYTES_MAX}");
            Rejection::ParameterTooLarge { detail }
        })?;
        let mut frame = BytesMut::with_capacity(FRAME_HEADER_LEN + length);
        frame.put_u8(0); // not compressed
        frame.put_u32(frame_len);
        reply.encode_raw(&mut frame);
        Ok(EncodedListing { frame: frame.freeze() })
    }

    /// The message with gRPC's five-byte prefix.
    pub fn frame(&self) -> Bytes {
        self.frame.clone()
    }

    pub fn decode(&self) -> Result<ShowCollectionsResponse, Rejection> {
        let message = self.frame.get(FRAME_HEADER_LEN..).unwrap_or_default();
        ShowCollectionsResponse::decode(message)
            .map_err(|error| Rejection::Internal { detail: format!("a listing in memory does not decode: {error}") })
    }
}

impl ListingCache {
    pub(super) fn new(max_bytes: u64, time_to_live: Duration) -> Self {
        ListingCache { by_name: HashMap::new(), bytes: 0, max_bytes, time_to_live, lru_clock: 0 }
    }

    pub(super) fn get(&mut self, database: &str) -> Option<EncodedListing> {
        self.lru_clock += 1;
        let entry = self.by_name.get_mut(database)?;
        if !self.time_to_live.is_zero() && entry.created_at.elapsed() >= self.time_to_live {
            self.remove(database);
            return None;
        }
        entry.last_used = self.lru_clock;
        Some(entry.listing.clone())
    }

    /// Returns false if the listing alone exceeds the cache's capacity.
    pub(super) fn put(&mut self, database: &str, database_id: i64, listing: EncodedListing) -> bool {
        self.remove(database);
        let bytes = weight(database, &listing);
        if bytes > self.max_bytes {
            return false;
        }
        while self.bytes.saturating_add(bytes) > self.max_bytes {
            let oldest = self.by_name.iter().min_by_key(|(_, entry)| entry.last_used).map(|(name, _)| name.clone());
            let Some(oldest) = oldest else { break };
            self.remove(&oldest);
        }
        self.bytes += bytes;
        let created_at = Instant::now();
        let last_used = self.lru_clock;
        self.by_name.insert(database.to_owned(), CachedListing { database_id, listing, created_at, last_used });
        true
    }

    /// Evicts the listing of a database whose collections have changed.
    pub(super) fn evict(&mut self, database_id: i64) {
        let key = self.by_name.iter().find(|(_, entry)| entry.database_id == database_id).map(|(name, _)| name.clone());
        if let Some(name) = key {
            self.remove(&name);
        }
    }

    pub(super) fn clear(&mut self) {
        self.by_name.clear();
        self.bytes = 0;
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    fn remove(&mut self, database: &str) {
        if let Some(entry) = self.by_name.remove(database) {
            self.bytes = self.bytes.saturating_sub(weight(database, &entry.listing));
        }
    }
}

fn weight(database: &str, listing: &EncodedListing) -> u64 {
    OVERHEAD_BYTES + (database.len() + listing.frame.len()) as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    fn listing(names: &[&str]) -> EncodedListing {
        let collection_names = names.iter().map(ToString::to_string).collect();
        EncodedListing::encode(&ShowCollectionsResponse { collection_names, ..Default::default() }).unwrap()
    }

    #[test]
    fn a_listing_is_a_grpc_message() {
        let reply = listing(&["a", "b"]).decode().unwrap();
        assert_eq!(reply.collection_names, ["a", "b"]);
        let frame = listing(&["a", "b"]).frame();
        assert_eq!(roost_cluster::rpc::fields::unframe(&frame), Some(&reply.encode_to_vec()[..]));
    }

    #[test]
    fn the_least_recently_used_listing_is_evicted() {
        let size = weight("a", &listing(&["c"]));
        let mut listings = ListingCache::new(2 * size, Duration::ZERO);
        assert!(listings.put("a", 1, listing(&["c"])) && listings.put("b", 2, listing(&["c"])));
        assert!(listings.get("a").is_some());
        assert!(listings.put("d", 3, listing(&["c"])));
        assert_eq!(
            (listings.get("a").is_some(), listings.get("b").is_some(), listings.bytes()),
            (true, false, 2 * size)
        );
        assert!(!listings.put("a", 1, listing(&["c"; 1000])), "larger than all room");
        assert!(listings.get("a").is_none() && listings.get("d").is_some());
        listings.evict(3);
        assert!(listings.get("d").is_none());
        assert_eq!(listings.bytes(), 0);
    }

    #[test]
    fn expired_listings_are_removed() {
        let mut listings = ListingCache::new(1 << 20, Duration::from_nanos(1));
        assert!(listings.put("a", 1, listing(&["c"])));
        assert!(listings.get("a").is_none() && listings.bytes() == 0);
    }
}
