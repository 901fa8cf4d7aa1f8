//! Indexes of collections: the calls that define them, the checks of their parameters, and their progress.
//!
//! - `by_name`: the calls of clients; `by_id`: those of Milvus' proxies;
//! - `params`, `kinds`, `rules`, `metric_types`, `scalar`, `path`: validate the parameters of an index;
//! - `automatic`: the index that the server chooses; `newer`: what Milvus 3.0 adds;
//! - `progress`: progress of indexes; `builds`: finished indexes.

mod automatic;
pub mod builds;
mod by_id;
mod by_name;
mod kinds;
mod metric_types;
mod newer;
mod params;
mod path;
pub(crate) mod progress;
mod rules;
mod scalar;
#[cfg(test)]
mod tests;

pub use automatic::index_problems;
pub use by_id::definition;
