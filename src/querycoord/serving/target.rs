//! The data of a collection that query nodes should have: its vchannels, and the segments that searches read from
//! files.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::time::Instant;

use litemap::LiteMap;
use roost_core::pb::common::IndexState;
use roost_core::pb::data::VchannelInfo;
use roost_core::pb::store;
use roost_core::state::segment::is_seekable;
use roost_datacoord::recovery::Recovery;

use super::node_data::{Ids, LoadedIndex, Parts};

/// The target of a collection at one moment.
#[derive(Clone, Debug)]
pub struct Target {
    /// Unix time in nanoseconds. Increases with each target, even after a change of leader.
    pub version: i64,
    pub channels: BTreeMap<String, Channel>,
    /// The loaded partitions, ascending.
    pub partitions: Vec<i64>,
    /// The ids of the collection's indexes.
    pub indexes: Vec<i64>,
    /// The newest index of vectors that was created after the load began.
    pub late_index: Option<i64>,
    /// The ids of all vector fields.
    pub vector_fields: Ids,
    /// When the load was created, in the unit of versions. Its orders have greater versions.
    pub load_began: i64,
    pub made: Instant,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Channel {
    /// DataCoord's description of the channel, with all partitions.
    pub info: VchannelInfo,
    /// Segments of loaded partitions, without level 0.
    pub sealed: LiteMap<i64, Sealed>,
    /// Segments whose rows are in `sealed` or deleted, so that they must no longer be read from the log.
    pub over: BTreeSet<i64>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Sealed {
    pub partition: i64,
    pub rows: i64,
    /// Its indexes that have files, and whether all of its indexes are finished.
    pub indexes: Ids,
    pub is_indexed: bool,
    /// The loaded JSON fields that have statistics.
    pub statistics: Ids,
}

/// How a target differs from the previous one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    Nothing,
    /// Only checkpoints, indexes or statistics have changed.
    Positions,
    Segments,
}

/// Returns the first version of a target from `least` on. These are even, because a new delegator is given the version
/// before its target, and must not be taken for one that has switched.
pub fn version_from(least: i64) -> i64 {
    least.saturating_add(least % 2)
}

/// Whether a delegator that reports this version has ever switched to a target.
pub fn is_switched_version(version: i64) -> bool {
    version % 2 == 0
}

impl Target {
    /// Returns `None` if the start position of a log is still unknown.
    pub fn of(recovery: Recovery, partitions: Vec<i64>, version: i64) -> Option<Self> {
        let mut channels = BTreeMap::new();
        for info in recovery.channels {
            if !info.seek_position.as_ref().is_some_and(is_seekable) {
                return None;
            }
            let over = info.dropped_segment_ids.iter().chain(&info.flushed_segment_ids).copied().collect();
            channels.insert(info.channel_name.clone(), Channel { info, over, ..Channel::default() });
        }
        for segment in recovery.segments {
            let wanted = partitions.binary_search(&segment.partition_id).is_ok();
            // A delegator would never become serviceable with an empty segment.
            if let Some(channel) = channels.get_mut(&segment.insert_channel)
                && wanted
                && segment.num_of_rows > 0
            {
                let sealed = Sealed { partition: segment.partition_id, rows: segment.num_of_rows, ..Sealed::default() };
                channel.sealed.insert(segment.id, sealed);
            }
        }
        for Channel { sealed, .. } in channels.values_mut() {
            // Frees the spare capacity.
            *sealed = sealed.clone();
        }
        (!channels.is_empty()).then(|| Target {
            version,
            channels,
            partitions,
            indexes: Vec::new(),
            late_index: None,
            vector_fields: Ids::new(),
            load_began: 0,
            made: Instant::now(),
        })
    }

    /// Adds the finished indexes of each sealed segment. These never change, so they are taken from the `old` target.
    pub fn add_indexes(
        &mut self,
        indexes: Vec<i64>,
        old: Option<&Target>,
        read: impl Fn(i64, i64) -> io::Result<Option<store::SegmentIndex>>,
    ) -> io::Result<()> {
        for (name, channel) in &mut self.channels {
            let old = old.filter(|old| old.indexes == indexes).and_then(|old| old.channels.get(name));
            for (segment, sealed) in &mut channel.sealed {
                sealed.is_indexed = true;
                if let Some(known) = old.and_then(|old| old.sealed.get(segment)).filter(|known| known.is_indexed) {
                    sealed.indexes.clone_from(&known.indexes);
                    continue;
                }
                for index in &indexes {
                    let built = read(*segment, *index)?.filter(|built| built.state() == IndexState::Finished);
                    sealed.is_indexed &= built.is_some();
                    sealed.indexes.extend(built.filter(|built| !built.files.is_empty()).map(|_| *index));
                }
            }
        }
        self.indexes = indexes;
        Ok(())
    }

    /// Adds the statistics of these JSON fields. Those of a segment that has them all are taken from the `old` target.
    pub fn add_statistics(
        &mut self,
        fields: &[i64],
        old: Option<&Target>,
        read: impl Fn(i64) -> io::Result<store::SegmentFiles>,
    ) -> io::Result<()> {
        for (name, channel) in self.channels.iter_mut().filter(|_| !fields.is_empty()) {
            let old = old.and_then(|old| old.channels.get(name));
            for (segment, sealed) in &mut channel.sealed {
                if old.and_then(|old| old.sealed.get(segment)).is_some_and(|known| known.statistics[..] == *fields) {
                    sealed.statistics = Ids::from_slice(fields);
                    continue;
                }
                let made = read(*segment)?.json_stats;
                sealed.statistics = fields.iter().copied().filter(|field| made.contains_key(field)).collect();
            }
        }
        Ok(())
    }

    /// Whether searches are to read this segment from files.
    pub fn has(&self, segment: i64) -> bool {
        self.channels.values().any(|channel| channel.sealed.contains_key(&segment))
    }

    pub fn has_partition(&self, id: i64) -> bool {
        self.partitions.binary_search(&id).is_ok()
    }

    /// Returns the dropped indexes that a node can remove from a copy. The engine refuses that for vectors.
    pub fn removable(&self, parts: &Parts) -> impl Iterator<Item = LoadedIndex> {
        let is_dropped = |index: &LoadedIndex| !self.indexes.contains(&index.id);
        parts.indexes.iter().copied().filter(is_dropped).filter(|index| !self.vector_fields.contains(&index.field))
    }

    /// Whether a copy has a dropped index of vectors. An index with a greater id than all may be newer than the target.
    pub fn has_replaced(&self, parts: &Parts) -> bool {
        let of_vectors = parts.indexes.iter().filter(|index| self.vector_fields.contains(&index.field));
        let mut unknown = of_vectors.filter(|index| !self.indexes.contains(&index.id));
        unknown.any(|index| self.indexes.iter().any(|id| *id > index.id))
    }

    pub fn change_to(&self, new: &Target) -> Change {
        if self.channels == new.channels && self.partitions == new.partitions {
            return Change::Nothing;
        }
        let same = |(old, new): (&Channel, &Channel)| {
            let lists = |info: &VchannelInfo| {
                let VchannelInfo { unflushed_segment_ids, level_zero_segment_ids, .. } = info;
                (unflushed_segment_ids.clone(), level_zero_segment_ids.clone())
            };
            old.rows() == new.rows() && old.over == new.over && lists(&old.info) == lists(&new.info)
        };
        let same_channels =
            self.channels.keys().eq(new.channels.keys()) && self.channels.values().zip(new.channels.values()).all(same);
        if same_channels && self.partitions == new.partitions { Change::Positions } else { Change::Segments }
    }
}

impl Channel {
    /// Returns the number of rows of each segment, in the form that delegators need.
    pub fn rows(&self) -> BTreeMap<i64, i64> {
        self.sealed.iter().map(|(id, sealed)| (*id, sealed.rows)).collect()
    }
}
