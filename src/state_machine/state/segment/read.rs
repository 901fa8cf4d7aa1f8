//! Queries about segments, for services.

use std::io;

use prost::Message;
use roost_raft::kv::Read;
use roost_raft::mutation;

use super::channel::{is_beginning, is_dropped};
use super::outline::Outline;
use super::{rows, state_key};
use crate::pb::common::SegmentState;
use crate::pb::msg::MsgPosition;
use crate::pb::store;
use crate::state::table::{Key, Name};
use crate::state::tables::{
    CHANNEL_SEGMENTS, CHECKPOINTS, COLLECTION_SEGMENTS, SEGMENT_SWEEPS, SEGMENT_TOTALS, SEGMENTS, TRUNCATIONS,
    V3_SEGMENTS,
};

/// Number of keys that are read at once.
const PAGE: usize = 1024;
/// The first apply version in which the checkpoint bounds the rows of a segment without a position.
const CHECKPOINT_BOUNDS_SINCE: u32 = 12;

/// Queries over the tables of segments and checkpoints.
#[derive(Clone, Copy)]
pub struct SegmentView<'a> {
    read: &'a dyn Read,
}

impl<'a> SegmentView<'a> {
    pub(in crate::state) fn new(read: &'a dyn Read) -> Self {
        SegmentView { read }
    }

    /// Returns a segment in any state.
    pub fn get(&self, id: i64) -> io::Result<Option<store::Segment>> {
        rows::find(self.read, id)
    }

    /// Returns the files of a segment. All lists are empty if it has none.
    pub fn files(&self, id: i64) -> io::Result<store::SegmentFiles> {
        rows::files(self.read, id)
    }

    /// Returns up to `limit` segments of all collections and in any state, after the id `after`.
    pub fn page(&self, after: Option<i64>, limit: usize) -> io::Result<Vec<store::Segment>> {
        Ok(SEGMENTS.page(self.read, &(), after.as_ref(), limit)?.into_iter().map(|(_, row)| row).collect())
    }

    /// Returns all segments of a collection or of one partition, including dropped ones, without their files.
    pub fn of_collection(&self, collection_id: i64, partition_id: Option<i64>) -> io::Result<Vec<store::Segment>> {
        let mut found = Vec::new();
        let mut after = None;
        loop {
            let page = match partition_id {
                Some(partition_id) => {
                    COLLECTION_SEGMENTS.page(self.read, &(collection_id, partition_id), after.as_ref(), PAGE)?
                }
                None => COLLECTION_SEGMENTS.page(self.read, &collection_id, after.as_ref(), PAGE)?,
            };
            let Some((last, _)) = page.last() else { return Ok(found) };
            after = Some(*last);
            for ((_, _, id), _) in page {
                found.push(self.existing(id)?);
            }
        }
    }

    /// Returns all segments of a vchannel, including dropped ones, without their files.
    pub fn of_channel(&self, vchannel: &str) -> io::Result<Vec<store::Segment>> {
        let prefix = Name::from(vchannel.to_owned());
        self.by_channel::<store::Segment>(&prefix)
    }

    /// Like [`Self::of_channel`] and quicker, but without the vchannel's name. Flushed segments above level 0 have
    /// empty positions.
    pub fn outlines(&self, vchannel: &str) -> io::Result<Vec<store::Segment>> {
        self.by_channel::<Outline>(&Name::from(vchannel.to_owned()))
    }

    /// Returns the segments of a vchannel that are in one state.
    pub fn of_channel_in(&self, vchannel: &str, state: SegmentState) -> io::Result<Vec<store::Segment>> {
        let prefix = (Name::from(vchannel.to_owned()), state_key(state));
        self.by_channel::<store::Segment>(&prefix)
    }

    /// Returns up to `limit` live segments in the storage format V3.
    pub fn of_storage_v3(&self, limit: usize) -> io::Result<Vec<store::Segment>> {
        V3_SEGMENTS.page(self.read, &(), None, limit)?.into_iter().map(|(id, _)| self.existing(id)).collect()
    }

    /// Returns the checkpoint of a vchannel.
    pub fn checkpoint(&self, vchannel: &str) -> io::Result<Option<MsgPosition>> {
        Ok(CHECKPOINTS.get(self.read, &vchannel.to_owned())?.and_then(|row| row.position))
    }

    /// Returns a time that no row of the segment precedes. A streaming node reports where a segment begins only with
    /// its first files. Until then all its rows follow the checkpoint, which passes no unsaved row.
    pub fn rows_from_ts(&self, row: &store::Segment, apply_version: u32) -> io::Result<u64> {
        let is_unsaved = row.state() == SegmentState::Growing
            && !row.importing
            && (row.start_position.is_none() && row.dml_position.is_none() && row.rows == 0);
        if !is_unsaved || apply_version < CHECKPOINT_BOUNDS_SINCE || mutation::active("growing-from-zero") {
            return Ok(row.begin_ts());
        }
        Ok(match self.checkpoint(&row.vchannel)? {
            // The first checkpoint is not the node's own, and may follow rows.
            Some(saved) if !is_dropped(&saved) && !is_beginning(self.read, row.collection_id, &saved)? => {
                saved.timestamp
            }
            _ => 0,
        })
    }

    /// Returns the checkpoint of every vchannel.
    pub fn checkpoints(&self) -> io::Result<Vec<(String, MsgPosition)>> {
        let page = CHECKPOINTS.page(self.read, &(), None, usize::MAX)?;
        Ok(page.into_iter().filter_map(|(vchannel, row)| Some((vchannel, row.position?))).collect())
    }

    /// Returns the number of rows in these partitions, including deleted rows. Without partitions, counts the whole
    /// collection.
    pub fn rows(&self, collection_id: i64, partitions: &[i64]) -> io::Result<i64> {
        let page = SEGMENT_TOTALS.page(self.read, &collection_id, None, usize::MAX)?;
        let is_asked = |partition: &i64| partitions.is_empty() || partitions.contains(partition);
        let asked = page.iter().filter(|((_, partition), _)| is_asked(partition));
        Ok(asked.map(|(_, totals)| totals.rows).fold(0, i64::saturating_add))
    }

    /// Returns the totals of every partition, with its collection and partition id.
    pub fn all_totals(&self) -> io::Result<Vec<((i64, i64), store::SegmentTotals)>> {
        SEGMENT_TOTALS.page(self.read, &(), None, usize::MAX)
    }

    /// Whether there are no records of segments, not even of dropped ones.
    pub fn is_empty(&self, collection_id: i64, partition_id: Option<i64>) -> io::Result<bool> {
        let page = match partition_id {
            Some(partition_id) => COLLECTION_SEGMENTS.page(self.read, &(collection_id, partition_id), None, 1)?,
            None => COLLECTION_SEGMENTS.page(self.read, &collection_id, None, 1)?,
        };
        Ok(page.is_empty())
    }

    /// Returns up to `limit` dropped partitions, with their collections, that still have live segments.
    pub fn partitions_to_sweep(&self, limit: usize) -> io::Result<Vec<(i64, i64)>> {
        let page = SEGMENT_SWEEPS.page(self.read, &(), None, limit)?;
        Ok(page.into_iter().map(|(key, _)| key).collect())
    }

    /// Whether segments from before a truncation may still exist.
    pub fn is_truncating(&self, vchannel: &str) -> io::Result<bool> {
        Ok(TRUNCATIONS.get(self.read, &vchannel.to_owned())?.is_some())
    }

    /// Returns the time of a truncation whose segments may still exist.
    pub fn truncation(&self, vchannel: &str) -> io::Result<Option<u64>> {
        Ok(TRUNCATIONS.get(self.read, &vchannel.to_owned())?.map(|row| row.until_ts))
    }

    /// Returns up to `limit` truncated vchannels that are not swept although their checkpoint has passed the
    /// truncation.
    pub fn channels_to_sweep(&self, limit: usize) -> io::Result<Vec<String>> {
        let mut found = Vec::new();
        for (vchannel, row) in TRUNCATIONS.page(self.read, &(), None, usize::MAX)? {
            let saved = self.checkpoint(&vchannel)?.is_some_and(|position| position.timestamp >= row.until_ts);
            if saved {
                found.push(vchannel);
            }
            if found.len() == limit {
                break;
            }
        }
        Ok(found)
    }

    fn by_channel<Row: Message + Default + Into<store::Segment>>(
        &self,
        prefix: &impl Key,
    ) -> io::Result<Vec<store::Segment>> {
        let (mut found, mut growing) = (Vec::new(), Vec::new());
        CHANNEL_SEGMENTS.read_as::<Row>().for_each(self.read, prefix, |(_, (_, id)), copy| {
            let copy = copy.into();
            if copy.id != id {
                growing.push((found.len(), id));
            }
            found.push(copy);
        })?;
        for (place, id) in growing {
            found[place] = self.existing(id)?;
        }
        Ok(found)
    }

    fn existing(&self, id: i64) -> io::Result<store::Segment> {
        SEGMENTS.get(self.read, &id)?.ok_or_else(|| SEGMENTS.missing(&id))
    }
}
