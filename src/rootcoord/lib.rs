//! RootCoord: databases, collections, timestamps and ids, and the API for Milvus components. The gateway serves the
//! same catalog to clients.
#![cfg_attr(not(test), warn(clippy::too_many_lines))]

mod alias;
mod cache;
mod catalog;
mod channel;
mod collection;
mod component;
mod database;
mod describe;
mod listing_layer;
mod operator;
mod partition;
mod service;
mod timestamp;
mod visibility;

pub use cache::{EncodedListing, MetadataCache, cache_series};
pub use catalog::Catalog;
pub use collection::{DroppedCollectionGc, LookupScope};
pub use listing_layer::{ListingLayer, ListingSource};
pub use service::RootCoordService;
