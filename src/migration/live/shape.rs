//! What the record of a segment depends on in its collection. If that changes, the segment's copy is outdated.

use std::collections::{BTreeMap, BTreeSet};

use roost_state_machine::pb::common::{SegmentLevel, SegmentState};
use roost_state_machine::pb::migration::Segment;
use roost_state_machine::pb::migration::catalogue_record::Kind;
use roost_state_machine::pb::migration::record::Subject;
use roost_state_machine::pb::schema::CollectionSchema;

use super::segment_keys::SegmentPath;
use crate::Result;

#[derive(Default, PartialEq)]
pub(super) struct Shape {
    pub schema: CollectionSchema,
    pub indexes: BTreeSet<i64>,
    vchannels: Vec<String>,
    partitions: BTreeSet<i64>,
}

impl Shape {
    /// Whether no task must be queued with the segment. The leader looks for missing statistics by itself.
    pub fn is_complete(&self, segment: &Segment) -> bool {
        let Some(row) = &segment.row else { return false };
        let has_build = |id: &i64| segment.indexes.iter().any(|build| build.index_id == *id);
        match row.state() {
            SegmentState::Dropped => true,
            SegmentState::Flushed if row.level() == SegmentLevel::L0 => true,
            SegmentState::Flushed => row.sorted && self.indexes.iter().all(has_build),
            _ => false,
        }
    }

    fn differs_for_all_segments(&self, other: &Shape) -> bool {
        self.indexes != other.indexes
            || self.vchannels != other.vchannels
            || self.schema.functions != other.schema.functions
    }
}

/// By collection id.
#[derive(Default, PartialEq)]
pub(super) struct Shapes(pub BTreeMap<i64, Shape>);

/// The collections and partitions whose segments must be translated again.
#[derive(Default)]
pub(super) struct ShapeChanges {
    collections: BTreeSet<i64>,
    partitions: BTreeSet<i64>,
}

impl ShapeChanges {
    pub fn affects(&self, path: &SegmentPath) -> bool {
        self.collections.contains(&path.collection) || self.partitions.contains(&path.partition)
    }
}

impl Shapes {
    pub fn from_records(records: &[Subject]) -> Result<Self> {
        let mut shapes = BTreeMap::<i64, Shape>::new();
        for record in records {
            let Subject::Catalogue(record) = record else { continue };
            match &record.kind {
                Some(Kind::Collection(row)) => {
                    let shape = shapes.entry(row.id).or_default();
                    shape.schema = row.decoded_schema()?;
                    shape.vchannels.clone_from(&row.vchannels);
                }
                Some(Kind::Partitions(record)) => {
                    let ids = record.partitions.iter().map(|partition| partition.id);
                    shapes.entry(record.collection_id).or_default().partitions.extend(ids);
                }
                Some(Kind::Index(row)) => _ = shapes.entry(row.collection_id).or_default().indexes.insert(row.id),
                Some(Kind::Database(_) | Kind::Alias(_)) | None => {}
            }
        }
        Ok(Shapes(shapes))
    }

    pub fn changes_since(&self, earlier: &Shapes) -> ShapeChanges {
        let mut changes = ShapeChanges::default();
        for id in self.0.keys().chain(earlier.0.keys()) {
            match self.0.get(id).zip(earlier.0.get(id)) {
                Some((new, old)) if !new.differs_for_all_segments(old) => {
                    changes.partitions.extend(new.partitions.symmetric_difference(&old.partitions));
                }
                _ => _ = changes.collections.insert(*id),
            }
        }
        changes
    }
}
