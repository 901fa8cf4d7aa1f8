//! Writes the keys of Milvus' StreamingCoord, except its broadcasts.

use std::io;

use prost::Message as _;
use roost_core::pb::store;
use roost_core::pb::streaming::{
    CChannelMeta, PChannelInfo, PChannelMeta, PChannelMetaState, ReplicateConfigurationMeta, StreamingVersion,
};
use roost_core::state::View;
use roost_core::state::pchannel::FIRST_TERM;

use super::{CONTROL_CHANNEL, LAST_VERSION, PCHANNELS, REPLICATION, VERSION};
use crate::{Report, Result, Target};

pub(crate) fn export(view: &View<'_>, target: &mut Target<'_>, report: &mut Report) -> Result<()> {
    // Without a version, Milvus would open the logs only for reading, as in an upgrade from 2.5.
    target.put(VERSION, StreamingVersion { version: LAST_VERSION }.encode_to_vec())?;
    target.put(CONTROL_CHANNEL, CChannelMeta { pchannel: control_pchannel(view)? }.encode_to_vec())?;
    let common = view.streaming()?;
    let names = view.channel_names()?;
    for name in (0..common.carrying_pchannels()).map(|number| names.of(number)) {
        let unused = store::PChannel { name: name.clone(), term: FIRST_TERM, ..store::PChannel::default() };
        let row = view.pchannel(&name)?.unwrap_or(unused);
        if row.pinned != 0 {
            report.changed.add(format!("the pchannel {name} is no longer pinned to a node: Milvus has no pins"));
        }
        target.put(&format!("{PCHANNELS}{name}"), stored(row).encode_to_vec())?;
        report.count("pchannels");
    }
    if common.rebalance_off {
        report.changed.add(
            "pchannels are balanced again, unless Milvus' streaming.walBalancer.balancePolicy.allowRebalance is false"
                .to_owned(),
        );
    }
    match view.broadcasts().replication()? {
        Some(row) => replication(&row, target, report),
        None => Ok(()),
    }
}

/// Returns the pchannel of the control channel, also in a cluster that has not chosen one yet.
pub(crate) fn control_pchannel(view: &View<'_>) -> io::Result<String> {
    let chosen = view.streaming()?.control_channel;
    Ok(if chosen.is_empty() { view.channel_names()?.of(0) } else { chosen })
}

/// No node holds the pchannel, and only this state of Milvus needs none. Its first assignment raises the term.
fn stored(row: store::PChannel) -> PChannelMeta {
    PChannelMeta {
        channel: Some(PChannelInfo { name: row.name, term: row.term, access_mode: row.access_mode }),
        state: PChannelMetaState::PchannelMetaStateUninitialized.into(),
        last_assign_timestamp_seconds: row.last_assigned_ms / 1000,
        ..PChannelMeta::default()
    }
}

fn replication(row: &store::Replication, target: &mut Target<'_>, report: &mut Report) -> Result<()> {
    if let Err(why) = row.check_standalone() {
        report.refusals.add(format!(
            "the configuration of replication says that {}, but Roost has replicated nothing: remove the topology \
             with UpdateReplicateConfiguration first, by force in a secondary cluster",
            why.reason()
        ));
        return Ok(());
    }
    let configuration = row.decoded()?;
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
    target.put(REPLICATION, stored.encode_to_vec())
}
