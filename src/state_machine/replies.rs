//! What the replies of all APIs have in common. Only the crate of the messages may implement this.

use crate::pb::common::Status;
use crate::pb::{milvus, rootcoord, store};
use crate::state::pairs;

/// A reply that can report a rejection.
pub trait Reply: Default {
    fn refused(status: Status) -> Self;
}

impl Reply for Status {
    fn refused(status: Status) -> Self {
        status
    }
}

/// Implements [`Reply`] for replies with a field `status`.
macro_rules! replies {
    ($($reply:ty),* $(,)?) => { $(
        impl Reply for $reply {
            #[allow(clippy::needless_update, reason = "some replies have no other field")]
            fn refused(status: Status) -> Self {
                Self { status: Some(status), ..Self::default() }
            }
        }
    )* };
}

// All replies of the services in `proto/`.
include!(concat!(env!("OUT_DIR"), "/replies.rs"));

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
