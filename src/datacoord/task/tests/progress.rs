//! Which segments a client waits for when it waits for an index.

use super::*;
use crate::index::progress::{CountMode, IndexProgress};

impl Fixture {
    fn add_segment_with(&self, id: i64, change: impl FnOnce(&mut store::Segment)) {
        let (mut segment, files) = flushed(id, &self.collection, 2000);
        change(&mut segment);
        self.raft.write(|txn| write(txn, &segment, &files));
    }

    fn index_state(&self, mode: CountMode) -> IndexState {
        self.view(|view| IndexProgress::for_clients(view, &view.indexes(self.collection.id)?, mode))[0].state
    }
}

#[tokio::test]
async fn imported_segments_count_once_their_import_has_ended() {
    let fixture = setup().await;
    for (id, importing, state) in [(5000, true, IndexState::Finished), (5001, false, IndexState::InProgress)] {
        fixture.add_segment_with(id, |segment| {
            segment.last_expire_ts = u64::MAX;
            segment.importing = importing;
        });
        for mode in [CountMode::Until(0), CountMode::Until(77), CountMode::Now] {
            assert_eq!(fixture.index_state(mode), state, "{mode:?}");
        }
    }
}

#[tokio::test]
async fn nobody_waits_for_a_segment_of_storage_v3_without_counted_rows() {
    let fixture = setup().await;
    let (segment, files) = flushed(5000, &fixture.collection, 0);
    fixture.raft.write(|txn| write(txn, &store::Segment { storage_version: 3, last_expire_ts: 0, ..segment }, &files));
    let of_operator = fixture.view(|view| IndexProgress::read(view, &view.indexes(fixture.collection.id)?[0]));
    assert_eq!((of_operator.state, fixture.index_state(CountMode::Now)), (IndexState::Finished, IndexState::Finished));
    // A newer unindexed segment forces a scan of all segments.
    fixture.add_segment_with(5001, |segment| segment.last_expire_ts = 78);
    assert_eq!(fixture.index_state(CountMode::Until(77)), IndexState::Finished);
}
