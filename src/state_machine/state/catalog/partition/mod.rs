//! Partitions. The collection row stores their count.

mod create;
mod drop;
mod rows;

use super::name;

pub use create::CreatePartition;
pub use drop::DropPartition;
pub(crate) use rows::{check_count, insert, lookup, put, remove_batch};

fn full_name(database: &str, collection: &str, partition: &str) -> String {
    let database = name::escape(name::database_or_default(database));
    format!("{database}.{}.{}", name::escape(collection), name::escape(partition))
}
