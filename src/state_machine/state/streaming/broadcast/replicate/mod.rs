//! Configuration of cross-cluster WAL replication. Operators apply the same configuration to every cluster. The
//! validation rules and error messages follow Milvus.

mod check;

use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::io;

use check::{check, check_unchanged, is_target};
use prost::Message as _;
use roost_machine::kv::Read;
use serde::{Deserialize, Serialize};

use super::command::{BroadcastReply, SubmitBroadcast};
use super::lock::ResourceKey;
use super::message;
use super::task::{self, TaskOrigin};
use crate::error::Rejection;
use crate::pb::common::{MilvusCluster, ReplicateConfiguration};
use crate::pb::messages::{AlterReplicateConfigMessageBody, AlterReplicateConfigMessageHeader, MessageType};
use crate::pb::store;
use crate::state::catalog::channel::ChannelNames;
use crate::state::engine::context::{ApplyError, CommandContext};
use crate::state::engine::event::Event;
use crate::state::engine::limits::MAX_REPLICATION_BYTES;
use crate::state::engine::tables::{REPLICATION, STREAMING};
use crate::state::streaming::pchannel;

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

/// The first apply version with strict secondaries, which take their configuration from the primary, reject other
/// changes, and become standalone after a force promote. This version also allows adding pchannels.
const STRICT_SECONDARY_SINCE: u32 = 7;

/// The first apply version in which a force promote completes only once nodes have consumed it, as in Milvus.
const PROMOTE_SYNC_SINCE: u32 = 9;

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

pub(super) fn update(
    ctx: &mut CommandContext<'_, '_>,
    command: &UpdateReplication,
) -> Result<BroadcastReply, ApplyError> {
    let UpdateReplication { configuration: bytes, cluster_id, force_promote } = command;
    let requested = decode_config(bytes)?;
    let old = REPLICATION.get(ctx.txn, &())?;
    let current = old.as_ref().map(store::Replication::decode_config).transpose()?;
    let was_secondary = old.is_some_and(|row| row.secondary);
    let pchannels = pchannels(ctx.txn)?;
    let is_strict = ctx.apply_version >= STRICT_SECONDARY_SINCE;
    let configuration = match &current {
        Some(current) if is_strict && *force_promote => standalone_config(requested, current, cluster_id, &pchannels)?,
        _ => requested,
    };
    if is_strict && current.as_ref() == Some(&configuration) {
        return Ok(BroadcastReply::Replicated { changed: false });
    }
    check(&configuration, cluster_id, &pchannels)?;
    if let Some(current) = &current {
        check_unchanged(current, &configuration, is_strict)?;
    }
    let secondary = is_target(&configuration, cluster_id);
    if *force_promote && (secondary || !was_secondary) {
        let detail = "force promote is only for a secondary cluster, and to a configuration in which it is none";
        return Err(Rejection::invalid(detail).into());
    }
    if is_strict && was_secondary && !*force_promote {
        return Err(Rejection::NotPrimary.into());
    }
    if current.as_ref() == Some(&configuration) {
        return Ok(BroadcastReply::Replicated { changed: false });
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
    Ok(BroadcastReply::Replicated { changed: true })
}

pub(super) fn validate(
    read: &dyn Read,
    configuration: &ReplicateConfiguration,
    cluster_id: &str,
) -> io::Result<Option<Rejection>> {
    Ok(check(configuration, cluster_id, &pchannels(read)?).err())
}

/// Returns the names of all pchannels on which collections can be placed.
fn pchannels(read: &dyn Read) -> io::Result<Vec<String>> {
    let names = ChannelNames::read(read)?;
    Ok((0..pchannel::count(read)?).map(|number| names.name(number)).collect())
}

fn decode_config(bytes: &[u8]) -> Result<ReplicateConfiguration, ApplyError> {
    if bytes.len() > MAX_REPLICATION_BYTES {
        let detail = format!("a configuration of {} bytes, at most {MAX_REPLICATION_BYTES}", bytes.len());
        return Err(Rejection::ParameterTooLarge { detail }.into());
    }
    let decode_error = |error| Rejection::invalid(format!("the configuration cannot be read: {error}"));
    Ok(ReplicateConfiguration::decode(bytes).map_err(decode_error)?)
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

fn put(
    ctx: &mut CommandContext<'_, '_>,
    configuration: &ReplicateConfiguration,
    secondary: bool,
) -> Result<(), ApplyError> {
    let configuration = configuration.encode_to_vec();
    let row = store::Replication { configuration, secondary, updated_ms: ctx.now_ms, coming: None };
    REPLICATION.put(ctx.txn, &(), &row);
    pchannel::bump_revision(ctx)?;
    ctx.events.push(Event::ReplicationChanged);
    Ok(())
}

/// Applies a configuration once every WAL has delivered it, so that it follows everything replicated earlier. Until
/// then, `row.coming` tracks the deliveries. Idempotent.
pub(super) fn apply_replicated(
    ctx: &mut CommandContext<'_, '_>,
    command: &ReplicatedUpdate,
) -> Result<BroadcastReply, ApplyError> {
    let ReplicatedUpdate { broadcast_id, configuration: bytes, vchannels, vchannel, cluster_id } = command;
    let requested = decode_config(bytes)?;
    let Some(mut row) = REPLICATION.get(ctx.txn, &())? else { return Err(Rejection::NotSecondary.into()) };
    let current = row.decode_config()?;
    // A cluster that was removed from the configuration is independent again.
    let configuration = if requested.clusters.iter().any(|cluster| cluster.cluster_id == *cluster_id) {
        requested
    } else {
        ReplicateConfiguration {
            clusters: current.clusters.iter().filter(|cluster| cluster.cluster_id == *cluster_id).cloned().collect(),
            cross_cluster_topology: Vec::new(),
        }
    };
    if configuration == current {
        return Ok(BroadcastReply::Replicated { changed: false });
    }
    if !row.secondary {
        return Err(Rejection::NotSecondary.into());
    }
    if !vchannels.contains(vchannel) {
        return Err(Rejection::invalid(format!("broadcast {broadcast_id} is not for vchannel {vchannel}")).into());
    }
    let pchannels = pchannels(ctx.txn)?;
    if vchannels.len() > pchannels.len().saturating_add(1) {
        let detail = format!("a configuration that comes by {} vchannels, expected one a pchannel", vchannels.len());
        return Err(Rejection::invalid(detail).into());
    }
    check(&configuration, cluster_id, &pchannels)?;
    let mut incoming = row.coming.take().unwrap_or_default();
    match incoming.broadcast_id.cmp(broadcast_id) {
        Ordering::Greater => return Ok(BroadcastReply::Replicated { changed: false }),
        Ordering::Less => incoming = store::ReplicatedConfiguration::default(),
        Ordering::Equal => {}
    }
    let mut delivered: BTreeSet<String> = incoming.vchannels.into_iter().collect();
    delivered.insert(vchannel.clone());
    if vchannels.iter().all(|name| delivered.contains(name)) {
        let secondary = is_target(&configuration, cluster_id);
        put(ctx, &configuration, secondary)?;
        return Ok(BroadcastReply::Replicated { changed: true });
    }
    let vchannels = delivered.into_iter().collect();
    let incoming =
        store::ReplicatedConfiguration { broadcast_id: *broadcast_id, configuration: bytes.clone(), vchannels };
    REPLICATION.put(ctx.txn, &(), &store::Replication { coming: Some(incoming), ..row });
    Ok(BroadcastReply::Replicated { changed: false })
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
        ack_sync_up: header.force_promote && ctx.apply_version >= PROMOTE_SYNC_SINCE,
    };
    task::insert(
        ctx,
        &submit,
        &TaskOrigin::Catalog { subject_id: 0, is_drop: false, is_create: false, is_backfill: false },
    )?;
    Ok(())
}

/// Rejects a caller's broadcast on a secondary cluster.
pub(super) fn check_primary(ctx: &CommandContext<'_, '_>) -> Result<(), ApplyError> {
    if !is_secondary(ctx)? {
        return Ok(());
    }
    if ctx.apply_version >= STRICT_SECONDARY_SINCE {
        return Err(Rejection::NotPrimary.into());
    }
    let detail = "this cluster is a replica of another one, and only that one may broadcast".to_owned();
    Err(Rejection::NotPermitted { detail }.into())
}

/// Rejects catalog and RBAC changes on a secondary cluster.
pub(crate) fn check_ddl_allowed(ctx: &CommandContext<'_, '_>) -> Result<(), ApplyError> {
    if ctx.apply_version >= STRICT_SECONDARY_SINCE && is_secondary(ctx)? {
        Err(Rejection::NotPrimary.into())
    } else {
        Ok(())
    }
}

fn is_secondary(ctx: &CommandContext<'_, '_>) -> Result<bool, ApplyError> {
    Ok(REPLICATION.get(ctx.txn, &())?.is_some_and(|row| row.secondary))
}

impl store::Replication {
    pub fn decode_config(&self) -> std::io::Result<ReplicateConfiguration> {
        ReplicateConfiguration::decode(self.configuration.as_slice())
            .map_err(|error| REPLICATION.undecodable(&REPLICATION.key(&()), &format!("configuration: {error}")))
    }
}
