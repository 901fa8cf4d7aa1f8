//! Databases, collections, partitions, aliases, indexes and file resources: what users declare.

pub mod alias;
pub(crate) mod channel;
pub mod collection;
pub mod database;
pub mod file_resource;
pub mod index;
pub mod index_kind;
pub mod memory;
pub mod name;
pub mod param_key;
pub mod partition;
pub mod property;
pub mod property_key;
pub(crate) mod schema;
pub mod system_field;
pub(crate) mod totals;
pub mod vector;

pub use schema::find_field;
