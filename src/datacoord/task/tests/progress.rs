//! Which segments a client waits for when it waits for an index.

use super::*;
use crate::index::progress::{Counting, Progress};

impl Solo {
    fn add_changed(&self, id: i64, change: impl FnOnce(&mut store::Segment)) {
        let (mut segment, files) = flushed(id, &self.collection, 2000);
        change(&mut segment);
        self.replica.write(|txn| write(txn, &segment, &files));
    }

    fn index_state(&self, counting: Counting) -> IndexState {
        self.view(|view| Progress::for_clients(view, &view.indexes(self.collection.id)?, counting))[0].state
    }
}

#[tokio::test]
async fn imported_segments_count_once_their_import_has_ended() {
    let solo = solo().await;
    for (id, importing, state) in [(5000, true, IndexState::Finished), (5001, false, IndexState::InProgress)] {
        solo.add_changed(id, |segment| {
            segment.last_expire_ts = u64::MAX;
            segment.importing = importing;
        });
        for counting in [Counting::Until(0), Counting::Until(77), Counting::Now] {
            assert_eq!(solo.index_state(counting), state, "{counting:?}");
        }
    }
}

#[tokio::test]
async fn nobody_waits_for_a_segment_of_storage_v3_without_counted_rows() {
    let solo = solo().await;
    let (segment, files) = flushed(5000, &solo.collection, 0);
    solo.replica.write(|txn| write(txn, &store::Segment { storage_version: 3, last_expire_ts: 0, ..segment }, &files));
    let of_operator = solo.view(|view| Progress::of(view, &view.indexes(solo.collection.id)?[0]));
    assert_eq!((of_operator.state, solo.index_state(Counting::Now)), (IndexState::Finished, IndexState::Finished));
    // A newer segment makes the call read all of them.
    solo.add_changed(5001, |segment| segment.last_expire_ts = 78);
    assert_eq!(solo.index_state(Counting::Until(77)), IndexState::Finished);
}
