//! RootCoord: databases, collections, timestamps and ids, and the API for Milvus' processes. The gateway serves the
//! same catalog to clients.

mod alias;
mod announced;
mod cache;
mod catalog;
mod channel;
mod clock;
mod collection;
mod database;
mod describe;
mod operator;
mod partition;
mod service;

pub use cache::{CacheGauges, Listing, MetadataCache};
pub use catalog::Catalog;
pub use clock::allocate_after;
pub use collection::{DroppedCollectionGc, Lookup};
pub use operator::CatalogService;
pub use service::RootCoordService;
