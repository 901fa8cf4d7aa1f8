//! `Display` for the load commands.

use std::fmt;

use super::{AbortLoad, LoadCollection, LoadCommand, LoadPartitions, ReleaseCollection, ReleasePartitions};

impl fmt::Display for LoadCommand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            LoadCommand::Collection(LoadCollection { collection_id, replicas, .. })
            | LoadCommand::NumberedCollection(LoadCollection { collection_id, replicas, .. }) => {
                write!(f, "load collection={collection_id} replicas={}", replicas.len())
            }
            LoadCommand::Partitions(LoadPartitions { collection_id, partitions, replicas, .. })
            | LoadCommand::NumberedPartitions(LoadPartitions { collection_id, partitions, replicas, .. }) => {
                write!(f, "load collection={collection_id} partitions={partitions:?} replicas={}", replicas.len())
            }
            LoadCommand::ReleaseCollection(ReleaseCollection { collection_id }) => {
                write!(f, "release collection={collection_id}")
            }
            LoadCommand::ReleasePartitions(ReleasePartitions { collection_id, partitions, .. }) => {
                write!(f, "release collection={collection_id} partitions={partitions:?}")
            }
            LoadCommand::Abort(AbortLoad { collection_id, partitions, .. }) => {
                write!(f, "give up load collection={collection_id} partitions={partitions:?}")
            }
        }
    }
}
