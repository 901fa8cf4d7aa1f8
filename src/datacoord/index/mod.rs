//! Collection indexes: the index RPCs, parameter validation, and build progress.
//!
//! - `by_name`: RPCs from clients; `by_id`: RPCs from Milvus' proxies;
//! - `params`, `vector_types`, `rules`, `metric_types`, `scalar`, `json_path`: parameter validation;
//! - `automatic`: AUTOINDEX, where the server chooses the index; `milvus3`: additions of Milvus 3.0;
//! - `progress`: build progress; `builds`: finished index builds; `replace`: requests to replace an index.

mod automatic;
pub mod builds;
mod by_id;
mod by_name;
mod function_output;
mod json_path;
mod metric_types;
mod milvus3;
mod params;
pub(crate) mod progress;
mod replace;
mod rules;
mod scalar;
#[cfg(test)]
mod tests;
mod vector_types;

pub use automatic::index_problems;
pub use by_id::to_index_info;
pub use function_output::function_index;
pub(crate) use replace::REPLACE;
