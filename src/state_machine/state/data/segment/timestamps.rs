//! The timestamp range of a segment's rows. A two-phase import's commit timestamp overrides positions and binlogs.

use crate::pb::store;

impl store::Segment {
    /// Returns the oldest row's timestamp: 0 if unknown, `u64::MAX` if uncommitted. Only later deletes apply to it.
    pub fn begin_ts(&self) -> u64 {
        if self.importing && self.awaits_commit {
            return u64::MAX;
        }
        self.start_position.as_ref().map_or(0, |position| position.timestamp).max(self.commit_ts)
    }

    /// Returns the timestamp of the newest row, if the segment has a DML position.
    pub fn end_ts(&self) -> Option<u64> {
        self.dml_position.as_ref().map(|position| position.timestamp.max(self.commit_ts))
    }
}
