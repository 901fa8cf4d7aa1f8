//! A collection's target: the vchannels and sealed segments that query nodes should have loaded.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::time::Instant;

use litemap::LiteMap;
use roost_datacoord::recovery::RecoveryInfo;
use roost_state_machine::pb::common::IndexState;
use roost_state_machine::pb::data::VchannelInfo;
use roost_state_machine::pb::store;
use roost_state_machine::state::data::segment::is_seekable;

use super::node_data::{Distribution, IdList, LoadedIndex, LoadedParts};
use super::replacements::Replacements;

#[derive(Clone, Debug)]
pub struct QueryTarget {
    /// Unix time in nanoseconds. Increases with each target, even after a change of leader.
    pub version: i64,
    pub channels: BTreeMap<String, TargetChannel>,
    /// The loaded partitions, ascending.
    pub partitions: Vec<i64>,
    /// The ids of the indexes that query nodes get.
    pub indexes: Vec<i64>,
    pub replacements: Replacements,
    /// A number that changes with the definitions of the vector indexes, if nodes may have older ones.
    pub late_index: Option<i64>,
    pub vector_fields: IdList,
    /// The load's creation time in Unix nanoseconds. All actions of this load have greater versions.
    pub load_started: i64,
    /// The replicated clock when the target was read.
    pub read_ms: u64,
    pub created_at: Instant,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct TargetChannel {
    /// DataCoord's description of the channel, with all partitions.
    pub info: VchannelInfo,
    /// Segments of loaded partitions, without level 0.
    pub sealed: LiteMap<i64, TargetSegment>,
    /// Flushed or dropped segments, which must no longer be served as growing segments from the WAL.
    pub retired: BTreeSet<i64>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TargetSegment {
    pub partition: i64,
    pub rows: i64,
    /// The estimated memory on a query node: all fields and indexes, without the vectors that an index replaces.
    pub bytes: i64,
    /// The segment's indexes that have files, and those whose builds have not finished.
    pub indexes: IdList,
    pub unbuilt: IdList,
    /// The loaded JSON fields that have statistics.
    pub statistics: IdList,
}

/// How a target differs from the previous one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TargetChange {
    Nothing,
    /// Only checkpoints, indexes or statistics have changed.
    Positions,
    Segments,
}

/// Rounds `min` up to a valid target version. Target versions are even: a new delegator starts with its target's
/// version minus one, and must not be mistaken for a delegator that has switched.
pub fn round_up_version(min: i64) -> i64 {
    min.saturating_add(min % 2)
}

/// Whether a delegator that reports this version has ever switched to a target.
pub fn is_switched_version(version: i64) -> bool {
    version % 2 == 0
}

impl QueryTarget {
    /// Returns `None` if the WAL seek position of any vchannel is still unknown.
    pub fn from_recovery(recovery: RecoveryInfo, partitions: Vec<i64>, version: i64) -> Option<Self> {
        let mut channels = BTreeMap::new();
        for info in recovery.channels {
            if !info.seek_position.as_ref().is_some_and(is_seekable) {
                return None;
            }
            let retired = info.dropped_segment_ids.iter().chain(&info.flushed_segment_ids).copied().collect();
            channels.insert(info.channel_name.clone(), TargetChannel { info, retired, ..TargetChannel::default() });
        }
        for (segment, bytes) in recovery.segments.into_iter().zip(recovery.memory_bytes) {
            let is_loaded = partitions.binary_search(&segment.partition_id).is_ok();
            // A delegator would never become serviceable with an empty segment.
            if let Some(channel) = channels.get_mut(&segment.insert_channel)
                && is_loaded
                && segment.num_of_rows > 0
            {
                let sealed = TargetSegment {
                    partition: segment.partition_id,
                    rows: segment.num_of_rows,
                    bytes: i64::try_from(bytes).unwrap_or(i64::MAX),
                    ..TargetSegment::default()
                };
                channel.sealed.insert(segment.id, sealed);
            }
        }
        for TargetChannel { sealed, .. } in channels.values_mut() {
            // Frees the spare capacity.
            *sealed = sealed.clone();
        }
        (!channels.is_empty()).then(|| QueryTarget {
            version,
            channels,
            partitions,
            indexes: Vec::new(),
            replacements: Replacements::default(),
            late_index: None,
            vector_fields: IdList::new(),
            load_started: 0,
            read_ms: 0,
            created_at: Instant::now(),
        })
    }

    /// Adds each sealed segment's finished indexes. They never change, so `old` is reused where possible.
    /// `vector_bytes` has the size of one vector for each of `indexes`, or 0.
    pub fn add_indexes(
        &mut self,
        indexes: Vec<i64>,
        vector_bytes: &[i64],
        old: Option<&QueryTarget>,
        read: impl Fn(i64, i64) -> io::Result<Option<store::SegmentIndex>>,
    ) -> io::Result<()> {
        for (name, channel) in &mut self.channels {
            let old = old.filter(|old| old.indexes == indexes).and_then(|old| old.channels.get(name));
            for (segment, sealed) in &mut channel.sealed {
                let cached = old.and_then(|old| old.sealed.get(segment));
                if let Some(cached) = cached.filter(|cached| cached.unbuilt.is_empty()) {
                    sealed.indexes.clone_from(&cached.indexes);
                    sealed.bytes = cached.bytes;
                    continue;
                }
                for (index, vector_bytes) in indexes.iter().zip(vector_bytes) {
                    let built = read(*segment, *index)?.filter(|built| built.state() == IndexState::Finished);
                    sealed.unbuilt.extend(built.is_none().then_some(*index));
                    if let Some(built) = built.filter(|built| !built.files.is_empty()) {
                        sealed.indexes.push(*index);
                        let rest = sealed.bytes.saturating_sub(sealed.rows.saturating_mul(*vector_bytes)).max(0);
                        sealed.bytes = rest.saturating_add_unsigned(built.memory_bytes);
                    }
                }
            }
        }
        self.indexes = indexes;
        Ok(())
    }

    /// Adds the statistics of these JSON fields. Skips the read for segments that already have all of them in `old`.
    pub fn add_statistics(
        &mut self,
        fields: &[i64],
        old: Option<&QueryTarget>,
        read: impl Fn(i64) -> io::Result<store::SegmentFiles>,
    ) -> io::Result<()> {
        for (name, channel) in self.channels.iter_mut().filter(|_| !fields.is_empty()) {
            let old = old.and_then(|old| old.channels.get(name));
            for (segment, sealed) in &mut channel.sealed {
                if old.and_then(|old| old.sealed.get(segment)).is_some_and(|cached| cached.statistics[..] == *fields) {
                    sealed.statistics = IdList::from(fields);
                    continue;
                }
                let stats = read(*segment)?.json_stats;
                sealed.statistics = fields.iter().copied().filter(|field| stats.contains_key(field)).collect();
            }
        }
        Ok(())
    }

    pub fn segment(&self, id: i64) -> Option<&TargetSegment> {
        self.channels.values().find_map(|channel| channel.sealed.get(&id))
    }

    pub fn has_segment(&self, id: i64) -> bool {
        self.segment(id).is_some()
    }

    pub fn has_partition(&self, id: i64) -> bool {
        self.partitions.binary_search(&id).is_ok()
    }

    /// Returns the dropped indexes that a node can remove from a loaded segment. Vector indexes cannot be removed.
    pub fn removable_indexes(&self, parts: &LoadedParts) -> impl Iterator<Item = LoadedIndex> {
        let is_dropped = |index: &LoadedIndex| !self.indexes.contains(&index.id);
        parts.indexes.iter().copied().filter(is_dropped).filter(|index| !self.vector_fields.contains(&index.field))
    }

    /// An unknown index with a greater id than all known ones does not count, as it may be newer than the target.
    /// Nor does a replaced one, with which searches still work.
    pub fn has_dropped_vector_index(&self, parts: &LoadedParts) -> bool {
        let vector_indexes = parts.indexes.iter().filter(|index| self.vector_fields.contains(&index.field));
        let unknown = vector_indexes.filter(|index| !self.indexes.contains(&index.id));
        let mut unknown = unknown.filter(|index| self.replacements.replacement_of(index).is_none());
        unknown.any(|index| self.indexes.iter().any(|id| *id > index.id))
    }

    pub fn diff(&self, new: &QueryTarget) -> TargetChange {
        if self.channels == new.channels && self.partitions == new.partitions {
            return TargetChange::Nothing;
        }
        let same = |(old, new): (&TargetChannel, &TargetChannel)| {
            let lists = |info: &VchannelInfo| {
                let VchannelInfo { unflushed_segment_ids, level_zero_segment_ids, .. } = info;
                (unflushed_segment_ids.clone(), level_zero_segment_ids.clone())
            };
            old.row_counts() == new.row_counts() && old.retired == new.retired && lists(&old.info) == lists(&new.info)
        };
        let same_channels =
            self.channels.keys().eq(new.channels.keys()) && self.channels.values().zip(new.channels.values()).all(same);
        if same_channels && self.partitions == new.partitions {
            TargetChange::Positions
        } else {
            TargetChange::Segments
        }
    }

    /// Returns the growing segments of delegators that this target names neither as unflushed nor as retired.
    pub fn unnamed_growing(&self, dist: &Distribution) -> BTreeSet<i64> {
        let mut unnamed = BTreeSet::new();
        for delegator in dist.delegators.iter().filter(|delegator| !delegator.shard.growing.is_empty()) {
            let Some(channel) = self.channels.get(&*delegator.channel) else { continue };
            let unflushed = BTreeSet::from_iter(&channel.info.unflushed_segment_ids);
            unnamed.extend(delegator.shard.growing.difference(&channel.retired).filter(|id| !unflushed.contains(id)));
        }
        unnamed
    }
}

impl TargetChannel {
    /// Lists the segments as dropped that `old` has retired, and that this channel does not name.
    pub fn inherit_retired(&mut self, old: &TargetChannel) {
        let unflushed = BTreeSet::from_iter(self.info.unflushed_segment_ids.iter().copied());
        for segment in old.retired.difference(&unflushed) {
            if self.retired.insert(*segment) {
                self.info.dropped_segment_ids.push(*segment);
            }
        }
        // Another order would count as a change of the target.
        self.info.dropped_segment_ids.sort_unstable();
    }

    pub fn row_counts(&self) -> BTreeMap<i64, i64> {
        self.sealed.iter().map(|(id, sealed)| (*id, sealed.rows)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn channel(unflushed: &[i64], flushed: &[i64], dropped: &[i64]) -> TargetChannel {
        let info = VchannelInfo {
            unflushed_segment_ids: unflushed.to_vec(),
            dropped_segment_ids: dropped.to_vec(),
            ..VchannelInfo::default()
        };
        TargetChannel { info, retired: flushed.iter().chain(dropped).copied().collect(), ..TargetChannel::default() }
    }

    #[test]
    fn only_the_retired_segments_that_a_channel_no_longer_names_are_inherited_as_dropped() {
        let mut new = channel(&[3], &[4], &[5]);
        new.inherit_retired(&channel(&[6], &[1], &[2, 3, 4, 5]));
        assert_eq!(new, channel(&[3], &[4], &[1, 2, 5]));
    }
}
