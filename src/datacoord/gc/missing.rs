//! Finds files that records of live data name, and that the object store lacks.
//!
//! The records are read before a listing and again after it. A node writes a file before it reports it, and only files
//! of dropped records are deleted. So a file that both readings name has existed during the whole listing.

use std::collections::{BTreeMap, HashSet};
use std::hash::{BuildHasher, RandomState};
use std::io;

use roost_core::pb::common::{IndexState, SegmentState};
use roost_core::pb::store;
use roost_core::state::View;
use roost_core::state::garbage::Findings;
use roost_core::state::tables::{INDEXES, SEGMENTS};
use roost_raft::kv::Read;

use super::names;
use crate::builds;

/// Segments that are read at once.
const PAGE: usize = 1024;

/// The recorded files that a listing has not shown yet. Hashes need a tenth of the memory of names.
#[derive(Default)]
pub(super) struct Expected {
    hasher: RandomState,
    hashes: HashSet<u64>,
}

impl Expected {
    pub(super) fn read(read: &dyn Read) -> io::Result<Self> {
        let Expected { hasher, mut hashes } = Expected::default();
        for_each_file(read, |_, name| _ = hashes.insert(hasher.hash_one(name)))?;
        Ok(Expected { hasher, hashes })
    }

    pub(super) fn listed(&mut self, name: &str) {
        self.hashes.remove(&self.hasher.hash_one(name));
    }

    /// Adds the files that were not listed and are still needed.
    pub(super) fn report(&self, read: &dyn Read, findings: &mut Findings) -> io::Result<()> {
        if self.hashes.is_empty() {
            return Ok(());
        }
        let mut missing = BTreeMap::<i64, u64>::new();
        for_each_file(read, |collection_id, name| {
            if self.hashes.contains(&self.hasher.hash_one(name)) {
                *missing.entry(collection_id).or_default() += 1;
            }
        })?;
        let view = View::new(read);
        for (id, files) in missing {
            // The segments of a dropped collection are dropped a moment later.
            let Some(collection) = view.collection_by_id(id)? else { continue };
            let database = view.database_by_id(collection.database_id)?.unwrap_or_default();
            findings.add_missing(&format!("{}.{}", database.name, collection.name), files);
        }
        Ok(())
    }
}

/// Visits the logs and index files of all segments that are not dropped, each with its collection.
fn for_each_file(read: &dyn Read, mut visit: impl FnMut(i64, &str)) -> io::Result<()> {
    let mut after = None;
    loop {
        let page = SEGMENTS.page(read, &(), after.as_ref(), PAGE)?;
        let Some((last, _)) = page.last() else { return Ok(()) };
        after = Some(*last);
        for (_, segment) in page.into_iter().filter(|(_, segment)| has_files(segment)) {
            let collection_id = segment.collection_id;
            files_of(read, segment)?.iter().for_each(|name| visit(collection_id, name));
        }
    }
}

/// The records of a restore name files that a node is still to copy.
fn has_files(segment: &store::Segment) -> bool {
    !matches!(segment.state(), SegmentState::Dropped | SegmentState::Importing)
}

fn files_of(read: &dyn Read, segment: store::Segment) -> io::Result<Vec<String>> {
    let (view, mut found) = (View::new(read), Vec::new());
    for built in view.tasks().indexes(segment.id)? {
        if built.state() == IndexState::Finished && INDEXES.get(read, &(built.collection_id, built.index_id))?.is_some()
        {
            let folder = builds::folder("", &built);
            found.extend(built.files.iter().map(|file| format!("{folder}/{file}")));
        }
    }
    // Only the manifest knows the names of such a segment's logs.
    if segment.manifest_path.is_empty() {
        let files = Some(view.segments().files(segment.id)?);
        let record = store::DiscardedSegment { segment: Some(segment), files, ..store::DiscardedSegment::default() };
        found.extend(names::of_segment(&record).named.into_iter().map(|(name, _)| name));
    }
    Ok(found)
}
