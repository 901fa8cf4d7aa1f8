//! RootCoord: databases, collections, timestamps and ids, and the API for Milvus' processes. The gateway serves the
//! same catalog to clients.
#![cfg_attr(not(test), warn(clippy::too_many_lines))]

mod alias;
mod announced;
mod cache;
mod catalog;
mod channel;
mod clock;
mod collection;
mod component;
mod database;
mod describe;
mod listings;
mod operator;
mod partition;
mod service;

pub use cache::{Listing, MetadataCache, cache_series};
pub use catalog::Catalog;
pub use clock::allocate_after;
pub use collection::{DroppedCollectionGc, Lookup};
pub use listings::{Lister, ListingLayer};
pub use operator::CatalogService;
pub use service::RootCoordService;
