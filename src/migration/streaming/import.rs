//! Makes the records of the pchannels and of the configuration of replication.

use std::collections::{BTreeMap, BTreeSet};

use prost::Message as _;
use roost_core::pb::migration::record::Subject;
use roost_core::pb::migration::streaming_record::Kind;
use roost_core::pb::migration::{PChannel, PChannels, StreamingRecord};
use roost_core::pb::store;
use roost_core::pb::streaming::{CChannelMeta, PChannelMeta, ReplicateConfigurationMeta, StreamingVersion};
use roost_core::state::pchannel::FIRST_TERM;

use super::{
    CONTROL_CHANNEL, FIRST_VERSION, OLD_CONTROL_CHANNEL, OLD_VERSION, PCHANNELS, REPLICATION, VERSION, VERSION_OF_3,
};
use crate::catalogue::Catalogue;
use crate::keys::Entry;
use crate::{Meta, Records, Report, Result};

/// The names of the pchannels that exist after an import.
pub(crate) struct Names(BTreeSet<String>);

impl Names {
    /// Refuses collections with a shard in a log that no streaming node would open.
    pub(crate) fn check(&self, catalogue: &Catalogue, report: &mut Report) {
        for row in catalogue.collections.values().map(|known| &known.row) {
            if let Some(missing) = row.pchannels.iter().find(|name| !self.0.contains(*name)) {
                report.refusals.add(format!(
                    "the collection {} uses the pchannel {missing}, which Milvus does not serve: add it to Milvus' \
                     configuration and start Milvus once, or drop the collection",
                    row.name
                ));
            }
        }
    }
}

pub(crate) fn import(meta: &Meta<'_>, records: &mut dyn Records, report: &mut Report) -> Result<Names> {
    check_version(meta, report)?;
    let record = pchannels(meta, report)?;
    let names = Names(record.pchannels.iter().map(|pchannel| pchannel.name.clone()).collect());
    match record.check() {
        Ok(()) => add(records, Kind::Pchannels(record))?,
        Err(why) => report.refusals.add(format!("Roost cannot use these pchannels: {}", why.reason())),
    }
    if let Some(row) = replication(meta, report)? {
        add(records, Kind::Replication(row))?;
    }
    Ok(names)
}

fn add(records: &mut dyn Records, kind: Kind) -> Result<()> {
    records.add(Subject::Streaming(StreamingRecord { kind: Some(kind) }))
}

fn get_either(meta: &Meta<'_>, path: &str, old_path: &str) -> Result<Option<Entry>> {
    Ok(meta.get(path)?.or(meta.get(old_path)?))
}

fn check_version(meta: &Meta<'_>, report: &mut Report) -> Result<()> {
    let Some(entry) = get_either(meta, VERSION, OLD_VERSION)? else {
        report.refusals.add(
            "the streaming service was never enabled, as in Milvus 2.5 or during the upgrade from it: finish the \
             upgrade of all processes to Milvus 2.6 first"
                .to_owned(),
        );
        return Ok(());
    };
    let StreamingVersion { version } = entry.decode()?;
    if !(FIRST_VERSION..=VERSION_OF_3).contains(&version) {
        report.refusals.add(format!(
            "the streaming version is {version}, but Roost serves only the versions {FIRST_VERSION} to \
             {VERSION_OF_3} of Milvus 2.6 and 3.0"
        ));
    }
    Ok(())
}

/// The nodes of the pchannels are left behind, because all of them have stopped.
fn pchannels(meta: &Meta<'_>, report: &mut Report) -> Result<PChannels> {
    let mut by_name = BTreeMap::new();
    for entry in meta.scan(PCHANNELS) {
        let entry = entry?;
        let stored: PChannelMeta = entry.decode()?;
        let info = stored.channel.filter(|info| info.name == entry.rest());
        let info = info.ok_or_else(|| entry.damaged("it names another pchannel"))?;
        let last_assigned_ms = stored.last_assign_timestamp_seconds.saturating_mul(1000);
        by_name.insert(info.name.clone(), PChannel { name: info.name, term: info.term, last_assigned_ms });
        report.count("pchannels");
    }
    let control = get_either(meta, CONTROL_CHANNEL, OLD_CONTROL_CHANNEL)?;
    let control_channel = match control {
        Some(entry) => entry.decode::<CChannelMeta>()?.pchannel,
        None => by_name.keys().next().cloned().unwrap_or_default(),
    };
    // Milvus saves a pchannel with its first assignment.
    if !control_channel.is_empty() && !by_name.contains_key(&control_channel) {
        let unused = PChannel { name: control_channel.clone(), term: FIRST_TERM, last_assigned_ms: 0 };
        by_name.insert(control_channel.clone(), unused);
    }
    Ok(ordered(by_name, control_channel))
}

/// Orders the pchannels by their numbers if their names differ only in those, and else by name.
fn ordered(by_name: BTreeMap<String, PChannel>, control_channel: String) -> PChannels {
    let prefix = control_channel.rsplit_once('_').map_or("", |(prefix, _)| prefix).to_owned();
    let numbered: Option<Vec<PChannel>> =
        (0..by_name.len()).map(|number| by_name.get(&format!("{prefix}_{number}")).cloned()).collect();
    match numbered {
        Some(pchannels) => PChannels { prefix, pchannels, control_channel },
        None => PChannels { prefix: String::new(), pchannels: by_name.into_values().collect(), control_channel },
    }
}

fn replication(meta: &Meta<'_>, report: &mut Report) -> Result<Option<store::Replication>> {
    let Some(entry) = meta.get(REPLICATION)? else { return Ok(None) };
    let stored: ReplicateConfigurationMeta = entry.decode()?;
    let Some(configuration) = stored.replicate_configuration else {
        report.leave("configurations of replication that are empty");
        return Ok(None);
    };
    let row = store::Replication { configuration: configuration.encode_to_vec(), ..store::Replication::default() };
    if let Err(why) = row.check_standalone() {
        report.refusals.add(format!(
            "Roost does not replicate between clusters (CDC), but {}: remove the topology with \
             UpdateReplicateConfiguration first",
            why.reason()
        ));
        return Ok(None);
    }
    if stored.force_promoted {
        report.changed.add("Roost does not record that this cluster was once promoted by force".to_owned());
    }
    report.count("configurations of replication");
    Ok(Some(row))
}
