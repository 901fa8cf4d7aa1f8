//! Applies the primary's configuration once every WAL has delivered it, so that it follows everything replicated
//! earlier. Until then, the row's `coming` tracks the deliveries. Idempotent.

use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::fmt;

use serde::{Deserialize, Serialize};

use super::check::{check, is_target};
use super::config::{decode_config, pchannels, put};
use crate::error::Rejection;
use crate::pb::common::ReplicateConfiguration;
use crate::pb::store;
use crate::state::catalog::name;
use crate::state::engine::tables::REPLICATION;
use crate::state::streaming::broadcast::Replicated;
use crate::state::{Apply, ApplyError, CommandContext, Flags};

/// Reports that one of this secondary cluster's WALs has delivered a configuration from the primary.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicatedUpdate {
    /// The broadcast's id in the primary cluster.
    pub broadcast_id: u64,
    /// An encoded `common.ReplicateConfiguration`.
    pub configuration: Vec<u8>,
    /// All vchannels that deliver the configuration.
    pub vchannels: Vec<String>,
    /// The vchannel that has delivered it.
    pub vchannel: String,
    /// The name of this cluster in the configuration.
    pub cluster_id: String,
}

impl Apply for ReplicatedUpdate {
    const NAME: &'static str = "replicated_configuration";
    type Reply = Replicated;

    fn flags(&self) -> Flags {
        Flags::LONG_RUNNING
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<Replicated, ApplyError> {
        let ReplicatedUpdate { broadcast_id, configuration: bytes, vchannels, vchannel, cluster_id } = self;
        let requested = decode_config(bytes)?;
        let Some(mut row) = REPLICATION.get(ctx.txn, &())? else { return Err(Rejection::NotSecondary.into()) };
        let current = row.decode_config()?;
        // A cluster that was removed from the configuration is independent again.
        let configuration = if requested.clusters.iter().any(|cluster| cluster.cluster_id == *cluster_id) {
            requested
        } else {
            let local = current.clusters.iter().filter(|cluster| cluster.cluster_id == *cluster_id);
            ReplicateConfiguration { clusters: local.cloned().collect(), cross_cluster_topology: Vec::new() }
        };
        if configuration == current {
            return Ok(Replicated { changed: false });
        }
        if !row.secondary {
            return Err(Rejection::NotSecondary.into());
        }
        if !vchannels.contains(vchannel) {
            return Err(Rejection::invalid(format!("broadcast {broadcast_id} is not for vchannel {vchannel}")).into());
        }
        let pchannels = pchannels(ctx.txn)?;
        if vchannels.len() > pchannels.len().saturating_add(1) {
            let detail =
                format!("a configuration that comes by {} vchannels, expected one a pchannel", vchannels.len());
            return Err(Rejection::invalid(detail).into());
        }
        check(&configuration, cluster_id, &pchannels)?;
        let mut incoming = row.coming.take().unwrap_or_default();
        match incoming.broadcast_id.cmp(broadcast_id) {
            Ordering::Greater => return Ok(Replicated { changed: false }),
            Ordering::Less => incoming = store::ReplicatedConfiguration::default(),
            Ordering::Equal => {}
        }
        let mut delivered: BTreeSet<String> = incoming.vchannels.into_iter().collect();
        delivered.insert(vchannel.clone());
        if vchannels.iter().all(|name| delivered.contains(name)) {
            let secondary = is_target(&configuration, cluster_id);
            put(ctx, &configuration, secondary)?;
            return Ok(Replicated { changed: true });
        }
        let vchannels = delivered.into_iter().collect();
        let incoming =
            store::ReplicatedConfiguration { broadcast_id: *broadcast_id, configuration: bytes.clone(), vchannels };
        REPLICATION.put(ctx.txn, &(), &store::Replication { coming: Some(incoming), ..row });
        Ok(Replicated { changed: false })
    }
}

impl fmt::Display for ReplicatedUpdate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "replicated configuration broadcast={} vchannel={}", self.broadcast_id, name::escape(&self.vchannel))
    }
}
