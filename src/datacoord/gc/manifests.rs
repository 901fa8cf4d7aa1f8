//! Checks the manifests of Storage V3 segments before a scan: each must be readable, and its files must exist.

use std::collections::BTreeMap;
use std::io;

use futures::{StreamExt, stream};
use roost_platform::objects::manifest::{CONCURRENT_MANIFESTS, ManifestError, ManifestFile};
use roost_raft::kv::Read;
use roost_state_machine::pb::common::SegmentState;
use roost_state_machine::pb::store;
use roost_state_machine::state::View;
use roost_state_machine::state::data::collection_snapshot::SnapshotView;
use roost_state_machine::state::data::garbage::{RecordDamagedManifests, ScanFindings};

use super::collector::{Collector, GcError};
use super::referenced::{add_missing, for_each_segment};

/// Maximum number of damaged manifests that are reported.
const DAMAGED_MAX: usize = 16;

/// A manifest that a collection or a snapshot, its `owner`, needs.
struct NeededManifest {
    owner: i64,
    segment_id: i64,
    file: Result<ManifestFile, ManifestError>,
}

impl Collector {
    /// Adds missing files to `findings`, and commits which manifests are damaged.
    pub(super) async fn check_manifests(&self, findings: &mut ScanFindings) -> Result<(), GcError> {
        let check = |NeededManifest { owner, segment_id, file }| async move {
            (owner, segment_id, async { file?.missing_files(&self.store).await }.await)
        };
        let mut results = stream::iter(self.read(needed_manifests).await?).map(check).buffered(CONCURRENT_MANIFESTS);
        let mut missing = BTreeMap::<i64, u64>::new();
        let mut damaged = BTreeMap::new();
        while let Some((owner, segment_id, result)) = results.next().await {
            match result {
                Ok(names) => *missing.entry(owner).or_default() += names.len() as u64,
                // The comparison with the listing has counted it.
                Err(ManifestError::Missing(_)) => {}
                Err(ManifestError::Store(reason)) => return Err(GcError::Failed(reason)),
                Err(error) if damaged.len() < DAMAGED_MAX => _ = damaged.insert(segment_id, error.to_string()),
                Err(ManifestError::Damaged { .. }) => {}
            }
        }
        for (owner, files) in missing.into_iter().filter(|(_, files)| *files > 0) {
            add_missing(self.leader.view()?.as_ref(), owner, files, findings)?;
        }
        if damaged != self.leader.view()?.garbage().status()?.damaged_manifests {
            self.leader.propose(RecordDamagedManifests { segments: damaged.into_iter().collect() }).await?;
        }
        Ok(())
    }
}

fn needed_manifests(read: &dyn Read) -> io::Result<Vec<NeededManifest>> {
    let mut needed = Vec::new();
    let mut add = |owner, segment: &store::Segment| {
        // A segment that is being restored has a manifest that is not copied yet.
        let is_complete = !matches!(segment.state(), SegmentState::Dropped | SegmentState::Importing);
        if is_complete && segment.has_manifest() {
            needed.push(NeededManifest { owner, segment_id: segment.id, file: ManifestFile::of(segment) });
        }
        Ok(())
    };
    if !View::new(read).segments().v3_segments(1)?.is_empty() {
        for_each_segment(read, |segment| add(segment.collection_id, segment))?;
    }
    let snapshots = SnapshotView::new(read);
    for snapshot in snapshots.ready()? {
        snapshots
            .for_each_segment(snapshot.id, |entry| entry.segment.iter().try_for_each(|row| add(snapshot.id, row)))?;
    }
    Ok(needed)
}
