//! Converts the pchannels and the replication configuration into import records.

use std::collections::{BTreeMap, BTreeSet};

use prost::Message as _;
use roost_state_machine::pb::migration::record::Subject;
use roost_state_machine::pb::migration::streaming_record::Kind;
use roost_state_machine::pb::migration::{PChannel, PChannels, StreamingRecord};
use roost_state_machine::pb::store;
use roost_state_machine::pb::streaming::{
    CChannelMeta, PChannelMeta, PChannelMetaState, ReplicateConfigurationMeta, StreamingVersion,
};
use roost_state_machine::state::streaming::pchannel::FIRST_TERM;

use super::{
    CONTROL_CHANNEL, OLD_CONTROL_CHANNEL, OLD_VERSION, PCHANNELS, REPLICATION, VERSION, VERSION_2_6_0, VERSION_3_0,
};
use crate::catalog::Catalog;
use crate::keys::KvEntry;
use crate::{MetaKv, MigrationReport, RecordSink, Result};

/// The names of the pchannels that exist after an import.
pub(crate) struct PChannelSet(BTreeSet<String>);

impl PChannelSet {
    /// Refuses collections with a shard on a pchannel that no streaming node would open.
    pub(crate) fn check(&self, catalog: &Catalog, report: &mut MigrationReport) {
        for row in catalog.collections.values().map(|collection| &collection.row) {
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

pub(crate) fn import(
    meta: &MetaKv<'_>,
    records: &mut dyn RecordSink,
    report: &mut MigrationReport,
) -> Result<PChannelSet> {
    check_version(meta, report)?;
    let record = read_pchannels(meta, report)?;
    let names = PChannelSet(record.pchannels.iter().map(|pchannel| pchannel.name.clone()).collect());
    match record.validate() {
        Ok(()) => add(records, Kind::Pchannels(record))?,
        Err(reason) => report.refusals.add(format!("Roost cannot use these pchannels: {}", reason.reason())),
    }
    if let Some(row) = read_replication(meta, report)? {
        add(records, Kind::Replication(row))?;
    }
    Ok(names)
}

fn add(records: &mut dyn RecordSink, kind: Kind) -> Result<()> {
    records.add(Subject::Streaming(StreamingRecord { kind: Some(kind) }))
}

fn get_either(meta: &MetaKv<'_>, path: &str, old_path: &str) -> Result<Option<KvEntry>> {
    Ok(meta.get(path)?.or(meta.get(old_path)?))
}

fn check_version(meta: &MetaKv<'_>, report: &mut MigrationReport) -> Result<()> {
    let Some(entry) = get_either(meta, VERSION, OLD_VERSION)? else {
        report.refusals.add(
            "the streaming service was never enabled, as in Milvus 2.5 or during the upgrade from it: finish the \
             upgrade of all processes to Milvus 2.6 first"
                .to_owned(),
        );
        return Ok(());
    };
    let StreamingVersion { version } = entry.decode()?;
    if !(VERSION_2_6_0..=VERSION_3_0).contains(&version) {
        report.refusals.add(format!(
            "the streaming version is {version}, but Roost serves only the versions {VERSION_2_6_0} to \
             {VERSION_3_0} of Milvus 2.6 and 3.0"
        ));
    }
    Ok(())
}

fn read_pchannels(meta: &MetaKv<'_>, report: &mut MigrationReport) -> Result<PChannels> {
    let mut by_name = BTreeMap::new();
    for entry in meta.scan(PCHANNELS) {
        let entry = entry?;
        let stored: PChannelMeta = entry.decode()?;
        let is_unavailable = stored.state() != PChannelMetaState::PchannelMetaStateAssigned;
        let info = stored.channel.filter(|info| info.name == entry.suffix());
        let info = info.ok_or_else(|| entry.damaged("it names another pchannel"))?;
        let last_assigned_ms = stored.last_assign_timestamp_seconds.saturating_mul(1000);
        let owner = stored.node.map(|node| store::StreamingNode { server_id: node.server_id, address: node.address });
        let pchannel = PChannel { name: info.name.clone(), term: info.term, last_assigned_ms, owner, is_unavailable };
        by_name.insert(info.name, pchannel);
        report.count("pchannels");
    }
    let control = get_either(meta, CONTROL_CHANNEL, OLD_CONTROL_CHANNEL)?;
    let control_channel = match control {
        Some(entry) => entry.decode::<CChannelMeta>()?.pchannel,
        None => by_name.keys().next().cloned().unwrap_or_default(),
    };
    // Milvus persists a pchannel only on its first assignment, so the control pchannel may have no key yet.
    if !control_channel.is_empty() && !by_name.contains_key(&control_channel) {
        let initial = PChannel { name: control_channel.clone(), term: FIRST_TERM, ..PChannel::default() };
        by_name.insert(control_channel.clone(), initial);
    }
    Ok(sort_pchannels(by_name, control_channel))
}

/// Sorts the pchannels by number if they are named `<prefix>_0` to `<prefix>_N`, and otherwise by name.
fn sort_pchannels(by_name: BTreeMap<String, PChannel>, control_channel: String) -> PChannels {
    let prefix = control_channel.rsplit_once('_').map_or("", |(prefix, _)| prefix).to_owned();
    let numbered: Option<Vec<PChannel>> =
        (0..by_name.len()).map(|number| by_name.get(&format!("{prefix}_{number}")).cloned()).collect();
    match numbered {
        Some(pchannels) => PChannels { prefix, pchannels, control_channel },
        None => PChannels { prefix: String::new(), pchannels: by_name.into_values().collect(), control_channel },
    }
}

fn read_replication(meta: &MetaKv<'_>, report: &mut MigrationReport) -> Result<Option<store::Replication>> {
    let Some(entry) = meta.get(REPLICATION)? else { return Ok(None) };
    let stored: ReplicateConfigurationMeta = entry.decode()?;
    let Some(configuration) = stored.replicate_configuration else {
        report.skip("configurations of replication that are empty");
        return Ok(None);
    };
    let row = store::Replication { configuration: configuration.encode_to_vec(), ..store::Replication::default() };
    if let Err(reason) = row.check_standalone() {
        report.refusals.add(format!(
            "Roost does not replicate between clusters (CDC), but {}: remove the topology with \
             UpdateReplicateConfiguration first",
            reason.reason()
        ));
        return Ok(None);
    }
    if stored.force_promoted {
        report.changed.add("Roost does not record that this cluster was once promoted by force".to_owned());
    }
    report.count("configurations of replication");
    Ok(Some(row))
}
