//! Stores the cluster-wide replica settings.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::Recorded;
use super::load::settings::ClusterReplicas;
use crate::pb::store;
use crate::state::engine::tables::BALANCE;
use crate::state::{Apply, ApplyError, CommandContext, Flags};

/// Proposed by the leader once loaded collections match the settings. Automatic loads use them too.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetClusterReplicas {
    pub config: ClusterReplicas,
}

impl Apply for SetClusterReplicas {
    const NAME: &'static str = "set_cluster_replicas";
    type Reply = Recorded;

    fn flags(&self) -> Flags {
        Flags::empty()
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<Recorded, ApplyError> {
        let old = BALANCE.get_or_default(ctx.txn, &())?;
        let new = store::Balance {
            replicas: self.config.settings.replicas,
            resource_groups: self.config.settings.groups.clone(),
            replicas_forced: self.config.forced,
            ..old.clone()
        };
        BALANCE.put(ctx.txn, &(), &new);
        Ok(Recorded { changed: new != old })
    }
}

impl fmt::Display for SetClusterReplicas {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ClusterReplicas { settings, forced } = &self.config;
        write!(f, "cluster replicas={} groups={} forced={forced}", settings.replicas, settings.groups.len())
    }
}
