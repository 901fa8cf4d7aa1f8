//! A copy of the keys in Milvus' etcd, which knows the segments that Roost's tables do not have as they are now.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use prost::Message;
use roost_state_machine::pb::data::SegmentInfo;
use roost_state_machine::pb::etcd::kv::event::EventType;
use roost_state_machine::pb::etcd::kv::{Event, KeyValue};
use roost_state_machine::pb::migration::record::Subject;
use roost_state_machine::state::cluster::worker;

use super::lineage::Lineage;
use super::segment_keys::{Changes, SegmentKeys, SegmentPath};
use super::shape::Shapes;
use crate::fence::Fence;
use crate::keys::KvIter;
use crate::source::SortedWriter;
use crate::unfinished::Overlay;
use crate::{KvSource, MetaKv, MigrationReport, Result};

/// What memory holds of each segment.
#[derive(Default)]
pub(super) struct SegmentIndex {
    pub paths: BTreeSet<SegmentPath>,
    pub lineage: Lineage,
    /// The segments that the cut would have to copy, or to take back.
    pub pending: BTreeSet<i64>,
}

impl SegmentIndex {
    fn note(&mut self, (path, is_row): (SegmentPath, bool), value: &[u8]) {
        self.paths.insert(path);
        self.pending.insert(path.id);
        if is_row {
            // The translation reports a row that does not decode.
            let inputs = SegmentInfo::decode(value).unwrap_or_default().compaction_from;
            self.pending.extend(self.lineage.set_inputs(path.id, &inputs));
        }
    }
}

/// Takes the keys below the root path, in order.
pub struct MirrorBuilder {
    root_path: String,
    meta_prefix: String,
    keys: BTreeMap<Vec<u8>, KeyValue>,
    file: SortedWriter,
    index: SegmentIndex,
}

impl MirrorBuilder {
    pub fn new(root_path: &str) -> io::Result<Self> {
        Ok(MirrorBuilder {
            root_path: root_path.to_owned(),
            meta_prefix: format!("{root_path}/meta/"),
            keys: BTreeMap::new(),
            file: SortedWriter::new()?,
            index: SegmentIndex::default(),
        })
    }

    pub fn add(&mut self, row: KeyValue) -> io::Result<()> {
        let Some(path) = parse(&self.meta_prefix, &row.key) else {
            self.keys.insert(row.key.clone(), row);
            return Ok(());
        };
        self.index.note(path, &row.value);
        self.file.put(&row.key, &row.value)
    }

    /// The keys may be newer than `revision`, if the mirror gets all events after it.
    pub fn finish(self, revision: i64) -> io::Result<Mirror> {
        let MirrorBuilder { root_path, meta_prefix, keys, file, index } = self;
        let segments = SegmentKeys { meta_prefix, file: file.finish()?, changes: Changes::new() };
        Ok(Mirror { root_path, revision, keys, segments, index, shapes: Shapes::default() })
    }
}

fn parse(meta_prefix: &str, key: &[u8]) -> Option<(SegmentPath, bool)> {
    SegmentPath::parse(key.strip_prefix(meta_prefix.as_bytes())?)
}

pub struct Mirror {
    pub(super) root_path: String,
    revision: i64,
    /// All keys but those of segments.
    pub(super) keys: BTreeMap<Vec<u8>, KeyValue>,
    segments: SegmentKeys,
    pub(super) index: SegmentIndex,
    /// As of the last translation.
    pub(super) shapes: Shapes,
}

/// The result of an import of some segments.
pub(super) struct Translation {
    pub records: Vec<Subject>,
    pub report: MigrationReport,
}

impl Mirror {
    /// Returns the revision of the last event.
    pub fn revision(&self) -> i64 {
        self.revision
    }

    pub fn apply(&mut self, event: Event) -> io::Result<()> {
        let is_put = event.r#type() == EventType::Put;
        let row = event.kv.unwrap_or_default();
        self.revision = self.revision.max(row.mod_revision);
        match parse(&self.segments.meta_prefix, &row.key) {
            Some(path) => {
                self.index.note(path, &row.value);
                self.segments.set(row.key, is_put.then_some(row.value))?;
            }
            None if is_put => _ = self.keys.insert(row.key.clone(), row),
            None => _ = self.keys.remove(&row.key),
        }
        Ok(())
    }

    /// Replaces the keys outside the root path, which the watch does not cover.
    pub fn set_outside_keys(&mut self, rows: Vec<KeyValue>) {
        let root_prefix = format!("{}/", self.root_path);
        let is_inside = |key: &[u8]| key.starts_with(root_prefix.as_bytes());
        self.keys.retain(|key, _| is_inside(key));
        self.keys.extend(rows.into_iter().filter(|row| !is_inside(&row.key)).map(|row| (row.key.clone(), row)));
    }

    /// Records that Roost's tables may have an outdated copy of these segments.
    pub fn mark_pending(&mut self, ids: impl IntoIterator<Item = i64>) {
        self.index.pending.extend(ids);
    }

    pub fn segments(&self) -> u64 {
        self.index.paths.len() as u64
    }

    /// Returns how many of [`Self::segments`] the cut would have to copy.
    pub fn segments_left(&self) -> u64 {
        let SegmentIndex { paths, pending, .. } = &self.index;
        pending.iter().flat_map(|id| paths.range(SegmentPath::with_id(*id))).count() as u64
    }

    /// Returns the keys without those of segments.
    pub(super) fn meta(&self) -> MetaKv<'_> {
        MetaKv::new(&self.keys, &self.root_path)
    }

    /// Imports a view with these segments. Others become pending if their collection has changed.
    pub(super) fn translate(&mut self, ids: &BTreeSet<i64>) -> Result<Translation> {
        let mut added = self.read_segments(ids)?;
        let counter = worker::counter_key(&worker::session_prefix(&self.root_path));
        if let Some(fence) = self.keys.get(&counter).and_then(|row| Fence::decode(&row.value)) {
            added.insert(counter, Some(fence.next_id().into()));
        }
        let mut records = Vec::new();
        let report = crate::import(&Overlay::with_changes(self.meta(), added), &self.root_path, &mut records)?;
        let shapes = Shapes::from_records(&records)?;
        if shapes != self.shapes {
            let changes = shapes.changes_since(&self.shapes);
            let SegmentIndex { paths, pending, .. } = &mut self.index;
            pending.extend(paths.iter().filter(|path| changes.affects(path)).map(|path| path.id));
            self.shapes = shapes;
        }
        Ok(Translation { records, report })
    }

    /// Also forgets the paths that have no keys any more.
    fn read_segments(&mut self, ids: &BTreeSet<i64>) -> io::Result<Changes> {
        let paths = ids.iter().flat_map(|id| self.index.paths.range(SegmentPath::with_id(*id)));
        let mut all = Changes::new();
        for path in paths.copied().collect::<Vec<_>>() {
            let keys = self.segments.read(path)?;
            if keys.is_empty() {
                self.index.paths.remove(&path);
            }
            all.extend(keys);
        }
        Ok(all)
    }
}

impl KvSource for BTreeMap<Vec<u8>, KeyValue> {
    fn scan(&self, prefix: &[u8]) -> KvIter<'_> {
        let prefix = prefix.to_vec();
        let matching = self.range(prefix.clone()..).take_while(move |(key, _)| key.starts_with(&prefix));
        Box::new(matching.map(|(key, row)| Ok((key.clone(), row.value.clone()))))
    }
}
