//! Replication of the logs to or from other clusters. Operators give the same configuration to every cluster. The rules
//! and their texts are Milvus'.

mod check;

use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::io;

use prost::Message as _;
use roost_raft::kv::Read;
use serde::{Deserialize, Serialize};

use check::{check, check_unchanged, is_target};

use super::command::{BroadcastReply, Submit};
use super::lock::ResourceKey;
use super::message;
use super::task::{self, Origin};
use crate::error::Rejection;
use crate::pb::common::{MilvusCluster, ReplicateConfiguration};
use crate::pb::messages::{AlterReplicateConfigMessageBody, AlterReplicateConfigMessageHeader, MessageType};
use crate::pb::store;
use crate::state::channel::ChannelNames;
use crate::state::context::{CommandContext, Refusal};
use crate::state::event::Event;
use crate::state::limits::MAX_REPLICATION_BYTES;
use crate::state::pchannel;
use crate::state::tables::{REPLICATION, STREAMING};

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

/// The first apply version with strict secondary clusters. They take their configuration from the primary, reject other
/// changes, and stand alone after a forced promotion. Pchannels may be added.
const COPIES_SINCE: u32 = 7;

/// The first apply version in which a forced promotion ends when nodes have consumed it, as in Milvus.
const FORCED_SINCE: u32 = 9;

/// A configuration of the primary cluster that one of this secondary cluster's logs has delivered.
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

pub(super) fn update(ctx: &mut CommandContext<'_, '_>, command: &UpdateReplication) -> Result<BroadcastReply, Refusal> {
    let UpdateReplication { configuration: bytes, cluster_id, force_promote } = command;
    let asked = decoded(bytes)?;
    let old = REPLICATION.get(ctx.txn, &())?;
    let before = old.as_ref().map(store::Replication::decoded).transpose()?;
    let was_secondary = old.is_some_and(|row| row.secondary);
    let pchannels = pchannels(ctx.txn)?;
    let since = ctx.apply_version >= COPIES_SINCE;
    let configuration = match &before {
        Some(before) if since && *force_promote => alone(asked, before, cluster_id, &pchannels)?,
        _ => asked,
    };
    if since && before.as_ref() == Some(&configuration) {
        return Ok(BroadcastReply::Replicated { changed: false });
    }
    check(&configuration, cluster_id, &pchannels)?;
    if let Some(before) = &before {
        check_unchanged(before, &configuration, since)?;
    }
    let secondary = is_target(&configuration, cluster_id);
    if *force_promote && (secondary || !was_secondary) {
        let detail = "force promote is only for a secondary cluster, and to a configuration in which it is none";
        return Err(Rejection::invalid(detail).into());
    }
    if since && was_secondary && !*force_promote {
        return Err(Rejection::NotPrimary.into());
    }
    if before.as_ref() == Some(&configuration) {
        return Ok(BroadcastReply::Replicated { changed: false });
    }
    let count = |configuration: &ReplicateConfiguration| {
        configuration.clusters.iter().map(|cluster| cluster.pchannels.len()).max().unwrap_or(0)
    };
    let header = AlterReplicateConfigMessageHeader {
        is_pchannel_increasing: before.as_ref().is_some_and(|before| count(before) < count(&configuration)),
        replicate_configuration: Some(configuration.clone()),
        force_promote: *force_promote,
        ..AlterReplicateConfigMessageHeader::default()
    };
    put(ctx, &configuration, secondary)?;
    announce(ctx, &header, &pchannels)?;
    Ok(BroadcastReply::Replicated { changed: true })
}

pub(super) fn objection(
    read: &dyn Read,
    configuration: &ReplicateConfiguration,
    own: &str,
) -> io::Result<Option<Rejection>> {
    Ok(check(configuration, own, &pchannels(read)?).err())
}

/// Returns all pchannels that carry collections.
fn pchannels(read: &dyn Read) -> io::Result<Vec<String>> {
    let names = ChannelNames::read(read)?;
    Ok((0..pchannel::count(read)?).map(|number| names.of(number)).collect())
}

fn decoded(bytes: &[u8]) -> Result<ReplicateConfiguration, Refusal> {
    if bytes.len() > MAX_REPLICATION_BYTES {
        let detail = format!("a configuration of {} bytes, at most {MAX_REPLICATION_BYTES}", bytes.len());
        return Err(Rejection::ParameterTooLarge { detail }.into());
    }
    let unreadable = |error| Rejection::invalid(format!("the configuration cannot be read: {error}"));
    Ok(ReplicateConfiguration::decode(bytes).map_err(unreadable)?)
}

/// Returns the configuration for a forced promotion: only this cluster. An empty request keeps the cluster's present
/// entry.
fn alone(
    asked: ReplicateConfiguration,
    before: &ReplicateConfiguration,
    own: &str,
    pchannels: &[String],
) -> Result<ReplicateConfiguration, Rejection> {
    let is_own = |cluster: &&MilvusCluster| cluster.cluster_id == own;
    let cluster = match asked.clusters.as_slice() {
        [] => before.clusters.iter().find(is_own).cloned().unwrap_or_default(),
        [cluster] if is_own(&cluster) && asked.cross_cluster_topology.is_empty() => return Ok(asked),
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
) -> Result<(), Refusal> {
    let configuration = configuration.encode_to_vec();
    let row = store::Replication { configuration, secondary, updated_ms: ctx.now_ms, coming: None };
    REPLICATION.put(ctx.txn, &(), &row);
    pchannel::touch(ctx)?;
    ctx.events.push(Event::ReplicationChanged);
    Ok(())
}

/// Applies a configuration when all logs have delivered it, so everything that was replicated earlier precedes it.
/// Repeated deliveries succeed.
pub(super) fn replicated(
    ctx: &mut CommandContext<'_, '_>,
    command: &ReplicatedUpdate,
) -> Result<BroadcastReply, Refusal> {
    let ReplicatedUpdate { broadcast_id, configuration: bytes, vchannels, vchannel, cluster_id } = command;
    let asked = decoded(bytes)?;
    let Some(mut row) = REPLICATION.get(ctx.txn, &())? else { return Err(Rejection::NotSecondary.into()) };
    let before = row.decoded()?;
    // A cluster that was removed from the configuration is independent again.
    let configuration = match asked.clusters.iter().any(|cluster| cluster.cluster_id == *cluster_id) {
        true => asked,
        false => ReplicateConfiguration {
            clusters: before.clusters.iter().filter(|cluster| cluster.cluster_id == *cluster_id).cloned().collect(),
            cross_cluster_topology: Vec::new(),
        },
    };
    if configuration == before {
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
    let mut coming = row.coming.take().unwrap_or_default();
    match coming.broadcast_id.cmp(broadcast_id) {
        Ordering::Greater => return Ok(BroadcastReply::Replicated { changed: false }),
        Ordering::Less => coming = store::ReplicatedConfiguration::default(),
        Ordering::Equal => {}
    }
    let mut come: BTreeSet<String> = coming.vchannels.into_iter().collect();
    come.insert(vchannel.clone());
    if vchannels.iter().all(|one| come.contains(one)) {
        let secondary = is_target(&configuration, cluster_id);
        put(ctx, &configuration, secondary)?;
        return Ok(BroadcastReply::Replicated { changed: true });
    }
    let vchannels = come.into_iter().collect();
    let coming =
        store::ReplicatedConfiguration { broadcast_id: *broadcast_id, configuration: bytes.clone(), vchannels };
    REPLICATION.put(ctx.txn, &(), &store::Replication { coming: Some(coming), ..row });
    Ok(BroadcastReply::Replicated { changed: false })
}

/// Announces the configuration to every log. Its message separates what was replicated before and after the change.
fn announce(
    ctx: &mut CommandContext<'_, '_>,
    header: &AlterReplicateConfigMessageHeader,
    pchannels: &[String],
) -> Result<(), Refusal> {
    let streaming = STREAMING.get_or_default(ctx.txn, &())?;
    if !streaming.ever_enabled {
        return Ok(());
    }
    // The control channel represents its pchannel.
    let channel = |name: &String| match *name == streaming.control_channel {
        true => message::control_channel(name),
        false => name.clone(),
    };
    let submit = Submit {
        message_type: MessageType::AlterReplicateConfig.into(),
        payload: AlterReplicateConfigMessageBody {}.encode_to_vec(),
        properties: message::properties(MessageType::AlterReplicateConfig, header),
        vchannels: pchannels.iter().map(channel).collect(),
        keys: vec![ResourceKey::cluster(false)],
        ack_sync_up: header.force_promote && ctx.apply_version >= FORCED_SINCE,
    };
    task::insert(ctx, &submit, &Origin::Own { subject_id: 0, takes_away: false, creates: false, is_belated: false })?;
    Ok(())
}

/// Checks that the cluster is not secondary: only then may callers broadcast.
pub(super) fn check_primary(ctx: &CommandContext<'_, '_>) -> Result<(), Refusal> {
    if !is_secondary(ctx)? {
        return Ok(());
    }
    if ctx.apply_version >= COPIES_SINCE {
        return Err(Rejection::NotPrimary.into());
    }
    let detail = "this cluster is a replica of another one, and only that one may broadcast".to_owned();
    Err(Rejection::NotPermitted { detail }.into())
}

/// Checks that the cluster is not secondary: only then may the catalogue and access change.
pub(in crate::state) fn check_may_change(ctx: &CommandContext<'_, '_>) -> Result<(), Refusal> {
    match ctx.apply_version >= COPIES_SINCE && is_secondary(ctx)? {
        true => Err(Rejection::NotPrimary.into()),
        false => Ok(()),
    }
}

fn is_secondary(ctx: &CommandContext<'_, '_>) -> Result<bool, Refusal> {
    Ok(REPLICATION.get(ctx.txn, &())?.is_some_and(|row| row.secondary))
}

impl store::Replication {
    pub fn decoded(&self) -> std::io::Result<ReplicateConfiguration> {
        ReplicateConfiguration::decode(self.configuration.as_slice())
            .map_err(|error| REPLICATION.undecodable(&REPLICATION.key(&()), &format!("configuration: {error}")))
    }
}
