//! Replaces the configuration of cross-cluster replication, and announces it to the WALs.

use std::fmt;

use prost::Message as _;
use serde::{Deserialize, Serialize};

use super::check::{check, check_unchanged, is_target};
use super::config::{decode_config, pchannels, put};
use crate::error::Rejection;
use crate::pb::common::{MilvusCluster, ReplicateConfiguration};
use crate::pb::messages::{AlterReplicateConfigMessageBody, AlterReplicateConfigMessageHeader, MessageType};
use crate::pb::store;
use crate::state::catalog::name;
use crate::state::engine::tables::{REPLICATION, STREAMING};
use crate::state::streaming::broadcast::lock::ResourceKey;
use crate::state::streaming::broadcast::submit::SubmitBroadcast;
use crate::state::streaming::broadcast::task::TaskOrigin;
use crate::state::streaming::broadcast::{Replicated, message, task};
use crate::state::{Apply, ApplyError, CommandContext, Flags};

/// Replaces the configuration. Idempotent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UpdateReplication {
    /// An encoded `common.ReplicateConfiguration`.
    pub configuration: Vec<u8>,
    /// The name of this cluster in the configuration.
    pub cluster_id: String,
    /// Promotes this secondary cluster at once, even if the primary has data that was not replicated yet.
    pub force_promote: bool,
}

impl Apply for UpdateReplication {
    const NAME: &'static str = "update_replicate_configuration";
    type Reply = Replicated;

    fn flags(&self) -> Flags {
        Flags::LONG_RUNNING
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<Replicated, ApplyError> {
        let UpdateReplication { configuration: bytes, cluster_id, force_promote } = self;
        let requested = decode_config(bytes)?;
        let old = REPLICATION.get(ctx.txn, &())?;
        let current = old.as_ref().map(store::Replication::decode_config).transpose()?;
        let was_secondary = old.is_some_and(|row| row.secondary);
        let pchannels = pchannels(ctx.txn)?;
        let configuration = match &current {
            Some(current) if *force_promote => standalone_config(requested, current, cluster_id, &pchannels)?,
            _ => requested,
        };
        if current.as_ref() == Some(&configuration) {
            return Ok(Replicated { changed: false });
        }
        check(&configuration, cluster_id, &pchannels)?;
        if let Some(current) = &current {
            check_unchanged(current, &configuration)?;
        }
        let secondary = is_target(&configuration, cluster_id);
        if *force_promote && (secondary || !was_secondary) {
            let detail = "force promote is only for a secondary cluster, and to a configuration in which it is none";
            return Err(Rejection::invalid(detail).into());
        }
        if was_secondary && !*force_promote {
            return Err(Rejection::NotPrimary.into());
        }
        let pchannel_count = |configuration: &ReplicateConfiguration| {
            configuration.clusters.iter().map(|cluster| cluster.pchannels.len()).max().unwrap_or(0)
        };
        let header = AlterReplicateConfigMessageHeader {
            is_pchannel_increasing: current
                .as_ref()
                .is_some_and(|current| pchannel_count(current) < pchannel_count(&configuration)),
            replicate_configuration: Some(configuration.clone()),
            force_promote: *force_promote,
            ..AlterReplicateConfigMessageHeader::default()
        };
        put(ctx, &configuration, secondary)?;
        announce(ctx, &header, &pchannels)?;
        Ok(Replicated { changed: true })
    }
}

impl fmt::Display for UpdateReplication {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let UpdateReplication { configuration, cluster_id, force_promote } = self;
        let cluster = name::escape(cluster_id);
        write!(f, "replicate bytes={} cluster={cluster} force_promote={force_promote}", configuration.len())
    }
}

/// Returns the configuration for a force promote, which lists only this cluster. An empty request keeps the cluster's
/// current entry.
fn standalone_config(
    requested: ReplicateConfiguration,
    current: &ReplicateConfiguration,
    cluster_id: &str,
    pchannels: &[String],
) -> Result<ReplicateConfiguration, Rejection> {
    let is_local = |cluster: &&MilvusCluster| cluster.cluster_id == cluster_id;
    let cluster = match requested.clusters.as_slice() {
        [] => current.clusters.iter().find(is_local).cloned().unwrap_or_default(),
        [cluster] if is_local(&cluster) && requested.cross_cluster_topology.is_empty() => return Ok(requested),
        _ => {
            let detail =
                "force promote makes this cluster stand alone: its configuration names no other and no topology";
            return Err(Rejection::invalid(detail));
        }
    };
    let cluster = MilvusCluster { pchannels: pchannels.to_vec(), ..cluster };
    Ok(ReplicateConfiguration { clusters: vec![cluster], cross_cluster_topology: Vec::new() })
}

/// Broadcasts the configuration to every WAL, where the message marks the boundary between old and new topology.
fn announce(
    ctx: &mut CommandContext<'_, '_>,
    header: &AlterReplicateConfigMessageHeader,
    pchannels: &[String],
) -> Result<(), ApplyError> {
    let streaming = STREAMING.get_or_default(ctx.txn, &())?;
    if !streaming.ever_enabled {
        return Ok(());
    }
    // On the pchannel that hosts the control channel, address the control channel instead.
    let channel =
        |name: &String| if *name == streaming.control_channel { message::control_channel(name) } else { name.clone() };
    let submit = SubmitBroadcast {
        message_type: MessageType::AlterReplicateConfig.into(),
        payload: AlterReplicateConfigMessageBody {}.encode_to_vec(),
        properties: message::properties(MessageType::AlterReplicateConfig, header),
        vchannels: pchannels.iter().map(channel).collect(),
        keys: vec![ResourceKey::cluster(false)],
        ack_sync_up: header.force_promote && ctx.rules.promotion_waits_for_nodes(),
    };
    task::insert(
        ctx,
        &submit,
        &TaskOrigin::Catalog { subject_id: 0, is_drop: false, is_create: false, is_backfill: false },
    )?;
    Ok(())
}
