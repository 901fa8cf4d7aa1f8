//! Exports StreamingCoord's keys, except for broadcast tasks.

use std::io;

use prost::Message as _;
use roost_state_machine::pb::store;
use roost_state_machine::pb::streaming::{
    CChannelMeta, PChannelInfo, PChannelMeta, PChannelMetaState, ReplicateConfigurationMeta, StreamingVersion,
};
use roost_state_machine::state::View;
use roost_state_machine::state::streaming::pchannel::FIRST_TERM;

use super::{CONTROL_CHANNEL, PCHANNELS, REPLICATION, VERSION, VERSION_2_6_5};
use crate::{KvSink, MigrationReport, Result};

pub(crate) fn export(view: &View<'_>, sink: &mut KvSink<'_>, report: &mut MigrationReport) -> Result<()> {
    // Without a streaming version, Milvus would open the WALs read-only, as during an upgrade from 2.5.
    sink.put(VERSION, StreamingVersion { version: VERSION_2_6_5 }.encode_to_vec())?;
    sink.put(CONTROL_CHANNEL, CChannelMeta { pchannel: control_pchannel(view)? }.encode_to_vec())?;
    let streaming = view.streaming()?;
    let names = view.channel_names()?;
    for name in (0..streaming.pchannel_count()).map(|number| names.name(number)) {
        let initial = store::PChannel { name: name.clone(), term: FIRST_TERM, ..store::PChannel::default() };
        let row = view.pchannel(&name)?.unwrap_or(initial);
        if row.pinned != 0 {
            report.changed.add(format!("the pchannel {name} is no longer pinned to a node: Milvus has no pins"));
        }
        sink.put(&format!("{PCHANNELS}{name}"), to_meta(row).encode_to_vec())?;
        report.count("pchannels");
    }
    if streaming.rebalance_off {
        report.changed.add(
            "pchannels are balanced again, unless Milvus' streaming.walBalancer.balancePolicy.allowRebalance is false"
                .to_owned(),
        );
    }
    match view.broadcasts().replication()? {
        Some(row) => put_replication(&row, sink, report),
        None => Ok(()),
    }
}

/// Returns the control channel's pchannel, or the first pchannel if none has been chosen yet.
pub(crate) fn control_pchannel(view: &View<'_>) -> io::Result<String> {
    let name = view.streaming()?.control_channel;
    Ok(if name.is_empty() { view.channel_names()?.name(0) } else { name })
}

/// Uses Uninitialized, the only Milvus state without a node. The next assignment increments the pchannel term.
fn to_meta(row: store::PChannel) -> PChannelMeta {
    PChannelMeta {
        channel: Some(PChannelInfo { name: row.name, term: row.term, access_mode: row.access_mode }),
        state: PChannelMetaState::PchannelMetaStateUninitialized.into(),
        last_assign_timestamp_seconds: row.last_assigned_ms / 1000,
        ..PChannelMeta::default()
    }
}

fn put_replication(row: &store::Replication, sink: &mut KvSink<'_>, report: &mut MigrationReport) -> Result<()> {
    if let Err(reason) = row.check_standalone() {
        report.refusals.add(format!(
            "the configuration of replication says that {}, but Roost has replicated nothing: remove the topology \
             with UpdateReplicateConfiguration first, by force in a secondary cluster",
            reason.reason()
        ));
        return Ok(());
    }
    let configuration = row.decode_config()?;
    if configuration.clusters.len() != 1 {
        report.changed.add(
            "the configuration of replication is left out: without a topology, Milvus starts only if it names one \
             cluster"
                .to_owned(),
        );
        return Ok(());
    }
    report.count("configurations of replication");
    let stored = ReplicateConfigurationMeta { replicate_configuration: Some(configuration), ..Default::default() };
    sink.put(REPLICATION, stored.encode_to_vec())
}
