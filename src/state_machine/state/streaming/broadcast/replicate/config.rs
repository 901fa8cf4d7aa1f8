//! Reads and writes the stored configuration of replication.

use std::io;

use prost::Message as _;
use roost_machine::kv::Read;

use super::check::check;
use crate::error::Rejection;
use crate::pb::common::ReplicateConfiguration;
use crate::pb::store;
use crate::state::catalog::channel::ChannelNames;
use crate::state::engine::limits::MAX_REPLICATION_BYTES;
use crate::state::engine::tables::REPLICATION;
use crate::state::streaming::pchannel;
use crate::state::{ApplyError, CommandContext, Event};

pub(crate) fn validate(
    read: &dyn Read,
    configuration: &ReplicateConfiguration,
    cluster_id: &str,
) -> io::Result<Option<Rejection>> {
    Ok(check(configuration, cluster_id, &pchannels(read)?).err())
}

/// Returns the names of all pchannels on which collections can be placed.
pub(super) fn pchannels(read: &dyn Read) -> io::Result<Vec<String>> {
    let names = ChannelNames::read(read)?;
    Ok((0..pchannel::count(read)?).map(|number| names.name(number)).collect())
}

pub(super) fn decode_config(bytes: &[u8]) -> Result<ReplicateConfiguration, ApplyError> {
    if bytes.len() > MAX_REPLICATION_BYTES {
        let detail = format!("a configuration of {} bytes, at most {MAX_REPLICATION_BYTES}", bytes.len());
        return Err(Rejection::ParameterTooLarge { detail }.into());
    }
    let decode_error = |error| Rejection::invalid(format!("the configuration cannot be read: {error}"));
    Ok(ReplicateConfiguration::decode(bytes).map_err(decode_error)?)
}

pub(super) fn put(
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

/// Rejects callers' broadcasts, and catalog and RBAC changes, on a secondary cluster.
pub(crate) fn check_primary(ctx: &CommandContext<'_, '_>) -> Result<(), ApplyError> {
    if REPLICATION.get(ctx.txn, &())?.is_some_and(|row| row.secondary) {
        return Err(Rejection::NotPrimary.into());
    }
    Ok(())
}

impl store::Replication {
    pub fn decode_config(&self) -> io::Result<ReplicateConfiguration> {
        ReplicateConfiguration::decode(self.configuration.as_slice())
            .map_err(|error| REPLICATION.undecodable(&REPLICATION.key(&()), &format!("configuration: {error}")))
    }
}
