//! Reads the committed state of a loaded collection, and its target.

use std::collections::BTreeMap;
use std::io;

use roost_core::pb::common::SegmentState;
use roost_core::pb::store;
use roost_core::state::View;

use super::super::node_data::Distribution;
use super::super::sources;
use super::super::target::Target;

pub(super) struct Facts {
    pub load: store::Load,
    pub recorded: store::Serving,
    /// The streaming node that writes each vchannel's log.
    pub owners: BTreeMap<String, i64>,
}

impl Facts {
    pub fn read(view: &View<'_>, row: &store::Collection, load: store::Load) -> io::Result<Self> {
        let mut owners = BTreeMap::new();
        for (vchannel, pchannel) in row.vchannels.iter().zip(&row.pchannels) {
            if let Some(node) = view.pchannel(pchannel)?.and_then(|row| row.node) {
                owners.insert(vchannel.clone(), node.server_id);
            }
        }
        Ok(Facts { load, recorded: view.serving(row.id)?, owners })
    }

    /// Returns the target without a version, or `None` while the collection's creation is not in the logs.
    pub fn target(&self, view: &View<'_>, old: Option<&Target>, held: &Distribution) -> io::Result<Option<Target>> {
        let id = self.load.collection_id;
        let partitions = view.partitions(id)?.into_iter().map(|partition| partition.id);
        let partitions = partitions.filter(|partition| self.load.holds(*partition)).collect();
        let Some(mut new) = Target::of(sources::recovery(view, id)?, partitions, 0) else { return Ok(None) };
        let indexes = view.indexes(id)?.into_iter().map(|index| index.id).collect();
        new.add_indexes(indexes, old, |segment, index| view.builds().index(segment, index))?;
        mark_dropped(view, held, &mut new)?;
        Ok(Some(new))
    }
}

/// Marks growing segments as flushed if they were dropped so long ago that DataCoord no longer lists them. Delegators
/// may still search them, but their rows are in other segments.
fn mark_dropped(view: &View<'_>, held: &Distribution, new: &mut Target) -> io::Result<()> {
    for delegator in &held.delegators {
        let Some(channel) = new.channels.get_mut(&*delegator.channel) else { continue };
        for segment in &delegator.shard.growing {
            let is_dropped = |row: store::Segment| row.state() == SegmentState::Dropped;
            if !channel.over.contains(segment) && view.segments().get(*segment)?.is_some_and(is_dropped) {
                channel.info.dropped_segment_ids.push(*segment);
                channel.over.insert(*segment);
            }
        }
    }
    Ok(())
}
