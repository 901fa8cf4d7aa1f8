//! Load configs: which collections and partitions to load, with their fields and replicas. Each loaded collection has
//! one row. Its `partitions` are the loaded partitions, or the released partitions if the load type is `Collection`.

mod abort;
pub mod allowed_groups;
mod awaited;
mod load_collection;
mod load_partitions;
pub mod memory;
mod pending_l0;
mod release_collection;
mod release_partitions;
pub(crate) mod replicas;
pub(super) mod row;
pub(super) mod settings;
mod spec;

pub use abort::AbortLoad;
pub use load_collection::{LoadCollection, LoadNumberedCollection};
pub use load_partitions::{LoadNumberedPartitions, LoadPartitions};
pub use release_collection::ReleaseCollection;
pub use release_partitions::ReleasePartitions;
pub(crate) use row::{add_partition, remove, remove_partition};
pub use settings::{ClusterReplicas, LoadSettings, SKIP_LOAD, default_load_fields};
pub(crate) use settings::{on_moving, on_properties_set, preload};

use crate::state::engine::registry::{commands, replies};

commands! {
    pub enum LoadCommand in Command {
        0 => Collection(LoadCollection),
        1 => Partitions(LoadPartitions),
        2 => ReleaseCollection(ReleaseCollection),
        3 => ReleasePartitions(ReleasePartitions),
        4 => NumberedCollection(LoadNumberedCollection),
        5 => NumberedPartitions(LoadNumberedPartitions),
        6 => Abort(AbortLoad),
    }
}

replies! {
    pub enum LoadReply in Reply::Load {
        0 => Loaded {
            /// False if everything was already loaded with the same config.
            changed: bool,
        },
        1 => Released {
            /// False if nothing was loaded.
            changed: bool,
        },
    }
}
