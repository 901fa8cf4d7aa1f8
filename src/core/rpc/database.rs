//! Converts the row of a database to the reply of each API. Only the crate of the row may implement this.

use crate::pb::common::Status;
use crate::pb::{milvus, rootcoord, store};
use crate::state::pairs;

macro_rules! describes_databases {
    ($($reply:ty),*) => { $(
        impl From<store::Database> for $reply {
            fn from(row: store::Database) -> Self {
                Self {
                    status: Some(Status::default()),
                    db_name: row.name,
                    db_id: row.id,
                    created_timestamp: row.created_ts,
                    properties: pairs(&row.properties),
                }
            }
        }
    )* };
}

describes_databases!(milvus::DescribeDatabaseResponse, rootcoord::DescribeDatabaseResponse);
