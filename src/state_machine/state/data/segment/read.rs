//! Read-only segment and checkpoint queries for the services.

use std::io;

use prost::Message;
use roost_machine::injected_bug;
use roost_machine::kv::Read;

use super::channel::{is_dropped, is_initial};
use super::summary::SegmentSummary;
use super::{rows, state_key};
use crate::pb::common::SegmentState;
use crate::pb::msg::MsgPosition;
use crate::pb::store;
use crate::state::engine::table::{Key, KeyName};
use crate::state::engine::tables::{
    CHANNEL_SEGMENTS, CHECKPOINTS, COLLECTION_SEGMENTS, SEGMENT_SWEEPS, SEGMENT_TOTALS, SEGMENTS, TRUNCATIONS,
    V3_SEGMENTS,
};

const PAGE_SIZE: usize = 1024;

#[derive(Clone, Copy)]
pub struct SegmentView<'a> {
    read: &'a dyn Read,
}

impl<'a> SegmentView<'a> {
    pub(crate) fn new(read: &'a dyn Read) -> Self {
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
        SEGMENTS.rows(self.read, &(), after.as_ref(), limit)
    }

    /// Returns all segments of a collection or of one partition, including dropped ones, without their files.
    pub fn by_collection(&self, collection_id: i64, partition_id: Option<i64>) -> io::Result<Vec<store::Segment>> {
        let mut segments = Vec::new();
        let mut after = None;
        loop {
            let page = match partition_id {
                Some(partition_id) => {
                    COLLECTION_SEGMENTS.page(self.read, &(collection_id, partition_id), after.as_ref(), PAGE_SIZE)?
                }
                None => COLLECTION_SEGMENTS.page(self.read, &collection_id, after.as_ref(), PAGE_SIZE)?,
            };
            let Some((last, _)) = page.last() else { return Ok(segments) };
            after = Some(*last);
            for ((_, _, id), _) in page {
                segments.push(self.get_required(id)?);
            }
        }
    }

    /// Returns all segments of a vchannel, including dropped ones, without their files.
    pub fn by_channel(&self, vchannel: &str) -> io::Result<Vec<store::Segment>> {
        let prefix = KeyName::from(vchannel.to_owned());
        self.scan_channel::<store::Segment>(&prefix)
    }

    /// A faster [`Self::by_channel`] that omits the vchannel name, and the positions of flushed non-L0 segments.
    pub fn summaries(&self, vchannel: &str) -> io::Result<Vec<store::Segment>> {
        self.scan_channel::<SegmentSummary>(&KeyName::from(vchannel.to_owned()))
    }

    /// Returns the segments of a vchannel that are in one state.
    pub fn by_channel_state(&self, vchannel: &str, state: SegmentState) -> io::Result<Vec<store::Segment>> {
        let prefix = (KeyName::from(vchannel.to_owned()), state_key(state));
        self.scan_channel::<store::Segment>(&prefix)
    }

    /// Returns up to `limit` live segments in the storage format V3.
    pub fn v3_segments(&self, limit: usize) -> io::Result<Vec<store::Segment>> {
        V3_SEGMENTS.page(self.read, &(), None, limit)?.into_iter().map(|(id, _)| self.get_required(id)).collect()
    }

    pub fn checkpoint(&self, vchannel: &str) -> io::Result<Option<MsgPosition>> {
        Ok(CHECKPOINTS.get(self.read, &vchannel.to_owned())?.and_then(|row| row.position))
    }

    /// Returns a lower bound on the segment's row timestamps. A streaming node reports the start position only with the
    /// first binlogs. Until then all rows are newer than the checkpoint, which never passes an unflushed row.
    pub fn min_row_ts(&self, row: &store::Segment) -> io::Result<u64> {
        let is_unsaved = row.state() == SegmentState::Growing
            && !row.importing
            && (row.start_position.is_none() && row.dml_position.is_none() && row.rows == 0);
        if !is_unsaved || injected_bug::is_active("growing-from-zero") {
            return Ok(row.begin_ts());
        }
        Ok(match self.checkpoint(&row.vchannel)? {
            // The initial checkpoint was not reported by the node, and may be later than some rows.
            Some(saved) if !is_dropped(&saved) && !is_initial(self.read, row.collection_id, &saved)? => saved.timestamp,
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
    pub fn row_count(&self, collection_id: i64, partitions: &[i64]) -> io::Result<i64> {
        let page = SEGMENT_TOTALS.page(self.read, &collection_id, None, usize::MAX)?;
        let is_selected = |partition: &i64| partitions.is_empty() || partitions.contains(partition);
        let selected = page.iter().filter(|((_, partition), _)| is_selected(partition));
        Ok(selected.map(|(_, totals)| totals.rows).fold(0, i64::saturating_add))
    }

    /// Returns the totals of every partition, with its collection and partition id.
    pub fn all_totals(&self) -> io::Result<Vec<((i64, i64), store::SegmentTotals)>> {
        SEGMENT_TOTALS.page(self.read, &(), None, usize::MAX)
    }

    /// Whether the collection or partition has no segment records, not even dropped ones.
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

    /// Returns the timestamp of a truncation whose segments may not all be dropped yet.
    pub fn truncation_ts(&self, vchannel: &str) -> io::Result<Option<u64>> {
        Ok(TRUNCATIONS.get(self.read, &vchannel.to_owned())?.map(|row| row.until_ts))
    }

    /// Returns up to `limit` truncated vchannels whose checkpoint has reached the truncation, and that await a sweep.
    pub fn channels_to_sweep(&self, limit: usize) -> io::Result<Vec<String>> {
        let mut vchannels = Vec::new();
        for (vchannel, row) in TRUNCATIONS.page(self.read, &(), None, usize::MAX)? {
            let is_reached = self.checkpoint(&vchannel)?.is_some_and(|position| position.timestamp >= row.until_ts);
            if is_reached {
                vchannels.push(vchannel);
            }
            if vchannels.len() == limit {
                break;
            }
        }
        Ok(vchannels)
    }

    fn scan_channel<Row: Message + Default + Into<store::Segment>>(
        &self,
        prefix: &impl Key,
    ) -> io::Result<Vec<store::Segment>> {
        let mut segments = Vec::new();
        let mut growing = Vec::new();
        CHANNEL_SEGMENTS.read_as::<Row>().for_each(self.read, prefix, |(_, (_, id)), row| {
            let row = row.into();
            // The vchannel index holds only an empty placeholder for a growing segment.
            if row.id != id {
                growing.push((segments.len(), id));
            }
            segments.push(row);
        })?;
        for (index, id) in growing {
            segments[index] = self.get_required(id)?;
        }
        Ok(segments)
    }

    fn get_required(&self, id: i64) -> io::Result<store::Segment> {
        SEGMENTS.require(self.read, &id)
    }
}
