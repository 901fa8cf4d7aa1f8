//! The times of a segment's rows. The commit of an import in two phases replaces those in its positions and files.

use crate::pb::store;

impl store::Segment {
    /// Returns the time of its oldest row, so that only later deletes concern it. 0: not known.
    pub fn begin_ts(&self) -> u64 {
        if self.importing && self.awaits_commit {
            return u64::MAX;
        }
        self.start_position.as_ref().map_or(0, |position| position.timestamp).max(self.commit_ts)
    }

    /// Returns the time of its newest row, if it has a position.
    pub fn end_ts(&self) -> Option<u64> {
        self.dml_position.as_ref().map(|position| position.timestamp.max(self.commit_ts))
    }
}
