//! QueryCoord's replicated state. The leader collects the query nodes' reports and persists what a new leader and the
//! proxies need immediately: the current target, the delegator of each vchannel, and the load progress.
//!
//! Each command has a file. Besides these:
//! - `group`, `group_config`: resource groups; `placement`: the assignment of query nodes to groups;
//! - `idle`: collections that are released until their next search; `unserved`: changes that delegators may still lack.

mod complete_replicas;
mod configure_loads;
mod confirm_changes;
mod create_group;
mod drop_group;
mod group;
mod group_config;
mod idle;
pub mod load;
mod place_nodes;
mod placement;
mod record;
mod release_idle;
mod set_balance;
mod set_cluster_replicas;
mod set_slow_switches;
mod transfer_nodes;
mod transfer_replicas;
pub(super) mod unserved;
mod update_groups;
mod wake;

pub use complete_replicas::CompleteReplicas;
pub use configure_loads::ConfigureLoads;
pub use confirm_changes::ConfirmChanges;
pub use create_group::CreateResourceGroup;
pub use drop_group::DropResourceGroup;
pub use group::{all as groups, needs_placement, replica_counts};
pub use group_config::GroupConfig;
pub use idle::{IDLE_TIMEOUT_KEYS, idle_timeout};
pub use place_nodes::PlaceNodes;
pub use placement::{DEFAULT_GROUP, GroupMap, UNBOUNDED, group_label, place_nodes};
pub use record::{PartitionProgress, RecordServing, ServedReplica, ServedTarget};
pub use release_idle::ReleaseIdle;
pub use set_balance::SetBalance;
pub use set_cluster_replicas::SetClusterReplicas;
pub use set_slow_switches::SetSlowSwitches;
pub use transfer_nodes::TransferNodes;
pub use transfer_replicas::TransferReplicas;
pub use update_groups::UpdateResourceGroups;
pub use wake::WakeCollection;

use crate::state::engine::registry::{commands, replies};
pub use crate::state::upgrade::change_replicas::ChangeReplicas;

commands! {
    pub enum ServingCommand in Command {
        0 => Record(RecordServing),
        1 => CreateGroup(CreateResourceGroup),
        2 => UpdateGroups(UpdateResourceGroups),
        3 => DropGroup(DropResourceGroup),
        4 => TransferNodes(TransferNodes),
        5 => PlaceNodes(PlaceNodes),
        6 => ChangeReplicas(ChangeReplicas),
        7 => ConfigureLoads(ConfigureLoads),
        8 => SetBalance(SetBalance),
        9 => SetClusterReplicas(SetClusterReplicas),
        10 => CompleteReplicas(CompleteReplicas),
        11 => TransferReplicas(TransferReplicas),
        12 => SetSlowSwitches(SetSlowSwitches),
        13 => ReleaseIdle(ReleaseIdle),
        14 => Wake(WakeCollection),
        15 => ConfirmChanges(ConfirmChanges),
    }
}

replies! {
    pub enum ServingReply in Reply::Serving {
        0 => Recorded {
            /// False if nothing changed, or if the load has changed since.
            changed: bool,
        },
    }
}
